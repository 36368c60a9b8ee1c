//! Check hooks: values that a program would refuse at its next start are refused where they are set. They look at the value
//! alone and never put it into an error, because it may hold a password.

use std::ffi::{CStr, CString, c_char, c_int, c_void};

use coldfront_core::{
    address,
    config::{ENGINE_MEMORY_LIMIT_MIN_MB, ENGINE_THREADS_MAX},
    conninfo,
    watermark::Watermark,
};
use pgrx::{pg_guard, pg_sys};

/// Names that `coldfront.supervise` knows.
pub const PROGRAMS: [&str; 3] = ["engine", "archiver", "compactor"];

/// Refuses a value; `false` is what a check hook returns then.
fn refuse(message: &str) -> bool {
    let text = CString::new(message).expect("messages have no NUL");
    // SAFETY: the server reads the text right after the hook and lets its memory context free it, as GUC_check_errmsg does.
    unsafe { pg_sys::GUC_check_errmsg_string = pg_sys::pstrdup(text.as_ptr()) };
    false
}

fn judge(name: &str, outcome: Result<(), impl ToString>) -> bool {
    outcome.map_or_else(|error| refuse(&format!("{name} {}", error.to_string())), |()| true)
}

/// # Safety
/// The server passes a valid pointer to NULL or a NUL-terminated text.
unsafe fn text<'a>(value: *mut *mut c_char) -> Option<std::borrow::Cow<'a, str>> {
    // SAFETY: the caller's promise.
    let text = unsafe { (!(*value).is_null()).then(|| CStr::from_ptr(*value).to_string_lossy()) };
    text.filter(|text| !text.is_empty())
}

#[pg_guard]
pub unsafe extern "C-unwind" fn lakekeeper_endpoint(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: called by the server.
    let Some(text) = (unsafe { text(value) }) else { return true };
    let url = text.trim();
    if url.trim_end_matches('/').ends_with("/v1") {
        return refuse("coldfront.lakekeeper_endpoint must not end with /v1, which is added to it");
    }
    judge("coldfront.lakekeeper_endpoint", address::http_url(url))
}

#[pg_guard]
pub unsafe extern "C-unwind" fn min_watermark(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: called by the server.
    let Some(text) = (unsafe { text(value) }) else { return true };
    judge("coldfront.min_watermark", text.parse::<Watermark>().map(drop))
}

#[pg_guard]
pub unsafe extern "C-unwind" fn engine_metrics_listen(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: called by the server.
    let Some(text) = (unsafe { text(value) }) else { return true };
    judge("coldfront.engine_metrics_listen", address::loopback(&text).map(drop))
}

#[pg_guard]
pub unsafe extern "C-unwind" fn supervise(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: called by the server.
    let Some(text) = (unsafe { text(value) }) else { return true };
    let is_known = |word: &str| word.is_empty() || PROGRAMS.contains(&word);
    match text.split(',').map(str::trim).all(is_known) {
        true => true,
        false => refuse("coldfront.supervise must be a list of engine, archiver and compactor, separated by commas"),
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn local_pg_dsn(
    value: *mut *mut c_char,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: called by the server.
    let Some(text) = (unsafe { text(value) }) else { return true };
    match conninfo::as_url(&text) {
        Some(_) => true,
        None => {
            refuse("coldfront.local_pg_dsn must be a connection string: postgres://host/database, or host=… dbname=…")
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn engine_memory_limit_mb(
    value: *mut c_int,
    _extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: called by the server.
    let limit = unsafe { *value };
    match limit == 0 || limit.unsigned_abs() as u64 >= ENGINE_MEMORY_LIMIT_MIN_MB {
        true => true,
        false => refuse(&format!(
            "coldfront.engine_memory_limit_mb must be at least {ENGINE_MEMORY_LIMIT_MIN_MB} MB, or 0 for the default"
        )),
    }
}

/// Largest value of `coldfront.engine_threads`.
pub const THREADS_MAX: i32 = ENGINE_THREADS_MAX as i32;
