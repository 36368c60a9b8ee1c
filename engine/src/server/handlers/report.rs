//! `Deltas` carries what PostgreSQL reports for the metrics: the state of its deltas, or that of its maintenance.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use coldfront_core::frame::{Delta, Deltas, Failure, Frame, Kind};
use coldfront_telemetry::maintenance::{ARCHIVER, COMPACTOR};
use coldfront_telemetry::reported::{self, Sample};
use serde::Deserialize;

use super::{json, parse};
use crate::metrics as names;
use crate::server::worker::{Response, Worker};

/// The databases that have reported all their deltas.
static COMPLETE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// `extension/src/worker/metrics.rs` sends all but the first.
#[derive(Deserialize)]
#[serde(untagged)]
enum Report {
    Deltas(Deltas),
    /// What an automatic run has printed.
    Run {
        program: String,
        metrics: String,
    },
    /// The databases that may have series, and the state of the sender's if it could be read.
    Round {
        databases: Vec<String>,
        state: Option<State>,
    },
}

/// The result of `extension/sql/query/maintenance_metrics.sql`.
#[derive(Deserialize)]
struct State {
    next_report: f64,
    archiver: Vec<Row>,
    compactor: Vec<Row>,
}

/// A name, a table, a task and a value.
type Row = (String, String, String, Option<f64>);

pub fn report(worker: &mut Worker, frame: &Frame) -> Result<Response, Failure> {
    let database = worker.session.hello().map_or("", |hello| &hello.database);
    let report = parse(frame)?;
    let mut complete = COMPLETE.lock().unwrap_or_else(PoisonError::into_inner);
    let mut series = reported::series();
    match report {
        Report::Deltas(Deltas { deltas, is_partial }) => {
            let samples: Vec<_> = deltas.iter().flat_map(of_delta).collect();
            if !is_partial {
                series.replace(database, "delta", &samples);
                complete.insert(database.to_owned());
            } else if complete.contains(database) {
                series.set(database, &samples);
            }
        }
        Report::Run { program, metrics } => series.add(database, &program, &metrics),
        Report::Round { databases, state } => {
            series.set(database, &[Sample::new(names::REPORT_DUE, &[], state.as_ref().map(|state| state.next_report))]);
            if let Some(State { archiver, compactor, .. }) = state {
                for (program, rows) in [(ARCHIVER, archiver), (COMPACTOR, compactor)] {
                    series.replace(database, program, &rows.iter().map(of_row).collect::<Vec<_>>());
                }
            }
            series.retain_databases(&databases);
            complete.retain(|database| databases.contains(database));
        }
    }
    json(Kind::Done, &!complete.contains(database))
}

fn of_row((name, table, task, value): &Row) -> Sample {
    Sample::new(name, &[("table", table), ("task", task)], *value)
}

fn of_delta(delta: &Delta) -> [Sample; 8] {
    [
        (names::DELTA_ROWS, delta.rows as f64),
        (names::DELTA_BYTES, delta.bytes as f64),
        (names::DELTA_OLDEST, delta.since),
        (names::DELTA_HOLDERS, delta.holders as f64),
        (names::DELTA_DRAINS_TOTAL, delta.drains as f64),
        (names::DELTA_DRAINS, delta.drains as f64),
        (names::DELTA_DRAIN_SECONDS_TOTAL, delta.seconds),
        (names::DELTA_DRAIN_SECONDS, delta.seconds),
    ]
    .map(|(name, value)| Sample::new(name, &[("table", &delta.relation)], Some(value)))
}
