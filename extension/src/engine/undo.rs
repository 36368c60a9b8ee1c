//! Rolls lake writes back to a savepoint.
//!
//! The backend and the engine both count the transaction's writes, so a savepoint is just that count. The engine hears
//! of a savepoint only if there is something to roll back.

use coldfront_core::frame::Undo;

use super::{
    session::Session,
    transaction::{Dirty, Generation},
};

/// The state of the transaction at the start of a subtransaction.
#[derive(Clone)]
pub struct Savepoint {
    id: u32,
    raw_writes: usize,
    dirty: Vec<Dirty>,
    unseen: usize,
    taken_over: usize,
    created: usize,
    dropped: usize,
    request: Undo,
}

impl Savepoint {
    pub fn new(id: u32, session: &Session) -> Self {
        let txn = &session.txn;
        Self {
            id,
            raw_writes: txn.raw_writes.len(),
            dirty: txn.dirty.clone(),
            unseen: txn.unseen.len(),
            taken_over: txn.taken_over.len(),
            created: txn.created.len(),
            dropped: txn.dropped.len(),
            request: session.undo_request(),
        }
    }

    pub fn id(&self) -> u32 {
        self.id
    }

    /// Keeps a rollback from closing the streams up to this one.
    pub fn keep_stream(&mut self, stream: u32) {
        self.request.streams_from = stream.wrapping_add(1);
    }
}

impl Session {
    /// Undoes what the engine has done since the savepoint. It does not wait and cannot fail.
    pub fn undo_to(&mut self, savepoint: Savepoint) {
        let (txn, request) = (&mut self.txn, savepoint.request);
        txn.taken_over.truncate(savepoint.taken_over);
        let has_staged = txn.last_staged_input >= request.inputs_from;
        if txn.is_doomed || (txn.writes == request.writes && !has_staged && !txn.has_failed_request) {
            return;
        }
        txn.writes = request.writes;
        txn.generation = Generation::default();
        txn.raw_writes.truncate(savepoint.raw_writes);
        txn.dirty = savepoint.dirty;
        txn.unseen.truncate(savepoint.unseen);
        txn.created.truncate(savepoint.created);
        txn.dropped.truncate(savepoint.dropped);
        txn.has_failed_request = false;
        self.send_undo(&request);
    }
}
