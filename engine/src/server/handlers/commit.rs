//! `Commit` publishes the write transaction and ends all read transactions.

use coldfront_core::frame::{Committed, Failure, Kind, Scope};

use super::json;
use crate::server::request::Request;
use crate::server::worker::{Response, Worker};

pub fn commit(worker: &mut Worker, request: &Request) -> Result<Response, Failure> {
    worker.streams.clear();
    worker.session.inputs.clear();
    if let Some(transaction) = worker.scopes.existing(Scope::Write) {
        transaction.lake.set_locations(std::mem::take(&mut worker.places));
    }
    worker.prepared = worker.scopes.commit(request)?;
    let moved = worker.prepared.as_ref().map(|prepared| prepared.moved.clone()).unwrap_or_default();
    json(Kind::Done, &Committed { moved, ..Committed::default() })
}
