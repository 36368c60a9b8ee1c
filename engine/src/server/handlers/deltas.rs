//! `Deltas` reports PostgreSQL's statistics for relations on the write path `wal`, which the engine exports as metrics.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use coldfront_core::frame::{Delta, Deltas, Failure, Frame};
use metrics::gauge;

use super::{done, parse};
use crate::metrics as names;
use crate::server::worker::{Response, Worker};

/// The databases and relations that have metrics. A series cannot be removed, so a dropped relation reports zero.
static SHOWN: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

pub fn deltas(worker: &mut Worker, frame: &Frame) -> Result<Response, Failure> {
    let Deltas { deltas } = parse(frame)?;
    let database = worker.session.hello().map(|hello| hello.database.clone()).unwrap_or_default();
    let mut shown = SHOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let gone: Vec<_> = shown
        .iter()
        .filter(|(of, relation)| *of == database && deltas.iter().all(|delta| delta.relation != *relation))
        .map(|(_, relation)| Delta { relation: relation.clone(), ..Delta::default() })
        .collect();
    for delta in gone.iter().chain(&deltas) {
        shown.insert((database.clone(), delta.relation.clone()));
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
    done(0)
}
