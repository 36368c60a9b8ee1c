//! Settings of the server and of other extensions.

use std::{cell::Cell, ffi::CStr, thread::LocalKey, time::Duration};

use pgrx::pg_sys;

/// Whether pg_upgrade has started this server.
pub fn is_binary_upgrade() -> bool {
    // SAFETY: the postmaster sets the flag from its arguments before it loads libraries, and never changes it.
    unsafe { pg_sys::IsBinaryUpgrade }
}

/// Returns the value of a setting, if it exists.
pub fn setting(name: &CStr) -> Option<String> {
    // SAFETY: the name is a C string, and the result is a C string or null.
    unsafe {
        pg_sys::GetConfigOption(name.as_ptr(), true, false)
            .as_ref()
            .map(|value| CStr::from_ptr(value).to_string_lossy().into_owned())
    }
}

pub fn socket_directories() -> String {
    setting(c"unix_socket_directories").unwrap_or_default()
}

/// Whether a setting exists and has this value.
fn is_set_to(name: &CStr, value: &CStr) -> bool {
    setting(name).is_some_and(|found| found.as_bytes() == value.to_bytes())
}

/// Whether the search path is empty, as it is in the sessions of pg_dump and in those that run its output.
pub fn has_dump_settings() -> bool {
    // SAFETY: the server keeps the setting in a C string, which only the backend's single thread changes.
    unsafe { *pg_sys::namespace_search_path == 0 }
}

/// Whether the session is that of pg_dump, which restricts the kinds of relation from PostgreSQL 16.4 on.
pub fn is_dump_session() -> bool {
    has_dump_settings()
        && (is_set_to(c"restrict_nonsystem_relation_kind", c"view, foreign-table") || is_named_pg_dump())
}

pub fn is_named_pg_restore() -> bool {
    is_set_to(c"application_name", c"pg_restore")
}

pub fn is_named_pg_amcheck() -> bool {
    is_set_to(c"application_name", c"pg_amcheck")
}

pub fn is_named_pg_dump() -> bool {
    is_set_to(c"application_name", c"pg_dump")
}

/// Lifts the restriction that keeps pg_dump from reading views and foreign tables, until [`end_settings`].
pub fn allow_all_relation_kinds() -> i32 {
    let name = c"restrict_nonsystem_relation_kind";
    // Versions before PostgreSQL 16.4 lack the setting.
    let exists = setting(name).is_some();
    begin_settings(exists.then_some((name, c"")))
}

/// Runs `f` without that restriction.
pub fn with_all_relation_kinds<T>(f: impl FnOnce() -> T) -> T {
    let level = allow_all_relation_kinds();
    let result = f();
    end_settings(level);
    result
}

/// Runs `f` with another value of a setting, even one that only a superuser may change.
pub fn with_setting<T>(name: &CStr, value: &CStr, f: impl FnOnce() -> T) -> T {
    with_settings([(name, value)], f)
}

pub fn with_settings<'a, T>(values: impl IntoIterator<Item = (&'a CStr, &'a CStr)>, f: impl FnOnce() -> T) -> T {
    let level = begin_settings(values);
    let result = f();
    end_settings(level);
    result
}

/// Runs `f` with a search path on which the user cannot supply operators or functions. Literals are parsed as in the
/// extension's SQL functions, which may have built the statement (`sql/finalize/pinned_settings.sql`).
pub fn with_safe_search_path<T>(f: impl FnOnce() -> T) -> T {
    let path = (c"search_path", c"pg_catalog, pg_temp");
    with_settings([path, (c"standard_conforming_strings", c"on"), (c"array_nulls", c"on")], f)
}

/// Keeps the statements of the extension out of the session's debugging output and out of the log, until the innermost nesting
/// level of settings ends. Any role can ask for that output, and the statements contain credentials and the values of rows.
pub fn hide_debugging_output() {
    debugging_settings().for_each(|(name, quiet)| set_in_present_level(name, quiet));
}

/// A test that needs no lookup of whether [`hide_debugging_output`] has work.
pub fn has_debugging_output() -> bool {
    debugging_settings().next().is_some()
}

/// Returns the settings that cause debugging output now, each with the value that ends it.
fn debugging_settings() -> impl Iterator<Item = (&'static CStr, &'static CStr)> {
    // SAFETY: only the backend's single thread accesses these variables.
    let settings = unsafe {
        [
            (pg_sys::Debug_print_parse, c"debug_print_parse", c"off"),
            (pg_sys::Debug_print_rewritten, c"debug_print_rewritten", c"off"),
            (pg_sys::Debug_print_plan, c"debug_print_plan", c"off"),
            // Modules such as auto_explain log nested statements, and each message has the running statement as its context.
            (pg_sys::client_min_messages < pg_sys::NOTICE as i32, c"client_min_messages", c"notice"),
        ]
    };
    settings.into_iter().filter_map(|(is_on, name, quiet)| is_on.then_some((name, quiet)))
}

/// Changes settings until [`end_settings`] gets the result, or the transaction aborts.
pub fn begin_settings<'a>(values: impl IntoIterator<Item = (&'a CStr, &'a CStr)>) -> i32 {
    // SAFETY: the function only increments a counter. The end of the transaction closes a level that is still open.
    let level = unsafe { pg_sys::NewGUCNestLevel() };
    values.into_iter().for_each(|(name, value)| set_in_present_level(name, value));
    level
}

/// Changes a setting until the innermost nesting level of settings ends.
pub fn set_in_present_level(name: &CStr, value: &CStr) {
    set_in_transaction(name, value, pg_sys::GucAction::GUC_ACTION_SAVE);
}

/// Works like `SET LOCAL`.
pub fn set_local(name: &CStr, value: &CStr) {
    set_in_transaction(name, value, pg_sys::GucAction::GUC_ACTION_LOCAL);
}

fn set_in_transaction(name: &CStr, value: &CStr, action: pg_sys::GucAction::Type) {
    use pg_sys::{GucContext::PGC_SUSET, GucSource::PGC_S_SESSION};
    // SAFETY: both strings are copied.
    unsafe {
        pg_sys::set_config_option(name.as_ptr(), value.as_ptr(), PGC_SUSET, PGC_S_SESSION, action, true, 0, false)
    };
}

/// Restores the values that settings had before a nesting level.
pub fn end_settings(level: i32) {
    // SAFETY: this transaction has opened the level.
    unsafe { pg_sys::AtEOXact_GUC(true, level) };
}

/// Sets a value for the rest of the process, which neither the database's defaults nor a reload change.
pub fn override_setting(name: &CStr, value: &CStr) {
    set(name, value, pg_sys::GucContext::PGC_SIGHUP, pg_sys::GucSource::PGC_S_OVERRIDE);
}

fn set(name: &CStr, value: &CStr, context: pg_sys::GucContext::Type, source: pg_sys::GucSource::Type) {
    // SAFETY: the server copies both C strings, and checks that the context may change the setting.
    unsafe { pg_sys::SetConfigOption(name.as_ptr(), value.as_ptr(), context, source) };
}

/// Returns `lock_timeout`, or `None` if it is disabled.
pub fn lock_timeout() -> Option<Duration> {
    // SAFETY: only the backend's single thread accesses this variable.
    let limit_ms = unsafe { pg_sys::LockTimeout };
    (limit_ms > 0).then(|| Duration::from_millis(limit_ms.unsigned_abs().into()))
}

/// Runs `f` with this `lock_timeout`.
pub fn with_lock_timeout<T>(limit: Duration, f: impl FnOnce() -> T) -> T {
    // SAFETY: the variable is static, and accepts any positive value.
    unsafe { with_value(&raw mut pg_sys::LockTimeout, limit.as_millis() as i32, f) }
}

/// Runs `f` with another value in a variable, such as that of a setting. The old value is also restored after an error.
///
/// # Safety
/// `variable` outlives the call, and `value` is valid for it.
pub unsafe fn with_value<V: Copy, T>(variable: *mut V, value: V, f: impl FnOnce() -> T) -> T {
    struct Restore<V: Copy>(*mut V, V);
    impl<V: Copy> Drop for Restore<V> {
        fn drop(&mut self) {
            // SAFETY: only the backend's single thread accesses the variable.
            unsafe { *self.0 = self.1 };
        }
    }
    // SAFETY: only the backend's single thread accesses the variable.
    let _restore = Restore(variable, unsafe { variable.replace(value) });
    f()
}

/// Like [`with_value`], for a thread-local variable.
pub fn with_local<V: Copy, T>(variable: &'static LocalKey<Cell<V>>, value: V, f: impl FnOnce() -> T) -> T {
    struct Restore<V: Copy + 'static>(&'static LocalKey<Cell<V>>, V);
    impl<V: Copy> Drop for Restore<V> {
        fn drop(&mut self) {
            self.0.set(self.1);
        }
    }
    let _restore = Restore(variable, variable.replace(value));
    f()
}

/// Creates a placeholder for a setting that another extension may define later, so that SHOW and SET work. An existing
/// value is kept.
pub fn offer_placeholder(name: &CStr, value: &CStr) {
    if setting(name).is_none() {
        set(name, value, pg_sys::GucContext::PGC_USERSET, pg_sys::GucSource::PGC_S_DEFAULT);
    }
}

/// Returns another extension's setting if it exists and is an integer.
pub fn number_of_other(name: &CStr) -> Option<i32> {
    setting(name)?.trim().parse().ok()
}

/// Returns the setting `check_function_bodies`, which the output of pg_dump turns off.
pub fn checks_function_bodies() -> bool {
    // SAFETY: only the process's single thread accesses this variable.
    unsafe { pg_sys::check_function_bodies }
}

pub fn allows_prepared_transactions() -> bool {
    number_of_other(c"max_prepared_transactions") != Some(0)
}
