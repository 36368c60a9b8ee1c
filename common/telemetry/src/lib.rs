//! Logging and monitoring, shared by the engine, the archiver and the compactor.

pub mod http;
pub mod log;
pub mod maintenance;
pub mod metrics;
pub mod reported;
