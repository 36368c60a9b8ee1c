//! `Erase` discards what the engine has derived from a table's rows. It needs no lake, because the cache also has the
//! pages of heaps.

use coldfront_core::{
    frame::{Failure, Frame, Kind},
    sqlstate,
};
use serde_json::Value;

use super::parse;
use crate::server::worker::{Response, Worker};

/// The cache comes first, so that no index can be built from it again once the lake's files are gone.
pub fn erase(worker: &Worker, frame: &Frame) -> Result<Response, Failure> {
    let uuid: String = parse(frame)?;
    let engine = &worker.session.engine;
    let erased = engine.instances.erase_cache().and_then(|()| Ok(engine.indexes.erase(&uuid)?));
    erased.map_err(|cause| Failure {
        sqlstate: sqlstate::IO_ERROR.to_owned(),
        message: format!("could not empty the engine's cache and indexes: {cause:#}"),
        detail: None,
        hint: Some("Make sure that the engine can write to its directories, and repeat the call.".to_owned()),
    })?;
    super::json(Kind::Done, &Value::Null)
}
