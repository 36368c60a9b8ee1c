//! `Deltas` carries what PostgreSQL reports for the metrics: the state of its deltas, its maintenance or its tables.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use coldfront_core::frame::{Delta, Deltas, Failure, Frame, Kind};
use coldfront_telemetry::maintenance::{ARCHIVER, COMPACTOR};
use coldfront_telemetry::reported::{self, Sample};
use serde::Deserialize;

use super::{json, parse};
use crate::metrics as names;
use crate::server::status_reports;
use crate::server::worker::{Response, Worker};
use crate::verification;

/// The databases that have reported all their deltas.
static COMPLETE: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// `metrics.rs`, `status.rs` and `verification.rs` in `extension/src/worker/` send all but the first.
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
        /// False if `coldfront.status_interval` is zero.
        #[serde(default)]
        has_status: bool,
    },
    /// Asks whether the sender should collect its status now.
    IsStatusDue {
        status_interval: Duration,
    },
    Status {
        status: Status,
    },
    /// Asks whether the sender should verify files now. The answer needs no lake, which keeps an idle server idle.
    IsVerificationDue {
        verification_period_s: u64,
        table_count: usize,
        has_directory: bool,
        #[serde(default)]
        object_bytes_per_day: u64,
    },
}

#[derive(Deserialize)]
struct Status {
    /// The result of `coldfront._status_gauges()`, unless that failed.
    gauges: Option<Vec<Row>>,
}

/// The result of `extension/sql/query/maintenance_metrics.sql`.
#[derive(Deserialize)]
struct State {
    next_report: f64,
    archiver: Vec<Row>,
    compactor: Vec<Row>,
}

/// A name, a table, a task or a state, and a value.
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
        Report::Round { databases, state, has_status } => {
            series.set(database, &[Sample::new(names::REPORT_DUE, &[], state.as_ref().map(|state| state.next_report))]);
            if let Some(State { archiver, compactor, .. }) = state {
                for (program, rows) in [(ARCHIVER, archiver), (COMPACTOR, compactor)] {
                    series.replace(database, program, &of_rows(&rows, "task"));
                }
            }
            series.retain_databases(&databases);
            complete.retain(|database| databases.contains(database));
            status_reports::retain(&mut series, if has_status { &databases } else { &[] });
        }
        Report::IsStatusDue { status_interval } => {
            return json(Kind::Done, &status_reports::begin_if_due(&mut series, database, status_interval));
        }
        Report::IsVerificationDue { verification_period_s, table_count, has_directory, object_bytes_per_day } => {
            let period_s = has_directory.then_some(verification_period_s);
            return json(Kind::Done, &verification::is_due(database, table_count, period_s, object_bytes_per_day));
        }
        Report::Status { status } => {
            status_reports::finish(&mut series, database, status.gauges.map(|rows| of_rows(&rows, "state")));
        }
    }
    json(Kind::Done, &!complete.contains(database))
}

fn of_rows(rows: &[Row], second_label: &str) -> Vec<Sample> {
    let sample =
        |(name, table, second, value): &Row| Sample::new(name, &[("table", table), (second_label, second)], *value);
    rows.iter().map(sample).collect()
}

fn of_delta(delta: &Delta) -> [Sample; 6] {
    [
        (names::DELTA_ROWS, delta.rows as f64),
        (names::DELTA_BYTES, delta.bytes as f64),
        (names::DELTA_OLDEST, delta.since),
        (names::DELTA_HOLDERS, delta.holders as f64),
        (names::DELTA_DRAINS_TOTAL, delta.drains as f64),
        (names::DELTA_DRAIN_SECONDS_TOTAL, delta.seconds),
    ]
    .map(|(name, value)| Sample::new(name, &[("table", &delta.relation)], Some(value)))
}
