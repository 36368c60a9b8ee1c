//! Check hooks, which reject a value when it is set instead of when a program next starts. They examine only the value,
//! and never quote it in an error because it may contain a password.

use std::ffi::{CStr, CString, c_char, c_int, c_void};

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

fn accept_if_ok(name: &str, outcome: Result<(), impl ToString>) -> bool {
    outcome.map_or_else(|error| refuse(&format!("{name} {}", error.to_string())), |()| true)
}

/// # Safety
/// `value` points to a null pointer or to a pointer to a C string.
unsafe fn text<'a>(value: *mut *mut c_char) -> Option<std::borrow::Cow<'a, str>> {
    // SAFETY: `value` is valid, and `*value` is a C string unless it is null.
    let text = unsafe { (!(*value).is_null()).then(|| CStr::from_ptr(*value).to_string_lossy()) };
    text.filter(|text| !text.is_empty())
}

#[pg_guard]
pub unsafe extern "C-unwind" fn catalog_url(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes a valid pointer to the proposed string, which may be null.
    unsafe { text(value) }.is_none_or(|url| base_url("coldfront.catalog_url", url.trim()))
}

#[pg_guard]
pub unsafe extern "C-unwind" fn lakekeeper_endpoint(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes a valid pointer to the proposed string, which may be null.
    unsafe { text(value) }.is_none_or(|url| base_url("coldfront.lakekeeper_endpoint", url.trim()))
}

fn base_url(name: &str, url: &str) -> bool {
    if url.trim_end_matches('/').ends_with("/v1") {
        return refuse(&format!("{name} must not end with /v1, which is appended automatically"));
    }
    accept_if_ok(name, address::http_url(url))
}

#[pg_guard]
pub unsafe extern "C-unwind" fn min_watermark(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes a valid pointer to the proposed string, which may be null.
    let Some(text) = (unsafe { text(value) }) else { return true };
    accept_if_ok("coldfront.min_watermark", Watermark::parse_list(&text).map(drop))
}

#[pg_guard]
pub unsafe extern "C-unwind" fn engine_metrics_listen(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes a valid pointer to the proposed string, which may be null.
    let Some(text) = (unsafe { text(value) }) else { return true };
    let parsed = text.parse::<std::net::SocketAddr>().map_err(|_| address::AddressError::NotListen);
    accept_if_ok("coldfront.engine_metrics_listen", parsed.map(drop))
}

#[pg_guard]
pub unsafe extern "C-unwind" fn supervise(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes a valid pointer to the proposed string, which may be null.
    let Some(text) = (unsafe { text(value) }) else { return true };
    let is_known = |word: &str| word.is_empty() || PROGRAMS.contains(&word);
    match text.split(',').map(str::trim).all(is_known) {
        true => true,
        false => refuse(
            "coldfront.supervise must be a list of engine, archiver, compactor and endpoint, separated by commas",
        ),
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn local_pg_dsn(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes a valid pointer to the proposed string, which may be null.
    let Some(text) = (unsafe { text(value) }) else { return true };
    match conninfo::as_url(&text) {
        Some(_) => true,
        None => {
            refuse("coldfront.local_pg_dsn must be a connection string: postgres://host/database, or host=… dbname=…")
        }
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
