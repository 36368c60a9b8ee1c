//! Installs the process-wide Prometheus recorder and registers a program's help texts.

use std::time::Duration;

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

use crate::reported;

/// A metric's name, the names of its labels and its help text. `make reference` copies them from the source into the
/// manual, and tests/operations/test_package.py compares that with what the programs serve.
pub type Described = (&'static str, &'static [&'static str], &'static str);

/// Histogram buckets for requests, in seconds.
pub const REQUEST_BUCKETS: &[f64] = &[0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0];
/// Histogram buckets for maintenance tasks, in seconds.
pub const TASK_BUCKETS: &[f64] = &[0.01, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 1800.0, 7200.0];

/// Samples of histograms take memory until they are counted into buckets, which otherwise only a scrape would do.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The metrics of a program.
pub struct Metrics<'a> {
    pub counters: &'a [Described],
    pub gauges: &'a [Described],
    pub histograms: &'a [Described],
    /// The upper bounds of the buckets of every histogram whose name ends in `_seconds`.
    pub buckets: &'a [f64],
}

/// A handle to the recorded values, which the HTTP server renders.
#[derive(Clone)]
pub struct Recorder(PrometheusHandle);

impl Recorder {
    /// Returns all series in Prometheus's text format.
    pub fn render(&self) -> String {
        self.0.render() + reported::series().render().as_str()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("could not install the metrics recorder")]
pub struct RecorderError(#[from] BuildError);

impl Metrics<'_> {
    /// Starts recording. A process can install only one recorder, and loses any values reported before that.
    pub fn install(&self) -> Result<Recorder, RecorderError> {
        let handle = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), self.buckets)?
            .install_recorder()?;
        for (name, _, help) in self.counters {
            ::metrics::describe_counter!(*name, *help);
            reported::series().describe(name, "counter", help);
        }
        for (name, _, help) in self.gauges {
            ::metrics::describe_gauge!(*name, *help);
            reported::series().describe(name, "gauge", help);
        }
        for (name, _, help) in self.histograms {
            ::metrics::describe_histogram!(*name, *help);
        }
        let upkeep = handle.clone();
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(UPKEEP_INTERVAL);
                upkeep.run_upkeep();
            }
        });
        Ok(Recorder(handle))
    }
}
