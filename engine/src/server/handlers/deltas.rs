//! `Deltas` reports PostgreSQL's statistics for relations on the write path `wal`, which the engine exports as metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use coldfront_core::frame::{Delta, Deltas, Failure, Frame, Kind};
use metrics::gauge;

use super::{json, parse};
use crate::metrics as names;
use crate::server::worker::{Response, Worker};

/// The relations of each database that have metrics. A series cannot be removed, so a dropped relation reports zero.
static SHOWN: Mutex<BTreeMap<String, BTreeSet<String>>> = Mutex::new(BTreeMap::new());

pub fn deltas(worker: &mut Worker, frame: &Frame) -> Result<Response, Failure> {
    let Deltas { deltas, is_partial } = parse(frame)?;
    let database = worker.session.hello().map(|hello| hello.database.clone()).unwrap_or_default();
    let mut all = SHOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if is_partial && !all.contains_key(&database) {
        return json(Kind::Done, &true);
    }
    let shown = all.entry(database.clone()).or_default();
    let mut gone = if is_partial { BTreeSet::new() } else { shown.clone() };
    deltas.iter().for_each(|delta| _ = gone.remove(&delta.relation));
    let gone: Vec<_> = gone.into_iter().map(|relation| Delta { relation, ..Delta::default() }).collect();
    for delta in gone.iter().chain(&deltas) {
        shown.insert(delta.relation.clone());
        let show = |name: &'static str, value: f64| {
            gauge!(name, "database" => database.clone(), "table" => delta.relation.clone()).set(value);
        };
        show(names::DELTA_ROWS, delta.rows as f64);
        show(names::DELTA_BYTES, delta.bytes as f64);
        show(names::DELTA_OLDEST, delta.since);
        show(names::DELTA_HOLDERS, delta.holders as f64);
        show(names::DELTA_DRAINS, delta.drains as f64);
        show(names::DELTA_DRAIN_SECONDS, delta.seconds);
    }
    json(Kind::Done, &false)
}
