//! Structured logging to standard error: plain text on a terminal, and JSON lines otherwise.

mod filter;
mod lines;

use std::io::{IsTerminal, stderr};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::JsonFields;

pub use filter::FilterError;
use lines::Lines;

/// Starts logging with the filter in `COLDFRONT_<PROGRAM>_LOG`. If that is invalid, uses the default and returns an
/// error.
pub fn start(program: &'static str) -> Result<(), FilterError> {
    let wanted = filter::from_env(&format!("COLDFRONT_{}_LOG", program.to_uppercase()));
    let filter = EnvFilter::new(wanted.as_deref().unwrap_or(filter::DEFAULT));
    // A failure to write the log must not stop the program.
    let builder = tracing_subscriber::fmt().log_internal_errors(false);
    let builder = builder.with_env_filter(filter).with_writer(stderr).with_target(false);
    if stderr().is_terminal() {
        builder.init();
    } else {
        builder.fmt_fields(JsonFields::new()).event_format(Lines::of(program)).init();
    }
    wanted.map(drop)
}
