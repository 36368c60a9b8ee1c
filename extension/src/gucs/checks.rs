//! Check hooks, which reject a value when it is set instead of when a program next starts. They examine only the value,
//! and never quote it in an error because it may contain a password.

use std::{
    ffi::{CStr, CString, c_char, c_int, c_void},
    fmt::Display,
};

use coldfront_core::{
    address,
    config::{ENGINE_MEMORY_LIMIT_MIN_MB, ENGINE_THREADS_MAX},
    conninfo,
    watermark::Watermark,
};
use pgrx::{pg_guard, pg_sys};

/// The programs that `coldfront.supervise` accepts.
pub const PROGRAMS: [&str; 4] = ["engine", "archiver", "compactor", "endpoint"];

/// Sets the error message and returns `false`, with which a check hook rejects a value.
fn refuse(message: &str) -> bool {
    let text = CString::new(message).expect("messages have no NUL");
    // SAFETY: the server reads the string right after the hook returns, and its memory context frees it, as with
    // `GUC_check_errmsg`.
    unsafe { pg_sys::GUC_check_errmsg_string = pg_sys::pstrdup(text.as_ptr()) };
    false
}

/// A setting whose value is a string with a syntax. The empty string is always accepted.
pub trait Syntax {
    const NAME: &str;

    /// An error is the rest of a message that begins with the name.
    fn check(text: &str) -> Result<(), impl Display>;
}

/// The check hook of such a setting.
///
/// # Safety
/// Only the server calls this function.
pub unsafe extern "C-unwind" fn hook<S: Syntax>(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    let accepts = |text: &str| {
        text.is_empty() || S::check(text).map_or_else(|error| refuse(&format!("{} {error}", S::NAME)), |()| true)
    };
    // SAFETY: the server passes a valid pointer to the proposed string, which may be null. The guard stands in for
    // `pg_guard`, which does not accept generic functions.
    unsafe { pgrx::pgrx_extern_c_guard(|| (*value).is_null() || accepts(&CStr::from_ptr(*value).to_string_lossy())) }
}

fn base_url(url: &str) -> Result<(), String> {
    if url.trim_end_matches('/').ends_with("/v1") {
        return Err("must not end with /v1, which is appended automatically".into());
    }
    address::http_url(url).map_err(|error| error.to_string())
}

pub struct CatalogUrl;

impl Syntax for CatalogUrl {
    const NAME: &str = "coldfront.catalog_url";

    fn check(text: &str) -> Result<(), impl Display> {
        base_url(text.trim())
    }
}

pub struct LakekeeperEndpoint;

impl Syntax for LakekeeperEndpoint {
    const NAME: &str = "coldfront.lakekeeper_endpoint";

    fn check(text: &str) -> Result<(), impl Display> {
        base_url(text.trim())
    }
}

pub struct MinWatermark;

impl Syntax for MinWatermark {
    const NAME: &str = "coldfront.min_watermark";

    fn check(text: &str) -> Result<(), impl Display> {
        Watermark::parse_list(text).map(drop)
    }
}

pub struct EngineMetricsListen;

impl Syntax for EngineMetricsListen {
    const NAME: &str = "coldfront.engine_metrics_listen";

    fn check(text: &str) -> Result<(), impl Display> {
        text.parse::<std::net::SocketAddr>().map(drop).map_err(|_| address::AddressError::NotListen)
    }
}

pub struct Supervise;

impl Syntax for Supervise {
    const NAME: &str = "coldfront.supervise";

    fn check(text: &str) -> Result<(), impl Display> {
        match text.split(',').map(str::trim).all(|word| word.is_empty() || PROGRAMS.contains(&word)) {
            true => Ok(()),
            false => Err("must be a list of engine, archiver, compactor and endpoint, separated by commas"),
        }
    }
}

pub struct LocalPgDsn;

impl Syntax for LocalPgDsn {
    const NAME: &str = "coldfront.local_pg_dsn";

    fn check(text: &str) -> Result<(), impl Display> {
        conninfo::as_url(text)
            .map(drop)
            .ok_or("must be a connection string: postgres://host/database, or host=… dbname=…")
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn role_memory_limit_mb(
    value: *mut c_int,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes a valid pointer to the proposed integer.
    memory_limit("coldfront.role_memory_limit_mb", unsafe { *value })
}

pub fn memory_limit(name: &str, limit_mb: c_int) -> bool {
    limit_mb == 0
        || u64::from(limit_mb.unsigned_abs()) >= ENGINE_MEMORY_LIMIT_MIN_MB
        || refuse(&format!("{name} must be at least {ENGINE_MEMORY_LIMIT_MIN_MB} MB, or 0 for the default"))
}

/// Largest value of `coldfront.engine_threads`.
pub const THREADS_MAX: i32 = ENGINE_THREADS_MAX as i32;
