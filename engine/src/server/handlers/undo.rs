//! `Undo` rolls the write transaction back to a savepoint.

use coldfront_core::frame::{Failure, Frame, Scope, Undo};

use super::{done, parse};
use crate::request::Request;
use crate::server::worker::{Response, Worker};

pub fn undo(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let Undo { writes, streams_from, inputs_from } = parse(frame)?;
    worker.streams.close_from(streams_from, &mut worker.scopes);
    worker.file_jobs.retain(|number, _| *number < inputs_from);
    worker.scopes.is_write_lost &= writes > 0;
    if worker.scopes.existing(Scope::Write).is_some_and(|transaction| transaction.raw.own_writes.is_some()) {
        // Rolling back DuckDB's transaction would end an older stream.
        worker.streams.park(Scope::Write, &mut worker.scopes, request, worker.session.spill());
    }
    if let Some(transaction) = worker.scopes.existing(Scope::Write) {
        transaction.undo(writes as usize, inputs_from);
    }
    // This comes last, when the staged inputs have been discarded.
    worker.session.inputs.undo_from(inputs_from);
    done(0)
}
