//! Every setting of the extension: a private static, its documentation, and an accessor.
//!
//! Settings that redirect I/O are superuser-only. Credentials never live in a setting.

mod checks;

use std::{
    cell::Cell,
    ffi::{CStr, CString},
    time::Duration,
};

use coldfront_bakery::Node;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum, pg_sys};

use crate::pg::config;

static WAREHOUSE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static LAKEKEEPER_ENDPOINT: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_SOCKET: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c"coldfront/engine.sock"));
static ENGINE_AUTOSTART: GucSetting<bool> = GucSetting::<bool>::new(true);
static ENGINE_PATH: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_EXTENSION_DIR: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_METRICS_LISTEN: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ENGINE_MEMORY_LIMIT_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_THREADS: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_SPILL_LIMIT_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static HEAD_REFRESH_MS: GucSetting<i32> = GucSetting::<i32>::new(0);
static ENGINE_WAIT_MS: GucSetting<i32> = GucSetting::<i32>::new(5_000);
static DRAIN_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static DRAIN_ROWS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static DRAIN_MB: GucSetting<i32> = GucSetting::<i32>::new(16);
static COMMIT_WAIT: GucSetting<CommitWait> = GucSetting::<CommitWait>::new(CommitWait::Local);
static MIN_WATERMARK: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static WATERMARK_TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
static SUPERVISE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c"engine"));
static CONFIG_FILE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static LOCAL_PG_DSN: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ALLOW_MIXED_WRITES: GucSetting<bool> = GucSetting::<bool>::new(true);
static WHOLE_QUERIES: GucSetting<bool> = GucSetting::<bool>::new(true);
static UNCHECKED_KEYS: GucSetting<bool> = GucSetting::<bool>::new(false);

static COLD_WRITE_BATCH_SIZE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ICEBERG_ASYNC_PARQUET: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static ICEBERG_BAKERY_PATCH: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);

static NODE: GucSetting<i32> = GucSetting::<i32>::new(0);
static LOOPBACK_DSN: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static PEER_ALIVE_WINDOW_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);

/// What a COMMIT of rows on the write path `wal` waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
enum CommitWait {
    /// PostgreSQL, as `synchronous_commit` says.
    #[name = c"local"]
    Local,
    /// The drain that brings them to the lake, too.
    #[name = c"lake"]
    Lake,
}

/// A plan made under one value of a setting may not be run under another.
unsafe extern "C-unwind" fn forget_plans(_new: bool, _extra: *mut std::ffi::c_void) {
    // SAFETY: marks saved plans, and cannot fail.
    unsafe { pg_sys::ResetPlanCache() };
}

thread_local! {
    static IS_MIN_WATERMARK_PENDING: Cell<bool> = const { Cell::new(false) };
}

/// Runs whenever `coldfront.min_watermark` is assigned, which includes a rollback.
unsafe extern "C-unwind" fn assign_min_watermark(value: *const std::ffi::c_char, _extra: *mut std::ffi::c_void) {
    // SAFETY: the server passes null or a C string.
    IS_MIN_WATERMARK_PENDING.set(!value.is_null() && unsafe { *value } != 0);
}

/// Whether `coldfront.min_watermark` has a value that the session has not waited for yet.
pub fn is_min_watermark_pending() -> bool {
    IS_MIN_WATERMARK_PENDING.get()
}

/// Records that the server has reached the current value of `coldfront.min_watermark`.
pub fn mark_min_watermark_reached() {
    IS_MIN_WATERMARK_PENDING.set(false);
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

/// Whether the supervisor starts the engine.
pub fn engine_autostart() -> bool {
    ENGINE_AUTOSTART.get()
}

/// How often relations on the write path `wal` are drained; `None` = never.
pub fn drain_every() -> Option<Duration> {
    positive(DRAIN_MS.get()).map(|ms| Duration::from_millis(ms.unsigned_abs().into()))
}

/// A relation with so many undrained rows is drained at once; `None` = its size does not matter.
pub fn drain_rows() -> Option<u64> {
    positive(DRAIN_ROWS.get()).map(|rows| rows.unsigned_abs().into())
}

/// The same for their size.
pub fn drain_bytes() -> Option<u64> {
    positive(DRAIN_MB.get()).map(|mb| u64::from(mb.unsigned_abs()) << 20)
}

/// Whether COMMIT waits until the lake has what it wrote.
pub fn commit_waits_for_lake() -> bool {
    COMMIT_WAIT.get() == CommitWait::Lake
}

/// Token of the state that a session wants to see at least; empty = any.
pub fn min_watermark() -> String {
    text(&MIN_WATERMARK)
}

/// How long a statement waits for that state.
pub fn watermark_timeout() -> Duration {
    Duration::from_millis(WATERMARK_TIMEOUT_MS.get().unsigned_abs().into())
}

/// Programs that the supervisor runs, separated by commas.
pub fn supervise() -> String {
    text(&SUPERVISE)
}

/// Configuration file of archiver and compactor; empty = none.
pub fn config_file() -> String {
    text(&CONFIG_FILE)
}

/// Connection string that archiver and compactor use; may hold a password. Empty = theirs.
pub fn local_pg_dsn() -> String {
    text(&LOCAL_PG_DSN)
}

/// Path of the engine's executable; empty = beside the server's own.
pub fn engine_path() -> String {
    text(&ENGINE_PATH)
}

/// Directory with DuckDB's extensions; empty = `coldfront/duckdb` in the share directory.
pub fn engine_extension_dir() -> String {
    text(&ENGINE_EXTENSION_DIR)
}

/// Loopback address for the engine's `/metrics` and `/healthz`; empty = none.
pub fn engine_metrics_listen() -> String {
    text(&ENGINE_METRICS_LISTEN)
}

/// Whether the engine may answer queries of several tables, and what is computed of them.
pub fn whole_queries() -> bool {
    WHOLE_QUERIES.get()
}

/// Whether one UPDATE or DELETE may change rows of both tiers.
pub fn allow_mixed_writes() -> bool {
    ALLOW_MIXED_WRITES.get()
}

/// Engine memory limit in MiB; `None` = the engine's default.
pub fn engine_memory_limit_mb() -> Option<i32> {
    positive(ENGINE_MEMORY_LIMIT_MB.get())
}

/// Engine threads; `None` = one for each core.
pub fn engine_threads() -> Option<i32> {
    positive(ENGINE_THREADS.get())
}

/// Cap of the engine's spill directory in MiB; `None` = the engine's default.
pub fn engine_spill_limit_mb() -> Option<i32> {
    positive(ENGINE_SPILL_LIMIT_MB.get())
}

/// How old the state of a table may be that reads see, in milliseconds; `None` = the catalog is asked each time.
pub fn head_refresh_ms() -> Option<i32> {
    positive(HEAD_REFRESH_MS.get())
}

/// How long a statement waits for an engine that is restarting, in milliseconds.
pub fn engine_wait_ms() -> i32 {
    ENGINE_WAIT_MS.get()
}

/// Number of this server among those that share its cold tables; `snowflake.node` counts where it is set alone.
pub fn node() -> Option<Node> {
    Node::new(NODE.get()).or_else(|| Node::new(config::number_of_other(c"snowflake.node")?))
}

/// Connection string that leads to this database itself.
pub fn loopback_dsn() -> String {
    text(&LOOPBACK_DSN)
}

/// How long another server may give no sign of life before the others go on without it.
pub fn peer_alive_window() -> Duration {
    Duration::from_millis(PEER_ALIVE_WINDOW_MS.get().unsigned_abs().into())
}

fn text(setting: &'static GucSetting<Option<CString>>) -> String {
    setting.get().map(|value| value.to_string_lossy().into_owned()).unwrap_or_default()
}

fn positive(value: i32) -> Option<i32> {
    (value > 0).then_some(value)
}

/// Defines every setting. Runs once, at load.
pub fn init() {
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
    string(c"coldfront.warehouse", c"Warehouse in the Iceberg catalog.", &WAREHOUSE, GucContext::Suset);
    checked(
        c"coldfront.lakekeeper_endpoint",
        c"Base URI of the Iceberg REST catalog, without /v1.",
        &LAKEKEEPER_ENDPOINT,
        GucContext::Suset,
        Some(checks::lakekeeper_endpoint),
    );
    string(
        c"coldfront.engine_socket",
        c"Unix socket of the engine; a relative path starts at the data directory.",
        &ENGINE_SOCKET,
        GucContext::Postmaster,
    );
    string(
        c"coldfront.engine_path",
        c"Executable of the engine; empty means beside the server's own.",
        &ENGINE_PATH,
        GucContext::Postmaster,
    );
    string(
        c"coldfront.engine_extension_dir",
        c"Directory with the engine's DuckDB extensions.",
        &ENGINE_EXTENSION_DIR,
        GucContext::Postmaster,
    );
    checked(
        c"coldfront.engine_metrics_listen",
        c"Loopback address for the engine's /metrics and /healthz.",
        &ENGINE_METRICS_LISTEN,
        GucContext::Sighup,
        Some(checks::engine_metrics_listen),
    );
    GucRegistry::define_bool_guc(
        c"coldfront.engine_autostart",
        c"Start the engine with the server and restart it when it ends.",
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
        c"coldfront.engine_memory_limit_mb",
        c"Memory limit of the engine.",
        &ENGINE_MEMORY_LIMIT_MB,
        i32::MAX,
        GucFlags::UNIT_MB,
        Some(checks::engine_memory_limit_mb),
    );
    number(
        c"coldfront.engine_threads",
        c"Threads of the engine.",
        &ENGINE_THREADS,
        checks::THREADS_MAX,
        GucFlags::default(),
        None,
    );
    number(
        c"coldfront.engine_spill_limit_mb",
        c"Cap of the engine's spill directory.",
        &ENGINE_SPILL_LIMIT_MB,
        i32::MAX,
        GucFlags::UNIT_MB,
        None,
    );
    GucRegistry::define_int_guc(
        c"coldfront.head_refresh_ms",
        c"How old the state of a table may be that reads see, where other programs commit to it.",
        c"0 asks the catalog each time.",
        &HEAD_REFRESH_MS,
        0,
        600_000,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"coldfront.engine_wait_ms",
        c"How long a statement waits for an engine that is restarting.",
        c"",
        &ENGINE_WAIT_MS,
        0,
        600_000,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"coldfront.drain_ms",
        c"How often rows of relations on the write path wal are brought to the lake.",
        c"0 means never.",
        &DRAIN_MS,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MS,
    );
    for (name, short, setting, flags) in [
        (
            c"coldfront.drain_rows",
            c"Undrained rows of a relation that are brought to the lake at once.",
            &DRAIN_ROWS,
            GucFlags::default(),
        ),
        (c"coldfront.drain_mb", c"The same, by their size.", &DRAIN_MB, GucFlags::UNIT_MB),
    ] {
        let long = c"0 means that only their age counts.";
        GucRegistry::define_int_guc(name, short, long, setting, 0, i32::MAX, GucContext::Sighup, flags);
    }
    GucRegistry::define_enum_guc(
        c"coldfront.commit_wait",
        c"What COMMIT of rows on the write path wal waits for: local, or the lake.",
        c"",
        &COMMIT_WAIT,
        GucContext::Userset,
        GucFlags::default(),
    );
    // SAFETY: the hooks may be called at any time.
    unsafe {
        GucRegistry::define_string_guc_with_hooks(
            c"coldfront.min_watermark",
            c"Reads see at least what this token stands for.",
            c"coldfront.last_watermark() gives one.",
            &MIN_WATERMARK,
            GucContext::Userset,
            GucFlags::default(),
            Some(checks::min_watermark),
            Some(assign_min_watermark),
            None,
        );
    }
    GucRegistry::define_int_guc(
        c"coldfront.watermark_timeout_ms",
        c"How long a statement waits for the state that coldfront.min_watermark names.",
        c"",
        &WATERMARK_TIMEOUT_MS,
        0,
        i32::MAX,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    checked(
        c"coldfront.supervise",
        c"Programs to run with the server: engine, archiver, compactor, separated by commas.",
        &SUPERVISE,
        GucContext::Sighup,
        Some(checks::supervise),
    );
    string(
        c"coldfront.config_file",
        c"Configuration file of the supervised archiver and compactor.",
        &CONFIG_FILE,
        GucContext::Sighup,
    );
    checked(
        c"coldfront.local_pg_dsn",
        c"Connection string of the supervised archiver and compactor.",
        &LOCAL_PG_DSN,
        GucContext::Sighup,
        Some(checks::local_pg_dsn),
    );
    GucRegistry::define_int_guc(
        c"coldfront.node",
        c"Number of this server among those that share its cold tables.",
        c"0 means that it shares them with nobody.",
        &NODE,
        0,
        i32::from(Node::MAX),
        GucContext::Suset,
        GucFlags::default(),
    );
    string(
        c"coldfront.loopback_dsn",
        c"Connection string of a superuser that leads to this database itself, through a Unix socket.",
        &LOOPBACK_DSN,
        GucContext::Suset,
    );
    GucRegistry::define_int_guc(
        c"coldfront.peer_alive_window_ms",
        c"How long another server may give no sign of life before writers go on without it.",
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
            c"Let one UPDATE or DELETE change hot and cold rows of a tiered table.",
            c"Off: a statement that is not known to concern one tier only is refused.",
            &ALLOW_MIXED_WRITES,
            GucContext::Userset,
            GucFlags::default(),
            None,
            Some(forget_plans),
            None,
        );
        GucRegistry::define_bool_guc_with_hooks(
            c"coldfront.whole_queries",
            c"Let the engine answer whole queries over cold tables.",
            c"Off: PostgreSQL joins and computes what the engine reads of each table.",
            &WHOLE_QUERIES,
            GucContext::Userset,
            GucFlags::default(),
            None,
            Some(forget_plans),
            None,
        );
    }
    GucRegistry::define_bool_guc(
        c"coldfront.unchecked_keys",
        c"Let CREATE TABLE … USING iceberg name primary and unique keys.",
        c"Nothing checks that their values are unique.",
        &UNCHECKED_KEYS,
        GucContext::Userset,
        GucFlags::default(),
    );
    for (name, setting) in [
        (c"coldfront.cold_write_batch_size", &COLD_WRITE_BATCH_SIZE),
        (c"coldfront.iceberg_async_parquet", &ICEBERG_ASYNC_PARQUET),
        (c"coldfront.iceberg_bakery_patch", &ICEBERG_BAKERY_PATCH),
    ] {
        let short = c"Accepted for compatibility, without effect.";
        GucRegistry::define_string_guc(name, short, c"", setting, GucContext::Userset, GucFlags::NO_SHOW_ALL);
    }
    // Heap and cold writes may always mix. It is not defined: pg_duckdb does that, and two may not.
    config::offer_placeholder(c"duckdb.unsafe_allow_mixed_transactions", c"off");
    // SAFETY: the prefix is a C string literal, and every coldfront setting is defined above.
    unsafe { pg_sys::MarkGUCPrefixReserved(c"coldfront".as_ptr()) };
}

/// Whether the settings want the engine to be started.
pub fn starts_engine() -> bool {
    engine_autostart() && supervises("engine")
}

pub fn supervises(name: &str) -> bool {
    supervise().split(',').any(|word| word.trim() == name)
}
