//! `Stats` returns a table's size from the summary of its current snapshot.

use coldfront_core::frame::{Failure, Frame, Kind, Stats, TableStats};
use coldfront_core::ident::TableRef;

use super::{instance, json, parse};
use crate::server::worker::{Response, Worker};

pub fn stats(worker: &mut Worker, frame: &Frame) -> Result<Response, Failure> {
    let stats: Stats = parse(frame)?;
    if stats.served {
        let table = TableRef::new(stats.namespace, stats.table);
        let sequence = worker.session.served(&table);
        let snapshot = worker.tracked.get(&table).copied().flatten();
        return json(Kind::TableStats, &TableStats { sequence, snapshot, ..TableStats::default() });
    }
    let instance = instance(worker)?;
    json(Kind::TableStats, &instance.table_stats(&stats)?)
}
