//! The backend's session with the engine and what the current transaction did through it.
//!
//! One session per backend, opened by the first cold access and kept across transactions. The state of a
//! transaction lives here and is reset by [`Session::end_transaction`]; nothing else may reset it.

use std::{cell::RefCell, path::Path};

use coldfront_core::{
    frame::{self, Kind},
    ident::TableRef,
    landmark::{self, Landmark},
    sqlstate,
};

use super::{
    client::{Connection, Interrupts, decode},
    table_source,
    transaction::Transaction,
    version::{Served, Version},
};
use crate::{
    catalog::{embedded, lake, server_identity, table_uuid},
    error::{Error, Result},
    gucs,
    pg::xact,
};

/// The session and its counters; numbers start at 1 and are not reused.
#[derive(Default)]
pub struct Session {
    connection: Option<Connection>,
    /// The lake configuration sent in the handshake. A different configuration requires a new session.
    lake: Option<frame::Lake>,
    /// The same holds for the limits.
    limits: frame::SessionLimits,
    next_snapshot: u64,
    next_stream: u32,
    next_input: u64,
    /// The state in which each cold table was last read.
    pub served: Vec<Served>,
    pub txn: Transaction,
}

thread_local! {
    static SESSION: RefCell<Session> = RefCell::new(Session::default());
}

/// Runs `f` with the session. Not re-entrant: `f` may not run SQL.
pub fn with<T>(f: impl FnOnce(&mut Session) -> T) -> T {
    SESSION.with(|session| f(&mut session.borrow_mut()))
}

/// Like [`with`], for transaction and executor cleanup, which must not fail. A FATAL error during a wait runs that
/// cleanup without unwinding, so the session can still be borrowed. `f` is then skipped, which is safe because the
/// engine rolls back when the socket closes.
pub fn try_with<T>(f: impl FnOnce(&mut Session) -> T) -> Option<T> {
    SESSION.with(|session| session.try_borrow_mut().ok().map(|mut s| f(&mut s)))
}

/// Ensures that a connection with the current lake configuration exists. It may run SQL to read the secrets.
pub fn ensure_connected() -> Result<()> {
    ensure_connected_within(gucs::engine_wait_ms())
}

/// Connects if necessary, waiting at most `wait_ms` for an engine that is starting.
pub fn ensure_connected_within(wait_ms: i32) -> Result<()> {
    connect(wait_ms)?;
    server_identity::load()
}

fn connect(wait_ms: i32) -> Result<()> {
    let in_use = with(|s| s.txn.used);
    let limits = gucs::limits::current();
    let fresh = with(|s| match &mut s.connection {
        // New limits wait until the engine holds nothing of the transaction.
        Some(_) if s.limits != limits && !in_use && !s.txn.prepared => false,
        // If the engine exited while nothing depended on it, reconnect instead of failing.
        Some(connection) if !in_use => connection.is_alive(),
        Some(connection) => connection.is_healthy(),
        None => false,
    });
    if fresh && (in_use || !lake::changed()) {
        return Ok(());
    }
    let lake = lake::current()?;
    if fresh && with(|s| s.lake.as_ref() == Some(&lake)) {
        lake::mark_in_use();
        return Ok(());
    }
    with(|s| {
        s.drop_connection();
        s.refuse_doomed()
    })?;
    let hello = frame::Hello {
        version: frame::PROTOCOL_VERSION,
        database: xact::database_name(),
        pid: i32::try_from(std::process::id()).unwrap_or(0),
        role: xact::login_role().to_u32(),
        lake: lake.clone(),
        limits,
        landmark: warehouse_landmark(&lake),
    };
    let connection = Connection::open(&gucs::engine_socket(), &hello, wait_ms)?;
    with(|s| {
        s.connection = Some(connection);
        (s.lake, s.limits) = (Some(lake), limits);
    });
    lake::mark_in_use();
    Ok(())
}

/// An engine that the server starts has the server's mounts. Any other might put the warehouse in a private directory,
/// whose files disappear when that engine stops.
fn warehouse_landmark(configured: &frame::Lake) -> Option<Landmark> {
    let is_local = configured.is_embedded() && configured.warehouse.starts_with('/');
    if is_local && !gucs::starts_engine() { landmark::of_directory(Path::new(&configured.warehouse)) } else { None }
}

impl Session {
    /// Returns the connection. [`ensure_connected`] must have been called.
    pub fn connection(&mut self) -> Result<&mut Connection> {
        self.connection
            .as_mut()
            .ok_or_else(|| Error::EngineLost { cause: "There is no session with the engine.".into() })
    }

    /// Names the snapshots that were read so far explicitly, in case the engine had to abandon its transaction.
    fn keep_versions(&mut self) {
        let kept =
            self.txn.versions.iter().map(|(table, version)| {
                (table.clone(), self.txn.head_of(table).map_or(*version, Version::of_snapshot))
            });
        self.txn.versions = kept.collect();
    }

    pub fn refuse_doomed(&self) -> Result<()> {
        let cause =
            "The engine ended while this transaction held cold rows or a snapshot in it; nothing of it is kept.";
        if self.txn.is_doomed { Err(Error::EngineLost { cause: cause.into() }) } else { Ok(()) }
    }

    /// Returns the request that rolls the engine back to the current state.
    pub fn undo_request(&self) -> frame::Undo {
        frame::Undo {
            writes: self.txn.writes,
            streams_from: self.next_stream.wrapping_add(1),
            inputs_from: self.next_input + 1,
        }
    }

    pub fn new_snapshot(&mut self) -> u64 {
        self.next_snapshot += 1;
        self.next_snapshot
    }

    pub fn new_stream(&mut self) -> u32 {
        self.next_stream = self.next_stream.wrapping_add(1);
        self.next_stream
    }

    pub fn new_input(&mut self) -> u64 {
        self.next_input += 1;
        self.next_input
    }

    /// Records that no executor needs the snapshot any more. The engine is informed with the next query.
    pub fn release_snapshot(&mut self, snapshot: u64) {
        if self.txn.used {
            self.txn.released.push(snapshot);
        }
    }

    pub fn take_released(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.txn.released)
    }

    /// Returns a table's size and current snapshot. `fresh` bypasses cached metadata.
    pub fn table_stats(&mut self, table: &TableRef, fresh: bool) -> Result<frame::TableStats> {
        self.ask_stats(table, fresh, None)
    }

    /// Whether the catalog knows a snapshot of a table.
    pub fn has_snapshot(&mut self, table: &TableRef, snapshot: i64) -> Result<bool> {
        Ok(self.snapshot_stats(table, snapshot)?.has)
    }

    /// Returns whether a snapshot exists, and its sequence number, or that of a later snapshot if it has expired.
    pub fn snapshot_stats(&mut self, table: &TableRef, snapshot: i64) -> Result<frame::TableStats> {
        self.ask_stats(table, true, Some(snapshot))
    }

    /// Returns the sequence number of the state in which the session last read a table.
    pub fn served_sequence(&mut self, table: &TableRef) -> Result<i64> {
        Ok(self.request_stats(table, frame::Stats { served: true, ..frame::Stats::default() })?.sequence)
    }

    /// The newest snapshot of a table as seen by the last query that tracked it.
    pub fn served_snapshot(&mut self, table: &TableRef) -> Result<Option<i64>> {
        Ok(self.request_stats(table, frame::Stats { served: true, ..frame::Stats::default() })?.snapshot)
    }

    fn ask_stats(&mut self, table: &TableRef, fresh: bool, has: Option<i64>) -> Result<frame::TableStats> {
        // The catalog learns of a new table at COMMIT. Until then its committed state is empty, which is no estimate of its size.
        if fresh && self.txn.has_created(table) {
            return Ok(frame::TableStats::default());
        }
        if !fresh && !embedded::is_used() {
            return self.request_stats(table, frame::Stats::default());
        }
        self.stats_at(table, table_source::newest(table)?, has)
    }

    /// Returns the size and current snapshot of a table in a given state.
    pub fn stats_at(
        &mut self,
        table: &TableRef,
        metadata: Option<frame::Source>,
        has: Option<i64>,
    ) -> Result<frame::TableStats> {
        if metadata.is_none() && embedded::is_used() {
            return Err(Error::value(sqlstate::UNDEFINED_TABLE, format!("coldfront: the lake has no table {table}")));
        }
        self.request_stats(table, frame::Stats { fresh: true, metadata, has, ..frame::Stats::default() })
    }

    /// Sends the state of the deltas, which the engine exports as metrics. Returns true if it lacks a complete report.
    pub fn report_deltas(&mut self, deltas: &frame::Deltas) -> Result<bool> {
        decode(&self.connection()?.call(Kind::Deltas, Kind::Done, deltas, Interrupts::Serve)?)
    }

    fn request_stats(&mut self, table: &TableRef, asked: frame::Stats) -> Result<frame::TableStats> {
        let uuid = table_uuid::uuid(table);
        let request = frame::Stats { namespace: table.namespace.clone(), table: table.name.clone(), uuid, ..asked };
        let answer = self.connection()?.call(Kind::Stats, Kind::TableStats, &request, Interrupts::Serve)?;
        decode(&answer)
    }

    /// At REPEATABLE READ and SERIALIZABLE, records the state in which a table is first read.
    pub fn note_head(&mut self, table: &TableRef, version: Version) -> Result<()> {
        let known = self.txn.heads.iter().position(|(known, _)| known == table);
        let head = match (version, known) {
            (Version::Head, Some(_)) => return Ok(()),
            (Version::Head, None) => self.seen_stats(table)?.snapshot,
            (Version::At(id), _) => Some(id),
            (Version::Empty, _) => None,
        };
        match known {
            Some(at) => self.txn.heads[at].1 = head,
            None => self.txn.heads.push((table.clone(), head)),
        }
        Ok(())
    }

    /// Fails if another writer has committed since this transaction read the table. Call this before the first write,
    /// or the engine would apply changes based on the old state to the new one.
    pub fn check_head(&mut self, table: &TableRef) -> Result<()> {
        let Some(read) = self.txn.head_of(table) else { return Ok(()) };
        if self.table_stats(table, true)?.snapshot == read {
            return Ok(());
        }
        Err(Error::refused(
            sqlstate::SERIALIZATION_FAILURE,
            "could not serialize access due to concurrent update",
            "Another transaction changed the table after this one had read it. Retry the transaction.",
        ))
    }

    /// Fetches the next batch of a stream, or its end.
    pub fn fetch(&mut self, stream: u32) -> Result<frame::Frame> {
        let connection = self.connection()?;
        let seq = connection.send(Kind::Fetch, &frame::StreamId { stream })?;
        connection.wait_either(seq, Kind::Batch, Kind::End, Interrupts::Serve)
    }

    /// Closes a stream early, without waiting and without failing.
    pub fn close_stream(&mut self, stream: u32) {
        if self.txn.used
            && let Some(connection) = &mut self.connection
        {
            connection.post_json(Kind::CloseStream, &frame::StreamId { stream });
        }
    }

    /// Frees inputs that would otherwise keep their memory until the transaction ends, without waiting and without failing.
    pub fn close_inputs(&mut self, inputs: &[u64]) {
        // A socket takes a frame of this many numbers either whole or not at all.
        const PER_FRAME: usize = 128;
        let Some(connection) = self.connection.as_mut().filter(|_| self.txn.used) else { return };
        let closed = &mut self.txn.closed_inputs;
        closed.extend(inputs);
        let sent =
            closed.chunks(PER_FRAME).take_while(|some| connection.offer(Kind::CloseInputs, some)).flatten().count();
        closed.drain(..sent);
    }

    /// Resets the transaction state, and tells the engine the outcome if it holds a part of the transaction. Cannot fail.
    pub fn end_transaction(&mut self, committed: bool) {
        embedded::log::end_transaction(committed, self.txn.prepared);
        if self.txn.used || self.connection.as_ref().is_some_and(Connection::is_claimed) {
            self.end_engine_transaction();
        }
        if self.txn.prepared {
            self.settle(committed);
        }
        self.txn = Transaction::default();
    }

    /// Tells the engine that the transaction is over, without waiting and without failing.
    pub fn end_engine_transaction(&mut self) {
        if let Some(connection) = &mut self.connection
            && !connection.post(Kind::Rollback, &[])
        {
            // The engine rolls back and cleans up when it sees the end of the stream.
            self.connection = None;
        }
    }

    /// Tells the engine whether PostgreSQL has committed, without waiting and without failing.
    fn settle(&mut self, committed: bool) {
        if let Some(connection) = &mut self.connection {
            connection.post_json(Kind::Settle, &frame::Settle { committed });
        }
    }

    /// Rolls the engine back to a savepoint. It does not wait and cannot fail.
    pub fn send_undo(&mut self, request: &frame::Undo) {
        self.keep_versions();
        if let Some(connection) = &mut self.connection
            && !connection.post_json(Kind::Undo, request)
        {
            self.drop_connection();
        }
    }

    /// Discards an unusable connection. This loses the transaction's writes and, above READ COMMITTED, its snapshot.
    fn drop_connection(&mut self) {
        let held = self.txn.writes > 0 || (self.txn.used && xact::uses_transaction_snapshot());
        if self.connection.take().is_some() && held {
            self.txn.doom();
        }
    }
}
