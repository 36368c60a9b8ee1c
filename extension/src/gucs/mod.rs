//! The extension's settings. Each has a private static, a description and an accessor.
//!
//! Settings that redirect I/O are superuser-only. Credentials never live in a setting.

mod checks;
pub mod dumps;
pub mod indexes;
pub mod limits;
pub mod maintenance;
pub mod tables;
mod values;
pub mod vectors;
mod watermarks;

use std::{
    ffi::{CStr, CString},
    time::Duration,
};

use coldfront_bakery::Node;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum, pg_sys};

use crate::pg::config;
use values::{positive, text};

pub use watermarks::*;

static WAREHOUSE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static LAKEKEEPER_ENDPOINT: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
const DEFAULT_SOCKET: &std::ffi::CStr = c"coldfront/engine.sock";
static ENGINE_SOCKET: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(DEFAULT_SOCKET));
static ENGINE_AUTOSTART: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENGINE_PATH: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_EXTENSION_DIR: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_METRICS_LISTEN: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_MEMORY_TOTAL_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_MEMORY_LIMIT_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_THREADS: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_SPILL_LIMIT_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_CACHE_DIR: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_CACHE_SIZE_MB: GucSetting<i32> =
    GucSetting::<i32>::new(coldfront_core::config::ENGINE_CACHE_SIZE_MB as i32);
static ENGINE_WAIT_MS: GucSetting<i32> = GucSetting::<i32>::new(5_000);
static RECOVERY_WINDOW_S: GucSetting<i32> = GucSetting::<i32>::new(7 * 24 * 3600);
static DRAIN_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static DRAIN_ROWS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static BULK_ROWS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static DELTA_STATEMENT_ROWS: GucSetting<i32> = GucSetting::<i32>::new(-1);
static DRAIN_TABLES: GucSetting<i32> = GucSetting::<i32>::new(32);
static DRAIN_MB: GucSetting<i32> = GucSetting::<i32>::new(16);
static COMMIT_WAIT: GucSetting<CommitWait> = GucSetting::<CommitWait>::new(CommitWait::Auto);
static SUPERVISE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c"engine"));
static CONFIG_FILE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static LOCAL_PG_DSN: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ALLOW_MIXED_WRITES: GucSetting<bool> = GucSetting::<bool>::new(true);
static WHOLE_QUERIES: GucSetting<bool> = GucSetting::<bool>::new(true);

static COLD_WRITE_BATCH_SIZE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
/// This is a string because earlier releases accepted any value.
static ICEBERG_ASYNC_PARQUET: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c"off"));
static ICEBERG_BAKERY_PATCH: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

static NODE: GucSetting<i32> = GucSetting::<i32>::new(0);
static LOOPBACK_DSN: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static PEER_ALIVE_WINDOW_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);

/// What a COMMIT of rows on the write path `wal` waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
pub enum CommitWait {
    /// `Lake` on a mesh member without a synchronous standby, and otherwise `Local`.
    #[name = c"auto"]
    Auto,
    /// The local commit, as configured by `synchronous_commit`.
    #[name = c"local"]
    Local,
    /// The local commit and the drain that writes the rows to the lake.
    #[name = c"lake"]
    Lake,
}

/// Assign hook that invalidates cached plans, because they depend on the setting.
unsafe extern "C-unwind" fn invalidate_plans(_new: bool, _extra: *mut std::ffi::c_void) {
    // SAFETY: `ResetPlanCache` only marks cached plans as invalid, and cannot fail.
    unsafe { pg_sys::ResetPlanCache() };
}

/// Name of the warehouse in the Iceberg catalog.
pub fn warehouse() -> String {
    text(&WAREHOUSE)
}

/// Base URI of the Iceberg REST catalog, without `/v1`.
pub fn lakekeeper_endpoint() -> String {
    text(&LAKEKEEPER_ENDPOINT)
}

/// Path of the engine's Unix socket; a relative path starts at the data directory.
pub fn engine_socket() -> String {
    text(&ENGINE_SOCKET)
}

/// With the default, a supervised engine listens outside the data directory. The path itself stays valid for an engine
/// that an operator starts.
pub fn is_default_socket(configured: &str) -> bool {
    configured.as_bytes() == DEFAULT_SOCKET.to_bytes()
}

/// Whether the supervisor starts the engine.
pub fn engine_autostart() -> bool {
    ENGINE_AUTOSTART.get()
}

/// Interval between drains, or `None` if periodic drains are disabled.
pub fn drain_every() -> Option<Duration> {
    positive(DRAIN_MS.get()).map(|ms| Duration::from_millis(ms.unsigned_abs().into()))
}

/// Number of undrained rows that triggers an immediate drain, or `None` for no limit.
pub fn drain_rows() -> Option<u64> {
    positive(DRAIN_ROWS.get()).map(|rows| rows.unsigned_abs().into())
}

/// Number of tables with small backlogs that one round of a database drains, or `None` for no limit.
pub fn drain_tables() -> Option<usize> {
    positive(DRAIN_TABLES.get()).map(|tables| tables.unsigned_abs() as usize)
}

/// Size of undrained rows that triggers an immediate drain, or `None` for no limit.
pub fn drain_bytes() -> Option<u64> {
    positive(DRAIN_MB.get()).map(|mb| u64::from(mb.unsigned_abs()) << 20)
}

/// Number of rows from which a statement bypasses the delta, or `None` if no statement does.
pub fn bulk_rows() -> Option<u64> {
    let rows = if DELTA_STATEMENT_ROWS.get() < 0 { BULK_ROWS.get() } else { DELTA_STATEMENT_ROWS.get() };
    positive(rows).map(|rows| rows.unsigned_abs().into())
}

pub fn commit_wait() -> CommitWait {
    COMMIT_WAIT.get()
}

/// Programs that the supervisor runs, separated by commas.
pub fn supervise() -> String {
    text(&SUPERVISE)
}

/// Configuration file of the archiver, the compactor and the endpoint, or empty if there is none.
pub fn config_file() -> String {
    text(&CONFIG_FILE)
}

/// Connection string of the archiver and the compactor, or empty for their default. It may contain a password.
pub fn local_pg_dsn() -> String {
    text(&LOCAL_PG_DSN)
}

/// Path of the engine's executable. If empty, the directory of `postgres` is used.
pub fn engine_path() -> String {
    text(&ENGINE_PATH)
}

/// Directory of DuckDB's extensions. If empty, `coldfront/duckdb` in the share directory is used.
pub fn engine_extension_dir() -> String {
    text(&ENGINE_EXTENSION_DIR)
}

/// Address for the engine's `/metrics` and `/healthz`, or empty to disable them.
pub fn engine_metrics_listen() -> String {
    text(&ENGINE_METRICS_LISTEN)
}

/// Whether whole queries, including joins, may be pushed down.
pub fn whole_queries() -> bool {
    WHOLE_QUERIES.get()
}

/// Whether one UPDATE or DELETE may change rows of both tiers.
pub fn allow_mixed_writes() -> bool {
    ALLOW_MIXED_WRITES.get()
}

/// Memory that all of the engine's instances share in MiB, or `None` for the engine's default.
pub fn engine_memory_total_mb() -> Option<i32> {
    positive(ENGINE_MEMORY_TOTAL_MB.get())
}

/// Memory limit of each of the engine's instances in MiB, or `None` for the engine's default.
pub fn engine_memory_limit_mb() -> Option<i32> {
    positive(ENGINE_MEMORY_LIMIT_MB.get())
}

/// Number of engine threads, or `None` for one per core.
pub fn engine_threads() -> Option<i32> {
    positive(ENGINE_THREADS.get())
}

/// Maximum size of the engine's spill directory in MiB, or `None` for the engine's default.
pub fn engine_spill_limit_mb() -> Option<i32> {
    positive(ENGINE_SPILL_LIMIT_MB.get())
}

/// Returns the directory of the disk cache. An empty string selects the engine's default.
pub fn engine_cache_dir() -> String {
    text(&ENGINE_CACHE_DIR)
}

pub fn engine_cache_size_mb() -> i32 {
    ENGINE_CACHE_SIZE_MB.get()
}

pub fn async_parquet() -> bool {
    let value = ICEBERG_ASYNC_PARQUET.get().unwrap_or_default();
    ["on", "true", "t", "yes", "y", "1"].iter().any(|word| value.to_bytes().eq_ignore_ascii_case(word.as_bytes()))
}

/// How long a statement waits for an engine that is restarting, in milliseconds.
pub fn engine_wait_ms() -> i32 {
    ENGINE_WAIT_MS.get()
}

/// This server's node number in a mesh. Falls back to `snowflake.node`.
pub fn node() -> Option<Node> {
    Node::new(NODE.get()).or_else(|| Node::new(config::number_of_other(c"snowflake.node")?))
}

/// Connection string for the loopback connection to this database.
pub fn loopback_dsn() -> String {
    text(&LOOPBACK_DSN)
}

/// How long a peer may go without a heartbeat before it is considered dead.
pub fn peer_alive_window() -> Duration {
    Duration::from_millis(PEER_ALIVE_WINDOW_MS.get().unsigned_abs().into())
}

/// Defines all settings. Runs once, when the library is loaded.
pub fn init() {
    limits::init();
    maintenance::init();
    tables::init();
    indexes::init();
    vectors::init();
    watermarks::init();
    let checked = |name: &'static CStr,
                   short: &'static CStr,
                   setting: &'static GucSetting<Option<CString>>,
                   context,
                   check: pg_sys::GucStringCheckHook| {
        // SAFETY: the hook may be called at any time.
        unsafe {
            let flags = GucFlags::SUPERUSER_ONLY;
            GucRegistry::define_string_guc_with_hooks(name, short, c"", setting, context, flags, check, None, None);
        }
    };
    let string = |name, short, setting, context| checked(name, short, setting, context, None);
    string(
        c"coldfront.warehouse",
        c"Sets the name of the warehouse in the Iceberg catalog.",
        &WAREHOUSE,
        GucContext::Suset,
    );
    checked(
        c"coldfront.lakekeeper_endpoint",
        c"Sets the base URI of the Iceberg REST catalog, without /v1.",
        &LAKEKEEPER_ENDPOINT,
        GucContext::Suset,
        Some(checks::lakekeeper_endpoint),
    );
    string(
        c"coldfront.engine_socket",
        c"Sets the path of the engine's Unix socket, absolute or relative to the data directory.",
        &ENGINE_SOCKET,
        GucContext::Postmaster,
    );
    string(
        c"coldfront.engine_path",
        c"Sets the path of the engine's executable. By default, it is found relative to the library or to postgres.",
        &ENGINE_PATH,
        GucContext::Postmaster,
    );
    string(
        c"coldfront.engine_extension_dir",
        c"Sets the directory that contains the engine's DuckDB extensions.",
        &ENGINE_EXTENSION_DIR,
        GucContext::Postmaster,
    );
    checked(
        c"coldfront.engine_metrics_listen",
        c"Sets the address for the engine's /metrics and /healthz.",
        &ENGINE_METRICS_LISTEN,
        GucContext::Sighup,
        Some(checks::engine_metrics_listen),
    );
    GucRegistry::define_bool_guc(
        c"coldfront.engine_autostart",
        c"Starts the engine with the server and restarts it if it exits.",
        c"",
        &ENGINE_AUTOSTART,
        GucContext::Sighup,
        GucFlags::default(),
    );
    let number = |name: &'static CStr,
                  short: &'static CStr,
                  setting: &'static GucSetting<i32>,
                  max,
                  flags,
                  check: pg_sys::GucIntCheckHook| {
        let (long, context) = (c"0 means the engine's default.", GucContext::Sighup);
        // SAFETY: the hook may be called at any time.
        unsafe {
            GucRegistry::define_int_guc_with_hooks(
                name, short, long, setting, 0, max, context, flags, check, None, None,
            );
        }
    };
    number(
        c"coldfront.engine_memory_total_mb",
        c"Sets the maximum memory to be used by the engine for all databases together.",
        &ENGINE_MEMORY_TOTAL_MB,
        i32::MAX,
        GucFlags::UNIT_MB,
        Some(checks::engine_memory_total_mb),
    );
    number(
        c"coldfront.engine_memory_limit_mb",
        c"Sets the maximum memory to be used by the engine for each database.",
        &ENGINE_MEMORY_LIMIT_MB,
        i32::MAX,
        GucFlags::UNIT_MB,
        Some(checks::engine_memory_limit_mb),
    );
    number(
        c"coldfront.engine_threads",
        c"Sets the number of threads that the engine uses for queries.",
        &ENGINE_THREADS,
        checks::THREADS_MAX,
        GucFlags::default(),
        None,
    );
    number(
        c"coldfront.engine_spill_limit_mb",
        c"Sets the maximum size of the engine's spill directory.",
        &ENGINE_SPILL_LIMIT_MB,
        i32::MAX,
        GucFlags::UNIT_MB,
        None,
    );
    string(
        c"coldfront.engine_cache_dir",
        c"Sets the directory of the engine's disk cache.",
        &ENGINE_CACHE_DIR,
        GucContext::Postmaster,
    );
    GucRegistry::define_int_guc(
        c"coldfront.engine_cache_size_mb",
        c"Sets the size of the engine's disk cache.",
        c"0 disables the disk cache.",
        &ENGINE_CACHE_SIZE_MB,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"coldfront.engine_wait_ms",
        c"Sets the maximum time to wait for an engine that is restarting.",
        c"",
        &ENGINE_WAIT_MS,
        0,
        600_000,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"coldfront.recovery_window",
        c"Sets how long the files of earlier states and dropped tables are kept.",
        c"Backups and point-in-time recovery can reach back this far.",
        &RECOVERY_WINDOW_S,
        0,
        i32::MAX,
        GucContext::Suset,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_int_guc(
        c"coldfront.drain_ms",
        c"Sets the time between drains of tables on the write path wal.",
        c"0 disables periodic drains.",
        &DRAIN_MS,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    for (name, short, setting, flags) in [
        (
            c"coldfront.drain_rows",
            c"Sets the number of undrained rows in a table that triggers a drain.",
            &DRAIN_ROWS,
            GucFlags::default(),
        ),
        (
            c"coldfront.drain_tables",
            c"Sets the number of tables with few undrained rows that are drained in one interval.",
            &DRAIN_TABLES,
            GucFlags::default(),
        ),
        (
            c"coldfront.drain_mb",
            c"Sets the size of undrained rows in a table that triggers a drain.",
            &DRAIN_MB,
            GucFlags::UNIT_MB,
        ),
    ] {
        let long = c"0 disables this threshold.";
        GucRegistry::define_int_guc(name, short, long, setting, 0, i32::MAX, GucContext::Sighup, flags);
    }
    GucRegistry::define_int_guc(
        c"coldfront.bulk_rows",
        c"Sets the number of rows from which a statement on the write path wal writes data files directly.",
        c"0 sends all rows through the delta.",
        &BULK_ROWS,
        0,
        i32::MAX,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"coldfront.delta_statement_rows",
        c"Is another name for coldfront.bulk_rows, and takes precedence over it.",
        c"-1 uses coldfront.bulk_rows.",
        &DELTA_STATEMENT_ROWS,
        -1,
        i32::MAX,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"coldfront.commit_wait",
        c"Sets whether COMMIT on the write path wal waits for its rows to reach the lake.",
        c"With auto, only a mesh member without a synchronous standby waits.",
        &COMMIT_WAIT,
        GucContext::Userset,
        GucFlags::default(),
    );
    checked(
        c"coldfront.supervise",
        c"Lists the programs to run with the server: engine, archiver, compactor, endpoint, separated by commas.",
        &SUPERVISE,
        GucContext::Sighup,
        Some(checks::supervise),
    );
    string(
        c"coldfront.config_file",
        c"Sets the configuration file of the supervised archiver, compactor and endpoint.",
        &CONFIG_FILE,
        GucContext::Sighup,
    );
    checked(
        c"coldfront.local_pg_dsn",
        c"Sets the connection string of the supervised archiver and compactor.",
        &LOCAL_PG_DSN,
        GucContext::Suset,
        Some(checks::local_pg_dsn),
    );
    GucRegistry::define_int_guc(
        c"coldfront.node",
        c"Sets this server's node number among the servers that share its cold tables.",
        c"0 means that the tables are not shared.",
        &NODE,
        0,
        i32::from(Node::MAX),
        GucContext::Suset,
        GucFlags::default(),
    );
    string(
        c"coldfront.loopback_dsn",
        c"Sets the connection string for a superuser connection to this database over a Unix socket.",
        &LOOPBACK_DSN,
        GucContext::Suset,
    );
    GucRegistry::define_int_guc(
        c"coldfront.peer_alive_window_ms",
        c"Sets the time without a heartbeat after which writers stop waiting for another server.",
        c"",
        &PEER_ALIVE_WINDOW_MS,
        2_000,
        3_600_000,
        GucContext::Suset,
        GucFlags::UNIT_MS,
    );
    // SAFETY: the hook may be called at any time.
    unsafe {
        GucRegistry::define_bool_guc_with_hooks(
            c"coldfront.allow_mixed_writes",
            c"Allows one UPDATE or DELETE to change both hot and cold rows of a tiered table.",
            c"If off, a statement is rejected unless it is known to affect only one tier.",
            &ALLOW_MIXED_WRITES,
            GucContext::Userset,
            GucFlags::default(),
            None,
            Some(invalidate_plans),
            None,
        );
        GucRegistry::define_bool_guc_with_hooks(
            c"coldfront.whole_queries",
            c"Enables pushdown of whole queries on cold tables.",
            c"If off, the engine scans each table separately and PostgreSQL runs the rest of the query.",
            &WHOLE_QUERIES,
            GucContext::Userset,
            GucFlags::default(),
            None,
            Some(invalidate_plans),
            None,
        );
    }
    dumps::register();
    GucRegistry::define_string_guc(
        c"coldfront.iceberg_async_parquet",
        c"Makes INSERT and COPY upload their files before they take the table's write lock.",
        c"",
        &ICEBERG_ASYNC_PARQUET,
        GucContext::Userset,
        GucFlags::default(),
    );
    for (name, setting) in [
        (c"coldfront.cold_write_batch_size", &COLD_WRITE_BATCH_SIZE),
        (c"coldfront.iceberg_bakery_patch", &ICEBERG_BAKERY_PATCH),
    ] {
        let short = c"Has no effect, and is accepted only for compatibility.";
        GucRegistry::define_string_guc(name, short, c"", setting, GucContext::Userset, GucFlags::NO_SHOW_ALL);
    }
    // Heap and cold writes can always be mixed. This is only a placeholder, because pg_duckdb defines the setting and a
    // second definition would fail.
    config::offer_placeholder(c"duckdb.unsafe_allow_mixed_transactions", c"off");
    // SAFETY: the prefix is a C string literal, and every coldfront setting is defined above.
    unsafe { pg_sys::MarkGUCPrefixReserved(c"coldfront".as_ptr()) };
}

/// Whether the supervisor is configured to start the engine.
pub fn starts_engine() -> bool {
    engine_autostart() && supervises("engine")
}

pub fn supervises(name: &str) -> bool {
    supervise().split(',').any(|word| word.trim() == name)
}
