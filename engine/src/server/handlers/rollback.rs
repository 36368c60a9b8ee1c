//! `Rollback` closes all streams and inputs, and rolls back all transactions.

use coldfront_core::frame::Failure;

use super::done;
use crate::server::worker::{Response, Worker};

pub fn rollback(worker: &mut Worker) -> Result<Response, Failure> {
    worker.streams.clear();
    worker.file_jobs.clear();
    worker.session.inputs.clear();
    worker.scopes.roll_back();
    done(0)
}
