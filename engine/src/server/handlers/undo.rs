//! `Undo` rolls back only the write transaction, for ROLLBACK TO SAVEPOINT.

use coldfront_core::frame::{Failure, Frame, Scope, Undo};

use super::{done, parse};
use crate::server::request::Request;
use crate::server::scopes::Write;
use crate::server::worker::{Response, Worker};

pub fn undo(worker: &mut Worker, request: &Request, frame: &Frame) -> Result<Response, Failure> {
    let Undo { streams_from, inputs_from } = parse(frame)?;
    worker.streams.close_from(streams_from, &mut worker.scopes);
    worker.scopes.stop_busy();
    worker.session.inputs.clear_from(inputs_from);
    // The remaining rows of an older stream depend on this transaction, so buffer them first.
    worker.streams.park(Scope::Write, &mut worker.scopes, request, &worker.session.engine.spill);
    if let Some(transaction) = worker.scopes.take_write() {
        worker.scopes.retire(transaction);
    }
    worker.scopes.write = Write::Idle;
    done(0)
}
