//! Rewords the hot table's "no partition found" error in terms of the tiered table that the user named.
//!
//! An error context callback replaces the message and the hint, so that all other fields of the error are preserved.

use std::ffi::{CStr, c_char, c_int, c_void};

use pgrx::{pg_guard, pg_sys};

use super::{route, view::Tiered};
use crate::pg::{catalog, node};

/// The untranslated message in `executor/execPartition.c`.
const NO_PARTITION: &CStr = c"no partition of relation \"%s\" found for row";

const NO_PARTITION_HINT: &CStr = c"Create a partition of the hot table, which is listed in coldfront.tiered_views. To make coldfront-archiver create more future partitions, increase --premake.";
/// The hint for INSERT with ON CONFLICT, which is always routed to the hot table.
const COLD_OR_NO_PARTITION: &CStr = c"ON CONFLICT is not supported for cold rows. Use UPDATE and then INSERT … WHERE NOT EXISTS in one transaction. If the row is hot, create a partition of the hot table for it.";

/// Functions from `utils/elog.h`, declared without pgrx's guards because they run inside PostgreSQL's error reporting.
mod raw {
    use std::ffi::{c_char, c_int};

    use pgrx::pg_sys;

    unsafe extern "C-unwind" {
        pub fn errmsg_internal(format: *const c_char, ...) -> c_int;
        pub fn errhint(format: *const c_char, ...) -> c_int;
        pub fn geterrcode() -> c_int;
        /// `catalog/partition.h`; not part of the generated bindings.
        pub fn get_partition_ancestors(relation: pg_sys::Oid) -> *mut pg_sys::List;
        pub fn CopyErrorData() -> *mut pg_sys::ErrorData;
    }
}

pub fn reword_errors_of(description: *mut pg_sys::QueryDesc) -> pg_sys::ErrorContextCallback {
    pg_sys::ErrorContextCallback {
        // SAFETY: only the backend's single thread accesses this variable.
        previous: unsafe { pg_sys::error_context_stack },
        callback: Some(reword),
        arg: description.cast(),
    }
}

/// Whether the range table suggests that the statement writes to a tiered table.
pub unsafe fn writes_tiered_table(description: *mut pg_sys::QueryDesc) -> bool {
    // SAFETY: `description` is a valid QueryDesc, and a plan with result relations has a range table.
    unsafe {
        let planned = (*description).plannedstmt;
        !(*planned).resultRelations.is_null() && route::has_view((*planned).rtable)
    }
}

unsafe fn has_on_conflict(description: *mut pg_sys::QueryDesc) -> bool {
    // SAFETY: `description` is a valid QueryDesc. Each cast follows a check of the node tag.
    unsafe {
        node::cast::<pg_sys::ModifyTable, _>((*(*description).plannedstmt).planTree, pg_sys::NodeTag::T_ModifyTable)
            .is_some_and(|change| (*change).onConflictAction != pg_sys::OnConflictAction::ONCONFLICT_NONE)
    }
}

/// The error context callback.
unsafe extern "C-unwind" fn reword(description: *mut c_void) {
    // SAFETY: PostgreSQL calls this while an error is being reported, and the reporting functions copy the strings.
    unsafe {
        if raw::geterrcode() != pgrx::PgSqlErrorCode::ERRCODE_CHECK_VIOLATION as c_int {
            return;
        }
        let mut message: *mut c_char = std::ptr::null_mut();
        in_terms_of_view(description.cast(), &raw mut message);
        if !message.is_null() {
            raw::errmsg_internal(c"%s".as_ptr(), message);
            raw::errhint(match has_on_conflict(description.cast()) {
                true => COLD_OR_NO_PARTITION.as_ptr(),
                false => NO_PARTITION_HINT.as_ptr(),
            });
        }
    }
}

/// Stores the new message in `out` if the current error is about a missing hot partition.
#[pg_guard]
unsafe extern "C-unwind" fn in_terms_of_view(description: *mut pg_sys::QueryDesc, out: *mut *mut c_char) {
    // SAFETY: the executor state is valid, and `CopyErrorData` is called outside ErrorContext, as it requires.
    unsafe {
        let before = pg_sys::MemoryContextSwitchTo((*(*description).estate).es_query_cxt);
        let error = raw::CopyErrorData();
        let partitioned = partitioned_by(error);
        for entry in node::members::<pg_sys::RangeTblEntry>((*(*description).plannedstmt).rtable) {
            let Some(tiered) = route::is_view(entry).then(|| Tiered::of_view((*entry).relid)).flatten() else {
                continue;
            };
            if partitioned == Some(tiered.hot.relation) {
                *out = node::c_string(&format!("coldfront: no hot partition of {} takes the row", tiered.name()));
            }
        }
        pg_sys::MemoryContextSwitchTo(before);
    }
}

/// If the error is [`NO_PARTITION`], returns the root of the partition tree, even if the error names a subpartitioned
/// table.
///
/// This reads the catalogs during error reporting. That is safe because the executor raises this error in a valid
/// transaction and holds no buffer locks.
unsafe fn partitioned_by(error: *mut pg_sys::ErrorData) -> Option<pg_sys::Oid> {
    // SAFETY: `error` is a copy whose string fields are null or valid.
    unsafe {
        if (*error).message_id.is_null() || CStr::from_ptr((*error).message_id) != NO_PARTITION {
            return None;
        }
        let relation = catalog::relation_oid(&catalog::text((*error).schema_name), &catalog::text((*error).table_name));
        let relation = Some(pg_sys::Oid::from(relation)).filter(|oid| *oid != pg_sys::InvalidOid)?;
        let ancestors = pgrx::PgList::<pg_sys::Oid>::from_pg(raw::get_partition_ancestors(relation));
        Some(ancestors.iter_oid().last().unwrap_or(relation))
    }
}
