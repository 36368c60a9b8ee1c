//! Startup errors and exit codes.

use coldfront_core::address::AddressError;
use coldfront_core::config::ConfigError;
use coldfront_telemetry::http::HttpError;
use coldfront_telemetry::log::FilterError;

/// Work on a table failed.
pub const EXIT_FAILED: u8 = 1;
/// The arguments or the configuration are invalid. clap uses the same code.
pub const EXIT_USAGE: u8 = 2;
/// The database cannot be reached, or something in the environment is missing.
pub const EXIT_ENVIRONMENT: u8 = 3;

#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    LogFilter(#[from] FilterError),
    #[error("the DSN is not a connection string, such as postgres://me@localhost/app or host=localhost dbname=app")]
    Dsn,
    #[error(
        "this program cannot enforce {name}, which the DSN or {variable} asks for: remove it, and authenticate the \
         server with sslmode=verify-full"
    )]
    Protection { name: &'static str, variable: &'static str },
    #[error("metrics_listen {0}")]
    MetricsListen(AddressError),
    #[error("\"{0}\" is not a table name: write schema.table, with double quotes around parts that need them")]
    TableName(String),
    #[error("{0}")]
    Usage(String),
    #[error("cannot connect to {to}: {why}")]
    Connect { to: String, why: String },
    #[error(
        "the extension coldfront is not installed in {0}: CREATE EXTENSION coldfront there, or name another database"
    )]
    NoExtension(String),
    #[error(
        "{database} has version {version} of the extension coldfront, but this program has version {}: \
         ALTER EXTENSION coldfront UPDATE there, or run the program of that version", env!("CARGO_PKG_VERSION")
    )]
    OtherVersion { database: String, version: String },
    #[error(
        "the connection goes through a pooler that shares server connections (pool_mode = transaction), which loses this \
         program's locks: connect directly to the server, or to a pool with pool_mode = session"
    )]
    Pooler,
    #[error("the server is a standby, whose tables can only be read: run this on its primary, or promote it")]
    Standby,
    #[error("could not start")]
    Runtime(#[source] std::io::Error),
    #[error(transparent)]
    Http(#[from] HttpError),
}

impl ProgramError {
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Config(_)
            | Self::LogFilter(_)
            | Self::Dsn
            | Self::Protection { .. }
            | Self::MetricsListen(_)
            | Self::TableName(_)
            | Self::Usage(_) => EXIT_USAGE,
            Self::Connect { .. }
            | Self::NoExtension(_)
            | Self::OtherVersion { .. }
            | Self::Pooler
            | Self::Standby
            | Self::Runtime(_)
            | Self::Http(_) => EXIT_ENVIRONMENT,
        }
    }
}
