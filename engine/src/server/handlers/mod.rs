//! The request handlers, one file for each kind of request.

mod close;
mod commit;
mod deltas;
mod embedded;
mod exec;
mod fallback;
mod hello;
mod prewarm;
mod query;
mod rollback;
mod stats;
mod undo;
mod upkeep;

pub use close::close_stream;
pub use commit::commit;
pub use deltas::deltas;
pub use embedded::{settle, table_context};
pub use exec::exec;
pub use fallback::fallback;
pub use hello::hello;
pub use prewarm::prewarm;
pub use query::{fetch, progress, query};
pub use rollback::rollback;
pub use stats::stats;
pub use undo::undo;
pub use upkeep::upkeep;

use std::sync::Arc;

use coldfront_core::frame::{Done, Failure, Frame, Kind, Scope};
use serde::{Serialize, de::DeserializeOwned};

use super::request::Request;
use super::worker::{Response, Worker};
use crate::error;
use crate::instance::Instance;

fn parse<T: DeserializeOwned>(frame: &Frame) -> Result<T, Failure> {
    frame.json().map_err(|error| error::protocol(format!("{:?}: {error}", frame.kind)))
}

fn json<T: Serialize>(kind: Kind, value: &T) -> Result<Response, Failure> {
    let payload = serde_json::to_vec(value).map_err(|error| error::protocol(error.to_string()))?;
    Ok(Response::Frame(kind, payload))
}

fn done(rows: u64) -> Result<Response, Failure> {
    json(Kind::Done, &Done { rows, files: Vec::new() })
}

/// Returns the session's instance, opening it if necessary.
fn instance(worker: &mut Worker) -> Result<Arc<Instance>, Failure> {
    if let Some(instance) = worker.instance.as_ref().filter(|instance| !instance.is_broken()) {
        return Ok(instance.clone());
    }
    let Some(hello) = worker.session.hello() else { return Err(error::protocol("no hello message was received")) };
    let instance = worker.session.engine.instances.acquire(&hello.database, &hello.lake)?;
    worker.session.add_secrets(instance.registration().map(|registration| registration.token.clone()));
    // Any spare connection belongs to the previous instance.
    worker.scopes.drop_spare();
    worker.instance = Some(instance.clone());
    Ok(instance)
}

/// Prepares `scope` for a statement: attaches what the SQL needs, and parks any stream that occupies the connection.
fn make_ready(worker: &mut Worker, request: &Request, scope: Scope, texts: &[&str]) -> Result<Arc<Instance>, Failure> {
    let instance = instance(worker)?;
    for sql in texts {
        if instance.lacks_attachment(sql) {
            instance.attach_for(sql, request)?;
        }
    }
    if scope == Scope::Write
        && let Some(lake) = instance.registration()
    {
        lake.forget_heads();
    }
    worker.streams.park(scope, &mut worker.scopes, request, &worker.session.engine.spill);
    Ok(instance)
}
