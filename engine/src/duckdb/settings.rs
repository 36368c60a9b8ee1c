//! Limits of DuckDB instances and how they are expressed in DuckDB's settings.

use std::path::PathBuf;

use coldfront_core::frame::SessionLimits;
use coldfront_core::machine::THREAD_MEMORY_MB;

/// How much of a streamed result DuckDB buffers before it returns the first row. The default of 1 MB delays the rows of
/// a selective scan. A much smaller value reduces throughput, and a tiny one makes DuckDB hang.
const STREAM_BUFFER: &str = "256KB";

/// The cache takes this part of the memory limit.
const CACHE_SHARE: u64 = 8;
/// The cache does not reduce DuckDB's memory below this.
const DUCKDB_MIN_MB: u64 = 512;

/// Decoded columns take at most this part of DuckDB's memory, and leave as much for the allocations that are not counted.
const COLUMN_SHARE: u64 = 4;

/// SQL that every new connection runs.
pub fn connection_sql() -> String {
    format!("SET streaming_buffer_size = '{STREAM_BUFFER}'")
}

/// SQL that an instance runs once, after its extensions are loaded. The engine's cache replaces that of DuckDB.
pub const INSTANCE_SQL: &str = "SET GLOBAL TimeZone = 'UTC'; SET GLOBAL enable_external_file_cache = false";

/// The directories and resource limits of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    pub extension_dir: PathBuf,
    /// Directory under which each instance gets a spill directory of its own.
    pub spill_dir: PathBuf,
    /// The memory that all instances share, if there is such a limit. It is never below `memory_limit_mb`.
    pub memory_total_mb: Option<u64>,
    pub memory_limit_mb: u64,
    pub threads: u32,
    pub spill_limit_mb: u64,
    /// Whether the memory limit is that of a role.
    pub is_role_memory: bool,
    /// PostgreSQL's `temp_file_limit`, if it is below the spill limit.
    pub temp_file_kb: Option<u64>,
}

impl Limits {
    /// Returns the limits of a session's instance, which are never above these.
    pub fn for_session(&self, session: &SessionLimits) -> Self {
        let memory_mb = session.memory_mb.filter(|mb| *mb < self.memory_limit_mb);
        let fitting_threads = memory_mb.and_then(|mb| u32::try_from(mb / THREAD_MEMORY_MB).ok());
        Self {
            memory_limit_mb: memory_mb.unwrap_or(self.memory_limit_mb),
            threads: session.threads.or(fitting_threads).unwrap_or(u32::MAX).clamp(1, self.threads),
            is_role_memory: memory_mb.is_some(),
            temp_file_kb: session.temp_file_kb.filter(|kb| kb / 1024 < self.spill_limit_mb),
            ..self.clone()
        }
    }

    pub fn cache_memory_mb(&self) -> u64 {
        self.memory_limit_mb / CACHE_SHARE
    }

    /// Returns what the total leaves to the DuckDB databases of all instances.
    pub fn duckdb_total_bytes(&self) -> Option<u64> {
        self.memory_total_mb.map(|total_mb| duckdb_mb(total_mb).saturating_mul(1 << 20))
    }

    /// Returns the most that decoded columns take, and the most that they and DuckDB's large allocations take together.
    pub fn column_bytes(&self) -> (u64, u64) {
        let bytes = duckdb_mb(self.memory_total_mb.unwrap_or(self.memory_limit_mb)).saturating_mul(1 << 20);
        (bytes / COLUMN_SHARE, bytes - bytes / COLUMN_SHARE)
    }

    /// Settings for opening instance `number`.
    pub fn open_settings(&self, number: u64) -> Vec<(&'static str, String)> {
        vec![
            // A warehouse whose name looks like an URL would be attached read-only otherwise.
            ("access_mode", "READ_WRITE".into()),
            ("extension_directory", self.extension_dir.display().to_string()),
            ("autoinstall_known_extensions", "false".into()),
            ("autoload_known_extensions", "false".into()),
            ("allow_persistent_secrets", "false".into()),
            ("memory_limit", format!("{}MiB", duckdb_mb(self.memory_limit_mb))),
            ("threads", self.threads.to_string()),
            // With fewer rows on one side, a join on a range applies one of its bounds to every pair. The default is 1,000.
            ("merge_join_threshold", "64".into()),
            ("temp_directory", self.instance_spill_dir(number).display().to_string()),
            (
                "max_temp_directory_size",
                format!("{}KiB", self.temp_file_kb.unwrap_or(self.spill_limit_mb.saturating_mul(1024))),
            ),
        ]
    }

    /// The spill directory of instance `number`.
    pub fn instance_spill_dir(&self, number: u64) -> PathBuf {
        self.spill_dir.join(format!("duckdb-{number}"))
    }
}

/// Returns the part of a memory limit that the cache leaves to DuckDB.
fn duckdb_mb(limit_mb: u64) -> u64 {
    (limit_mb - limit_mb / CACHE_SHARE).max(limit_mb.min(DUCKDB_MIN_MB))
}
