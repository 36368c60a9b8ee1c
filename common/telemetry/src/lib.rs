//! Logging and monitoring, shared by all programs.

pub mod http;
pub mod log;
pub mod maintenance;
pub mod metrics;
pub mod reported;
