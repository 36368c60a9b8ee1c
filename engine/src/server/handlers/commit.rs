//! `Commit` publishes the write transaction and releases all read snapshots.

use coldfront_core::frame::{Committed, Failure, Kind};

use super::json;
use crate::error;
use crate::server::request::Request;
use crate::server::scopes::{Transaction, Write, aborted};
use crate::server::worker::{Response, Worker};

pub fn commit(worker: &mut Worker, request: &Request) -> Result<Response, Failure> {
    worker.scopes.join_answered();
    if matches!(worker.scopes.write, Write::Busy { .. }) {
        return Err(error::protocol("cannot commit while a statement is still reading its input"));
    }
    worker.streams.clear();
    worker.scopes.release_all();
    let outcome = match std::mem::take(&mut worker.scopes.write) {
        Write::Idle => Ok(Committed::default()),
        Write::Open(transaction) if !transaction.failed => publish(worker, request, transaction),
        // DuckDB would report success for this COMMIT without publishing anything.
        Write::Open(transaction) => {
            worker.scopes.retire(transaction);
            Err(aborted())
        }
        Write::Lost | Write::Busy { .. } => Err(aborted()),
    };
    worker.session.inputs.clear();
    json(Kind::Done, &outcome?)
}

fn publish(worker: &mut Worker, request: &Request, mut transaction: Transaction) -> Result<Committed, Failure> {
    if let Some(lease) = &transaction.lease {
        lease.tell(std::mem::take(&mut worker.places));
    }
    let staging = transaction.staging.take();
    let instance = transaction.connection.instance.clone();
    let mut commit = || transaction.connection.execute("COMMIT");
    let outcome = match staging {
        Some(staging) => {
            staging.commit(commit).map_err(|e| error::from_commit(&e, &instance.error_context(request.began)))
        }
        None => commit().map(drop).map_err(|e| instance.explain(&e, request.began)),
    };
    worker.scopes.keep(transaction.connection);
    outcome?;
    let Some(lease) = transaction.lease else { return Ok(Committed::default()) };
    let prepared = lease.finish().map_err(|e| error::from_embedded(&e))?;
    let moved = prepared.moved.clone();
    worker.prepared = Some(prepared);
    Ok(Committed { moved, ..Committed::default() })
}
