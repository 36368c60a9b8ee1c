//! The command line. Precedence: command line, environment, configuration file, default.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use coldfront_core::address::AddressError;
use coldfront_core::config::{
    ConfigError, ENGINE_CACHE_SIZE_MB, ENGINE_MEMORY_LIMIT_MIN_MB, ENGINE_THREADS_MAX, EngineConfig,
};
use coldfront_core::machine::Machine;

use crate::cache::ColumnSettings;
use crate::catalog::NEVER_EXPIRES;

const EXAMPLES: &str = "\
Examples:
  coldfront-engine --socket /run/coldfront/engine.sock --state-dir /var/lib/coldfront --extension-dir /usr/lib/coldfront/duckdb
  coldfront-engine --config /etc/coldfront.toml --metrics-listen 127.0.0.1:9190

Exit codes:
  0  stopped by SIGTERM or SIGINT
  1  stopped immediately by SIGQUIT
  2  invalid arguments or configuration
  3  the state directory, the socket or a port cannot be used
  4  another engine uses the same state directory or socket";

/// Default of `--spill-limit-mb`.
const SPILL_LIMIT_MB: u64 = 20 * 1024;

/// Runs DuckDB sessions and an Iceberg gateway for one PostgreSQL cluster.
#[derive(Debug, Parser)]
#[command(name = "coldfront-engine", version, about, after_help = EXAMPLES)]
pub struct Cli {
    /// Path of the Unix socket for PostgreSQL backends
    #[arg(long, env = "COLDFRONT_ENGINE_SOCKET")]
    socket: Option<PathBuf>,
    /// Directory for the staging journal and spill files
    #[arg(long, env = "COLDFRONT_ENGINE_STATE_DIR")]
    state_dir: Option<PathBuf>,
    /// Directory that holds DuckDB's signed extensions
    #[arg(long, env = "COLDFRONT_ENGINE_EXTENSION_DIR")]
    extension_dir: Option<PathBuf>,
    /// Configuration file (TOML, table [engine]) [default: $COLDFRONT_CONFIG]
    #[arg(long, env = "COLDFRONT_ENGINE_CONFIG")]
    config: Option<PathBuf>,
    /// Address of /metrics and /healthz, for instance 127.0.0.1:9190
    #[arg(long, env = "COLDFRONT_ENGINE_METRICS_LISTEN")]
    metrics_listen: Option<String>,
    /// Memory that all instances share, in MiB [default: up to a quarter of the memory of the machine or the control
    /// group, unless the limit per instance is set]
    #[arg(long, env = "COLDFRONT_ENGINE_MEMORY_TOTAL_MB", value_parser = clap::value_parser!(u64).range(ENGINE_MEMORY_LIMIT_MIN_MB..))]
    memory_total_mb: Option<u64>,
    /// DuckDB memory limit per instance, in MiB [default: the total]
    #[arg(long, env = "COLDFRONT_ENGINE_MEMORY_LIMIT_MB", value_parser = clap::value_parser!(u64).range(ENGINE_MEMORY_LIMIT_MIN_MB..))]
    memory_limit_mb: Option<u64>,
    /// DuckDB threads per instance [default: one per 512 MiB of the memory limit, up to the number of cores]
    #[arg(long, env = "COLDFRONT_ENGINE_THREADS", value_parser = clap::value_parser!(u32).range(1..=i64::from(ENGINE_THREADS_MAX)))]
    threads: Option<u32>,
    /// Size limit of the spill directory, in MiB [default: 20480]
    #[arg(long, env = "COLDFRONT_ENGINE_SPILL_LIMIT_MB")]
    spill_limit_mb: Option<u64>,
    /// Directory of the disk cache [default: pgsql_tmp/cache in the state directory]
    #[arg(long, env = "COLDFRONT_ENGINE_CACHE_DIR")]
    cache_dir: Option<PathBuf>,
    /// Size of the disk cache, in MiB; 0 disables it [default: 1024]
    #[arg(long, env = "COLDFRONT_ENGINE_CACHE_SIZE_MB")]
    cache_size_mb: Option<u64>,
    /// Floor of free space, in MiB; the cache and the indexes leave twice as much [default: 5% of the disk, at most 1024]
    #[arg(long, env = "COLDFRONT_ENGINE_MIN_FREE_SPACE_MB")]
    min_free_space_mb: Option<u64>,
    /// How long reads may use cached table metadata, in milliseconds; 0 disables the cache [default: 0]
    #[arg(long, env = "COLDFRONT_ENGINE_HEAD_REFRESH_MS")]
    head_refresh_ms: Option<u64>,
    /// No other server or program writes the tables, so cached table metadata never expires
    #[arg(long, env = "COLDFRONT_ENGINE_SINGLE_NODE")]
    single_node: bool,
    /// For tests and benchmarks: size of the cache of decoded columns, in KiB
    #[arg(long, hide = true, env = "COLDFRONT_TEST_COLUMN_CACHE_KB")]
    column_cache_kb: Option<u64>,
    /// For tests: columns are cached on their first use
    #[arg(long, hide = true, env = "COLDFRONT_TEST_EAGER_COLUMNS", requires = "column_cache_kb")]
    eager_columns: bool,
    /// Exit when the parent process exits
    #[arg(long, env = "COLDFRONT_ENGINE_DIE_WITH_PARENT")]
    pub die_with_parent: bool,
}

/// The effective settings of the engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub socket: PathBuf,
    pub state_dir: PathBuf,
    pub extension_dir: PathBuf,
    pub metrics_listen: Option<SocketAddr>,
    pub machine: Machine,
    pub memory_total_mb: Option<u64>,
    pub memory_limit_mb: u64,
    pub threads: u32,
    pub spill_limit_mb: u64,
    pub cache_dir: Option<PathBuf>,
    pub cache_size_mb: u64,
    /// This replaces what follows from the memory limit.
    pub columns: Option<ColumnSettings>,
    pub min_free_space_mb: Option<u64>,
    /// How long reads may use cached table metadata.
    pub head_age: Duration,
}

/// A setting is missing or invalid.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("metrics_listen {0}")]
    MetricsListen(AddressError),
    #[error("memory_total_mb and memory_limit_mb must be at least {ENGINE_MEMORY_LIMIT_MIN_MB}")]
    MemoryLimit,
    #[error("threads must be between 1 and {ENGINE_THREADS_MAX}")]
    Threads,
    #[error("{option} is not set: set it on the command line, as {variable}, or as {key} in the configuration file")]
    Missing { option: &'static str, variable: &'static str, key: &'static str },
}

impl Cli {
    /// Completes the command line and the environment with the configuration file and the defaults.
    pub fn settings(&self) -> Result<Settings, SettingsError> {
        // A supervised engine gets all its settings from the server. An error in another program's section of the
        // shared file must not stop it.
        let shared = std::env::var_os("COLDFRONT_CONFIG").filter(|_| !self.die_with_parent).map(PathBuf::from);
        let file = coldfront_core::config::load(self.config.as_ref().or(shared.as_ref()).map(PathBuf::as_path))?.engine;
        self.merge(file, Machine::detect())
    }

    fn merge(&self, file: EngineConfig, machine: Machine) -> Result<Settings, SettingsError> {
        let listen = self.metrics_listen.clone().or(file.metrics_listen).filter(|l| !l.is_empty());
        let (memory_total_mb, memory_limit_mb) = machine.memory_limits(
            self.memory_total_mb.or(file.memory_total_mb),
            self.memory_limit_mb.or(file.memory_limit_mb),
        );
        if memory_limit_mb < ENGINE_MEMORY_LIMIT_MIN_MB {
            return Err(SettingsError::MemoryLimit);
        }
        let threads = self.threads.or(file.threads).unwrap_or_else(|| machine.default_threads(memory_limit_mb));
        if !(1..=ENGINE_THREADS_MAX).contains(&threads) {
            return Err(SettingsError::Threads);
        }
        let missing = |option, variable, key| SettingsError::Missing { option, variable, key };
        Ok(Settings {
            socket: (self.socket.clone().or(file.socket)).ok_or(missing(
                "--socket",
                "COLDFRONT_ENGINE_SOCKET",
                "socket",
            ))?,
            state_dir: (self.state_dir.clone().or(file.state_dir)).ok_or(missing(
                "--state-dir",
                "COLDFRONT_ENGINE_STATE_DIR",
                "state_dir",
            ))?,
            extension_dir: (self.extension_dir.clone().or(file.extension_dir)).ok_or(missing(
                "--extension-dir",
                "COLDFRONT_ENGINE_EXTENSION_DIR",
                "extension_dir",
            ))?,
            metrics_listen: listen
                .map(|l| l.parse().map_err(|_| SettingsError::MetricsListen(AddressError::NotListen)))
                .transpose()?,
            machine,
            memory_total_mb,
            memory_limit_mb,
            threads,
            spill_limit_mb: self.spill_limit_mb.or(file.spill_limit_mb).unwrap_or(SPILL_LIMIT_MB),
            cache_dir: self.cache_dir.clone().or(file.cache_dir),
            cache_size_mb: self.cache_size_mb.or(file.cache_size_mb).unwrap_or(ENGINE_CACHE_SIZE_MB),
            columns: self.column_cache_kb.map(|kb| ColumnSettings { bytes: kb << 10, is_eager: self.eager_columns }),
            min_free_space_mb: self.min_free_space_mb.or(file.min_free_space_mb),
            head_age: match self.single_node || file.single_node == Some(true) {
                true => NEVER_EXPIRES,
                false => Duration::from_millis(self.head_refresh_ms.or(file.head_refresh_ms).unwrap_or(0)),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: Machine = Machine { memory_mb: Some(16_384), cores: 6 };

    #[test]
    fn the_command_line_wins_over_the_file() {
        let cli = Cli::parse_from(["x", "--socket", "/a", "--state-dir", "/b", "--threads", "3"]);
        let file = EngineConfig {
            socket: Some("/file".into()),
            extension_dir: Some("/ext".into()),
            threads: Some(9),
            memory_limit_mb: Some(77),
            ..EngineConfig::default()
        };
        let settings = cli.merge(file, MACHINE).unwrap();
        assert_eq!((settings.socket, settings.extension_dir), ("/a".into(), "/ext".into()));
        assert_eq!((settings.threads, settings.memory_limit_mb, settings.spill_limit_mb), (3, 77, SPILL_LIMIT_MB));
    }

    #[test]
    fn what_is_missing_is_named() {
        let error = Cli::parse_from(["x", "--socket", "/a"]).merge(EngineConfig::default(), MACHINE).unwrap_err();
        assert!(error.to_string().contains("--state-dir"), "{error}");
    }
}
