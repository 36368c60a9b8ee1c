//! Makes the constraint violations of a base table name its view, in the message and in the error fields.

use std::ffi::{c_int, c_void};

use pgrx::{PgMemoryContexts, PgSqlErrorCode, pg_guard, pg_sys};

use crate::{
    catalog::table::{Table, has_view_sources},
    pg::{catalog, node},
};

/// Functions from `utils/elog.h`, declared without pgrx's guards because they run inside PostgreSQL's error reporting.
mod raw {
    use std::ffi::c_int;

    use pgrx::pg_sys::ErrorData;

    unsafe extern "C-unwind" {
        pub fn geterrcode() -> c_int;
        pub fn CopyErrorData() -> *mut ErrorData;
        pub fn FlushErrorState();
        pub fn ThrowErrorData(error: *mut ErrorData);
    }
}

/// Runs `f`, which may leave by a long jump.
pub fn reporting_views<T>(f: impl FnOnce() -> T + Copy) -> T {
    // SAFETY: the callback is popped before it goes out of scope, or by whoever catches an error.
    unsafe {
        let previous = pg_sys::error_context_stack;
        let mut callback = pg_sys::ErrorContextCallback { previous, callback: Some(reword), arg: previous.cast() };
        pg_sys::error_context_stack = &raw mut callback;
        let result = f();
        pg_sys::error_context_stack = previous;
        result
    }
}

/// PostgreSQL does not let a field of an error be set twice, so the error is replaced with a changed copy. The copy has the
/// context that the inner callbacks have added, and passes through the `outer` ones.
unsafe extern "C-unwind" fn reword(outer: *mut c_void) {
    use PgSqlErrorCode::{ERRCODE_CHECK_VIOLATION, ERRCODE_NOT_NULL_VIOLATION};
    // SAFETY: PostgreSQL calls this while an error is being reported. The copy has the level ERROR, so it leaves by a long
    // jump, as the original would have, and the discarded original is never used again.
    unsafe {
        if [ERRCODE_CHECK_VIOLATION as c_int, ERRCODE_NOT_NULL_VIOLATION as c_int].contains(&raw::geterrcode())
            && let Some(error) = in_terms_of_view().as_mut()
        {
            raw::FlushErrorState();
            pg_sys::error_context_stack = outer.cast();
            raw::ThrowErrorData(error);
        }
    }
}

/// Returns a copy of the current error with the view's name, or null unless it is an ERROR about a base table. Reading the
/// catalogs is safe, because the executor checks constraints in a valid transaction and without buffer locks.
#[pg_guard]
unsafe extern "C-unwind" fn in_terms_of_view() -> *mut pg_sys::ErrorData {
    // SAFETY: `CopyErrorData` is called outside ErrorContext, as it requires, and its strings are null or valid.
    unsafe {
        PgMemoryContexts::CurTransactionContext.switch_to(|_| {
            let error = &mut *raw::CopyErrorData();
            let [schema, name] = [error.schema_name, error.table_name].map(|field| catalog::text(field));
            let is_candidate = error.elevel == pg_sys::PGERROR as c_int && has_view_sources(&schema);
            let table = is_candidate.then(|| catalog::relation_oid(&schema, &name).into());
            table.and_then(Table::of).map_or(std::ptr::null_mut(), |table| {
                let (schema, view) = (&table.schema, &table.table);
                let message = catalog::text(error.message).replacen(&format!("\"{name}\""), &format!("\"{view}\""), 1);
                error.message = node::c_string(&message);
                (error.schema_name, error.table_name) = (node::c_string(schema), node::c_string(view));
                std::ptr::from_mut(error)
            })
        })
    }
}
