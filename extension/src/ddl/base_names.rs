//! Makes the constraint violations of a base table name its view, in the message and in the error fields.

use std::ffi::{c_char, c_int, c_void};

use pgrx::{PgMemoryContexts, PgSqlErrorCode, pg_guard, pg_sys};

use crate::{
    catalog::table::{Table, has_view_sources},
    pg::{catalog, config, node},
};

/// Functions from `utils/elog.h`, declared without pgrx's guards because they run inside PostgreSQL's error reporting.
mod raw {
    use std::ffi::{c_char, c_int};

    unsafe extern "C-unwind" {
        pub fn errmsg_internal(format: *const c_char, ...) -> c_int;
        pub fn err_generic_string(field: c_int, value: *const c_char) -> c_int;
        pub fn geterrcode() -> c_int;
        pub fn CopyErrorData() -> *mut pgrx::pg_sys::ErrorData;
    }
}

/// Runs `f`, which may leave by a long jump.
pub fn reporting_views<T>(f: impl FnOnce() -> T + Copy) -> T {
    // SAFETY: the callback is popped before it goes out of scope, or by whoever catches an error.
    unsafe {
        let previous = pg_sys::error_context_stack;
        let mut callback = pg_sys::ErrorContextCallback { previous, callback: Some(reword), arg: std::ptr::null_mut() };
        pg_sys::error_context_stack = &raw mut callback;
        let result = f();
        pg_sys::error_context_stack = previous;
        result
    }
}

unsafe extern "C-unwind" fn reword(_: *mut c_void) {
    use PgSqlErrorCode::{ERRCODE_CHECK_VIOLATION, ERRCODE_NOT_NULL_VIOLATION};
    // SAFETY: PostgreSQL calls this while an error is being reported, and the reporting functions copy the strings.
    unsafe {
        let mut texts = [std::ptr::null::<c_char>(); 3];
        if [ERRCODE_CHECK_VIOLATION as c_int, ERRCODE_NOT_NULL_VIOLATION as c_int].contains(&raw::geterrcode())
            && in_terms_of_view(&raw mut texts)
        {
            let [message, schema, table] = texts;
            raw::errmsg_internal(c"%s".as_ptr(), message);
            if !schema.is_null() {
                raw::err_generic_string(pg_sys::PG_DIAG_SCHEMA_NAME.into(), schema);
                raw::err_generic_string(pg_sys::PG_DIAG_TABLE_NAME.into(), table);
            }
        }
    }
}

/// Stores the new message, schema and table if the current error is about a base table. Reading the catalogs is safe,
/// because the executor checks constraints in a valid transaction and without buffer locks.
#[pg_guard]
unsafe extern "C-unwind" fn in_terms_of_view(texts: *mut [*const c_char; 3]) -> bool {
    // SAFETY: `CopyErrorData` is called outside ErrorContext, as it requires, and its strings are null or valid.
    unsafe {
        PgMemoryContexts::CurTransactionContext.switch_to(|_| {
            let error = &*raw::CopyErrorData();
            let [schema, name] = [error.schema_name, error.table_name].map(|field| catalog::text(field));
            let table = has_view_sources(&schema).then(|| catalog::relation_oid(&schema, &name).into());
            table.and_then(Table::of).is_some_and(|table| {
                let (schema, view) = (&table.schema, &table.table);
                let message = catalog::text(error.message).replacen(&format!("\"{name}\""), &format!("\"{view}\""), 1);
                (*texts)[0] = node::c_string(&message);
                // A server with assertions does not let a field be set twice.
                if !config::has_assertions() {
                    ((*texts)[1], (*texts)[2]) = (node::c_string(schema), node::c_string(view));
                }
                true
            })
        })
    }
}
