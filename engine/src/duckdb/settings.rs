//! Limits of DuckDB instances and how they are expressed in DuckDB's settings.

use std::path::PathBuf;

/// How much of a streamed result DuckDB buffers before it returns the first row. The default of 1 MB delays the rows of
/// a selective scan. A much smaller value reduces throughput, and a tiny one makes DuckDB hang.
const STREAM_BUFFER: &str = "256KB";

/// The cache takes this part of the memory limit.
const CACHE_SHARE: u64 = 8;
/// The cache does not reduce DuckDB's memory below this.
const DUCKDB_MIN_MB: u64 = 512;

/// SQL that every new connection runs.
pub fn connection_sql() -> String {
    format!("SET streaming_buffer_size = '{STREAM_BUFFER}'")
}

/// SQL that an instance runs once, after its extensions are loaded. The engine's cache replaces that of DuckDB.
pub const INSTANCE_SQL: &str = "SET GLOBAL TimeZone = 'UTC'; SET GLOBAL enable_external_file_cache = false";

/// The directories and resource limits of every instance.
#[derive(Debug, Clone)]
pub struct Limits {
    pub extension_dir: PathBuf,
    /// Directory under which each instance gets a spill directory of its own.
    pub spill_dir: PathBuf,
    pub memory_limit_mb: u64,
    pub threads: u32,
    pub spill_limit_mb: u64,
}

impl Limits {
    pub fn cache_memory_mb(&self) -> u64 {
        self.memory_limit_mb / CACHE_SHARE
    }

    /// Settings for opening instance `number`.
    pub fn open_settings(&self, number: u64) -> Vec<(&'static str, String)> {
        let duckdb_mb = (self.memory_limit_mb - self.cache_memory_mb()).max(self.memory_limit_mb.min(DUCKDB_MIN_MB));
        vec![
            // A warehouse whose name looks like an URL would be attached read-only otherwise.
            ("access_mode", "READ_WRITE".into()),
            ("extension_directory", self.extension_dir.display().to_string()),
            ("autoinstall_known_extensions", "false".into()),
            ("autoload_known_extensions", "false".into()),
            ("allow_persistent_secrets", "false".into()),
            ("memory_limit", format!("{duckdb_mb}MiB")),
            ("threads", self.threads.to_string()),
            ("temp_directory", self.instance_spill_dir(number).display().to_string()),
            ("max_temp_directory_size", format!("{}MiB", self.spill_limit_mb)),
        ]
    }

    /// The spill directory of instance `number`.
    pub fn instance_spill_dir(&self, number: u64) -> PathBuf {
        self.spill_dir.join(format!("duckdb-{number}"))
    }
}
