//! Logging and monitoring, shared by all programs.

pub mod http;
pub mod log;
pub mod maintenance;
pub mod metrics;
pub mod reported;

/// Prepares a user's name, such as that of a table, to be the value of a metric's label.
///
/// The exporter assumes that a backslash before a quote or before another backslash is already an escape, and would drop
/// it. Two tables could then share a series.
pub fn label_value(name: impl std::fmt::Display) -> String {
    name.to_string().replace('\\', r"\\")
}
