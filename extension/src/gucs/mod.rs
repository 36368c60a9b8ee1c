//! The extension's settings. Each has a private static, a description and an accessor.
//!
//! The manual has these descriptions too, so run `make reference` after changing one.
//!
//! Settings that redirect I/O are superuser-only. Credentials never live in a setting.

mod catalog_url;
mod checks;
pub mod dumps;
mod engine_size;
pub mod indexes;
mod last_wal_record;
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

use crate::pg::{config, inval};
use values::{positive, text};

pub use catalog_url::catalog_url;
pub use engine_size::{engine_memory_limit_mb, engine_memory_total_mb, engine_threads};
pub use watermarks::*;

static WAREHOUSE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
const DEFAULT_SOCKET: &std::ffi::CStr = c"coldfront/engine.sock";
static ENGINE_SOCKET: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(DEFAULT_SOCKET));
static ENGINE_AUTOSTART: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENGINE_PATH: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_EXTENSION_DIR: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_METRICS_LISTEN: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_SPILL_LIMIT_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_CACHE_DIR: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_CACHE_SIZE_MB: GucSetting<i32> =
    GucSetting::<i32>::new(coldfront_core::config::ENGINE_CACHE_SIZE_MB as i32);
static ENGINE_WAIT_MS: GucSetting<i32> = GucSetting::<i32>::new(5_000);
static RECOVERY_WINDOW_S: GucSetting<i32> = GucSetting::<i32>::new(7 * 24 * 3600);
static DRAIN_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static DRAIN_ROWS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static BULK_ROWS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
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
    /// `Lake` on a mesh member, and otherwise `Local`.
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
    inval::discard_plans();
}

/// Name of the warehouse in the Iceberg catalog.
pub fn warehouse() -> String {
    text(&WAREHOUSE)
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

pub fn recovery_window() -> Duration {
    Duration::from_secs(RECOVERY_WINDOW_S.get().unsigned_abs().into())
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
    positive(BULK_ROWS.get()).map(|rows| rows.unsigned_abs().into())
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
    catalog_url::init();
    engine_size::init();
    last_wal_record::init();
    limits::init();
    maintenance::init();
    tables::init();
    indexes::init();
    vectors::init();
    watermarks::init();
    let checked = |name: &'static CStr,
                   short: &'static CStr,
                   long: &'static CStr,
                   setting: &'static GucSetting<Option<CString>>,
                   context,
                   check: pg_sys::GucStringCheckHook| {
        // SAFETY: the hook may be called at any time.
        unsafe {
            let flags = GucFlags::SUPERUSER_ONLY;
            GucRegistry::define_string_guc_with_hooks(name, short, long, setting, context, flags, check, None, None);
        }
    };
    let string = |name, short, long, setting, context| checked(name, short, long, setting, context, None);
    string(
        c"coldfront.warehouse",
        c"Sets where the files of Iceberg are stored.",
        c"The value is an absolute path, a URL, or the name of a warehouse in a REST catalog. Empty selects the \
          default warehouse, which is in the data directory.",
        &WAREHOUSE,
        GucContext::Suset,
    );
    string(
        c"coldfront.engine_socket",
        c"Sets the path of the engine's Unix socket, absolute or relative to the data directory.",
        c"The directory of this path also holds the engine's journal and \"pgsql_tmp\", with the spill files, \
          the cache and the indexes. With the default, an engine that PostgreSQL starts listens outside the data \
          directory.",
        &ENGINE_SOCKET,
        GucContext::Postmaster,
    );
    string(
        c"coldfront.engine_path",
        c"Sets the path of the engine's executable.",
        c"Empty means \"../bin/coldfront-engine\" relative to the directory of \"coldfront.so\" if that exists, \
          and otherwise the file in the directory of \"postgres\".",
        &ENGINE_PATH,
        GucContext::Postmaster,
    );
    string(
        c"coldfront.engine_extension_dir",
        c"Sets the directory that contains the engine's DuckDB extensions.",
        c"Empty means \"../share/coldfront/duckdb\" relative to the directory of \"coldfront.so\" if that \
          exists, and otherwise \"coldfront/duckdb\" below \"pg_config --sharedir\".",
        &ENGINE_EXTENSION_DIR,
        GucContext::Postmaster,
    );
    checked(
        c"coldfront.engine_metrics_listen",
        c"Sets the address of the engine's \"/metrics\" and \"/healthz\", such as \"127.0.0.1:9190\".",
        c"They have no authentication. Empty disables them. If the port is in use, the engine keeps trying to \
          bind it.",
        &ENGINE_METRICS_LISTEN,
        GucContext::Sighup,
        Some(checks::hook::<checks::EngineMetricsListen>),
    );
    GucRegistry::define_bool_guc(
        c"coldfront.engine_autostart",
        c"Starts the engine with the server and restarts it if it exits.",
        c"Turning this off stops the engine, so that systemd or another supervisor can run it on the same \
          socket.",
        &ENGINE_AUTOSTART,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"coldfront.engine_spill_limit_mb",
        c"Sets the maximum size of the engine's temporary files.",
        c"The limit applies separately to each instance, and once more to buffered inputs and results. 0 means \
          20 GB.",
        &ENGINE_SPILL_LIMIT_MB,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    string(
        c"coldfront.engine_cache_dir",
        c"Sets the directory of the engine's disk cache.",
        c"Empty means \"pgsql_tmp/cache\" in the directory of coldfront.engine_socket.",
        &ENGINE_CACHE_DIR,
        GucContext::Postmaster,
    );
    GucRegistry::define_int_guc(
        c"coldfront.engine_cache_size_mb",
        c"Sets the size of the engine's disk cache.",
        c"It needs at least 16 MB, and 0 disables it.",
        &ENGINE_CACHE_SIZE_MB,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
    GucRegistry::define_int_guc(
        c"coldfront.engine_wait_ms",
        c"Sets how long a statement waits for the engine to start.",
        c"Once one statement has waited that long in vain, others fail at once until the engine is back.",
        &ENGINE_WAIT_MS,
        0,
        600_000,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"coldfront.recovery_window",
        c"Sets how long the files of earlier states and dropped tables are kept.",
        c"Backups and point-in-time recovery can reach back this far. With 0, \"DROP TABLE\" removes the files \
          immediately. A warehouse outside the data directory keeps all files until this has been set.",
        &RECOVERY_WINDOW_S,
        0,
        i32::MAX,
        GucContext::Suset,
        GucFlags::UNIT_S,
    );
    GucRegistry::define_int_guc(
        c"coldfront.drain_ms",
        c"Sets the time between drains, which move committed changes from PostgreSQL to Iceberg.",
        c"0 disables all automatic drains, including those that coldfront.drain_rows and coldfront.drain_mb \
          would start.",
        &DRAIN_MS,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    for (name, short, long, setting, flags) in [
        (
            c"coldfront.drain_rows",
            c"Sets the number of undrained rows at which a table is drained early.",
            c"0 disables this threshold. Updates wait for a drain, so expensive drains are made rarer: the threshold \
          doubles if the last drain changed rows in 17 to 32 data files, triples for 33 to 48, and so on.",
            &DRAIN_ROWS,
            GucFlags::default(),
        ),
        (
            c"coldfront.drain_tables",
            c"Sets how many tables with a small backlog a database drains in one interval.",
            c"A backlog is small if it is below coldfront.drain_rows and coldfront.drain_mb, and the oldest goes \
          first. Each drain leaves about four objects for the recovery window, so this bounds their number. 0 \
          removes the limit.",
            &DRAIN_TABLES,
            GucFlags::default(),
        ),
        (
            c"coldfront.drain_mb",
            c"Sets the size of the undrained rows at which a table is drained early.",
            c"0 disables this threshold.",
            &DRAIN_MB,
            GucFlags::UNIT_MB,
        ),
    ] {
        GucRegistry::define_int_guc(name, short, long, setting, 0, i32::MAX, GucContext::Sighup, flags);
    }
    GucRegistry::define_int_guc(
        c"coldfront.bulk_rows",
        c"Sets the number of rows from which a statement writes data files directly.",
        c"A wide row counts once for each started kilobyte. 0 sends all rows through PostgreSQL.",
        &BULK_ROWS,
        0,
        i32::MAX,
        GucContext::Userset,
        GucFlags::default(),
    );
    GucRegistry::define_enum_guc(
        c"coldfront.commit_wait",
        c"Sets whether COMMIT on the write path \"wal\" waits for its rows to reach the lake.",
        c"It waits with \"lake\", and does not with \"local\". With \"auto\", only a mesh member waits.",
        &COMMIT_WAIT,
        GucContext::Userset,
        GucFlags::default(),
    );
    checked(
        c"coldfront.supervise",
        c"Lists the programs that PostgreSQL runs, separated by commas.",
        c"They are \"engine\", \"archiver\", \"compactor\" and \"endpoint\". The last three run their \"serve\" \
          command.",
        &SUPERVISE,
        GucContext::Sighup,
        Some(checks::hook::<checks::Supervise>),
    );
    string(
        c"coldfront.config_file",
        c"Sets the configuration file of the supervised archiver, compactor and endpoint.",
        c"It must contain the schedules of the archiver and the compactor.",
        &CONFIG_FILE,
        GucContext::Sighup,
    );
    checked(
        c"coldfront.local_pg_dsn",
        c"Sets the connection string of the supervised archiver and compactor.",
        c"This is an alternative to \"dsn\" in their configuration file. The value is not logged, but prefer a \
          password file to a password in it. The programs ignore a value that is set for a database, role or \
          session.",
        &LOCAL_PG_DSN,
        GucContext::Suset,
        Some(checks::hook::<checks::LocalPgDsn>),
    );
    GucRegistry::define_int_guc(
        c"coldfront.node",
        c"Sets this server's unique number in a mesh.",
        c"With 0, the server uses \"snowflake.node\" if that is set, and otherwise has no number.",
        &NODE,
        0,
        i32::from(Node::MAX),
        GucContext::Suset,
        GucFlags::default(),
    );
    string(
        c"coldfront.loopback_dsn",
        c"Sets the connection string for a superuser connection to this database over a Unix socket.",
        c"A mesh requires it. The value is not logged.",
        &LOOPBACK_DSN,
        GucContext::Suset,
    );
    GucRegistry::define_int_guc(
        c"coldfront.peer_alive_window_ms",
        c"Sets how long writers in a mesh wait for a peer that does not respond.",
        c"It also limits the wait for a peer in the mesh functions.",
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
            c"If this is off, a statement is rejected unless it provably affects only one tier. That is checked for \
          each execution, with its own parameters.",
            &ALLOW_MIXED_WRITES,
            GucContext::Userset,
            GucFlags::default(),
            None,
            Some(invalidate_plans),
            None,
        );
        GucRegistry::define_bool_guc_with_hooks(
            c"coldfront.whole_queries",
            c"Lets the engine run whole queries, including their joins.",
            c"If this is off, only scans of single tables are pushed down.",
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
        c"Several loads can then run at once on the write path \"lake\". Such a statement does not see the rows \
          of the writers that it then waits for.",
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
