//! How the programs export the metrics that outlast them.

use coldfront_telemetry::http::HttpError;
use coldfront_telemetry::metrics::Metrics;
use coldfront_telemetry::reported::{self, Sample};

use crate::error::ProgramError;
use crate::output;

/// The name, table, task and value of a gauge, as `extension/sql/monitoring/metrics.sql` returns them.
pub type Gauge = (String, String, String, Option<f64>);

/// Replaces the gauges of a service.
pub fn export(program: &str, gauges: &[Gauge]) {
    let sample = |(name, table, task, value): &Gauge| Sample::new(name, &[("table", table), ("task", task)], *value);
    reported::series().replace("", program, &gauges.iter().map(sample).collect::<Vec<_>>());
}

/// Performs an automatic run and prints its metrics, which the maintenance worker passes to the engine.
pub async fn print_after<T>(metrics: &Metrics<'_>, run: impl Future<Output = T>) -> Result<T, ProgramError> {
    let recorder = metrics.install().map_err(HttpError::from)?;
    let outcome = run.await;
    output::line(recorder.render());
    Ok(outcome)
}
