//! The request handlers, one file for each kind of request.

mod block_ranges;
mod bucket;
mod close;
mod commit;
mod describe;
mod embedded;
mod erase;
mod exec;
mod fallback;
mod files;
mod hello;
mod history;
mod index;
mod inspect;
mod prewarm;
mod publishing;
mod query;
mod report;
mod rollback;
mod rollups;
mod stats;
mod strays;
mod undo;
mod upkeep;
mod vectors;
mod write;

pub use block_ranges::block_ranges;
pub use close::{close_inputs, close_stream};
pub use commit::{commit, protocol};
pub use describe::describe;
pub use embedded::{settle, table_context};
pub use erase::erase;
pub use exec::exec;
pub use fallback::fallback;
pub use files::files;
pub use hello::hello;
pub use history::history;
pub use index::{index, seek};
pub use prewarm::prewarm;
pub use query::{fetch, fetch_shared, progress, query, share, share_input};
pub use report::report;
pub use rollback::rollback;
pub use rollups::rollups;
pub use stats::stats;
pub use undo::undo;
pub use upkeep::upkeep;
pub use vectors::vectors;
pub use write::{stage, write};

use std::sync::Arc;

use coldfront_core::frame::{Done, Failure, Frame, Kind, Scope};
use serde::{Serialize, de::DeserializeOwned};

use super::pool::Opened;
use super::scopes::Transaction;
use super::worker::{Response, Worker};
use crate::error;
use crate::instance::Instance;
use crate::request::Request;

fn parse<T: DeserializeOwned>(frame: &Frame) -> Result<T, Failure> {
    frame.json().map_err(|error| error::protocol(format!("{:?}: {error}", frame.kind)))
}

fn json<T: Serialize>(kind: Kind, value: &T) -> Result<Response, Failure> {
    let payload = serde_json::to_vec(value).map_err(|error| error::protocol(error.to_string()))?;
    Ok(Response(kind, payload))
}

fn done(rows: u64) -> Result<Response, Failure> {
    json(Kind::Done, &Done { rows })
}

/// Returns the session's instance, opening it if necessary.
fn instance(worker: &mut Worker) -> Result<Arc<Instance>, Failure> {
    Ok(open(worker)?.instance)
}

fn open(worker: &mut Worker) -> Result<Opened, Failure> {
    if let Some(opened) = worker.opened.as_ref().filter(|opened| !opened.instance.is_broken()) {
        return Ok(opened.clone());
    }
    let Some(hello) = worker.session.hello() else { return Err(error::protocol("no hello message was received")) };
    let opened = worker.session.engine.instances.acquire(hello)?;
    worker.session.add_secrets(opened.raw.token());
    // Any spare connection belongs to the previous instance.
    worker.scopes.drop_spare();
    worker.opened = Some(opened.clone());
    Ok(opened)
}

/// Returns the transaction of `scope`, starting it if necessary, and passes it the table context of the request.
fn transaction(worker: &mut Worker, scope: Scope) -> Result<&mut Transaction, Failure> {
    let opened = open(worker)?;
    if scope == Scope::Write
        && let Some(lake) = opened.instance.catalog()
    {
        lake.forget_heads();
    }
    let transaction = worker.scopes.get(scope, &opened, &worker.session.inputs)?;
    transaction.lake.set_locations(std::mem::take(&mut worker.places));
    Ok(transaction)
}

/// Works like [`transaction`], but first parks any stream that occupies the connection.
fn idle_transaction<'a>(
    worker: &'a mut Worker,
    request: &Request,
    scope: Scope,
) -> Result<&'a mut Transaction, Failure> {
    worker.streams.park(scope, &mut worker.scopes, request, worker.session.spill());
    transaction(worker, scope)
}
