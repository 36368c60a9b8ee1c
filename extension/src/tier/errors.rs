//! Errors of the hot table that a user of the unified view would not understand: a row that no partition takes.
//!
//! The error is put into other words while PostgreSQL reports it, so that everything else about it stays.

use std::ffi::{CStr, c_char, c_int, c_void};

use pgrx::{pg_guard, pg_sys};

use super::{route, view::Tiered};
use crate::pg::{catalog, node};

/// `executor/execPartition.c`.
const NO_PARTITION: &CStr = c"no partition of relation \"%s\" found for row";

const NO_PARTITION_HINT: &CStr = c"Create a partition of the hot table, which coldfront.tiered_views names. Those of the future coldfront-archiver makes ahead of time: set --premake.";
/// ON CONFLICT goes to the hot table alone.
const COLD_OR_NO_PARTITION: &CStr = c"ON CONFLICT does not work for cold rows: UPDATE, then INSERT … WHERE NOT EXISTS, in one transaction. A hot row needs a partition of the hot table.";

/// `utils/elog.h`, without the guards of the generated bindings: errors only pass through here,
/// and the reporting functions run inside PostgreSQL's own error handling.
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
        // SAFETY: a plain read of process-local state.
        previous: unsafe { pg_sys::error_context_stack },
        callback: Some(reword),
        arg: description.cast(),
    }
}

/// Whether the statement writes to a tiered relation, by a look at its range table.
pub unsafe fn writes_tiered_table(description: *mut pg_sys::QueryDesc) -> bool {
    // SAFETY: a description of the executor.
    unsafe {
        let planned = (*description).plannedstmt;
        !(*planned).resultRelations.is_null() && route::has_view((*planned).rtable)
    }
}

unsafe fn looks_for_conflicts(description: *mut pg_sys::QueryDesc) -> bool {
    // SAFETY: a description of the executor; the tag is checked before the cast.
    unsafe {
        node::cast::<pg_sys::ModifyTable, _>((*(*description).plannedstmt).planTree, pg_sys::NodeTag::T_ModifyTable)
            .is_some_and(|change| (*change).onConflictAction != pg_sys::OnConflictAction::ONCONFLICT_NONE)
    }
}

/// Called while an error is reported.
unsafe extern "C-unwind" fn reword(description: *mut c_void) {
    // SAFETY: PostgreSQL calls this with an error on its stack; texts are copied by the reporting functions.
    unsafe {
        if raw::geterrcode() != pgrx::PgSqlErrorCode::ERRCODE_CHECK_VIOLATION as c_int {
            return;
        }
        let mut message: *mut c_char = std::ptr::null_mut();
        in_terms_of_view(description.cast(), &raw mut message);
        if !message.is_null() {
            raw::errmsg_internal(c"%s".as_ptr(), message);
            raw::errhint(match looks_for_conflicts(description.cast()) {
                true => COLD_OR_NO_PARTITION.as_ptr(),
                false => NO_PARTITION_HINT.as_ptr(),
            });
        }
    }
}

/// The new message in `out`, if the error is the one about partitions.
#[pg_guard]
unsafe extern "C-unwind" fn in_terms_of_view(description: *mut pg_sys::QueryDesc, out: *mut *mut c_char) {
    // SAFETY: valid nodes of the plan; the error is copied outside of the context that errors are made in.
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

/// The partitioned table that no partition takes a row of, if the error is this one: the root, also where a part of a
/// two-level tree says it. The message is known by its untranslated form.
///
/// The catalogue is read while the error is reported, which is safe because PostgreSQL reports this one from the executor,
/// in a valid transaction and without locks on buffers.
unsafe fn partitioned_by(error: *mut pg_sys::ErrorData) -> Option<pg_sys::Oid> {
    // SAFETY: a copied error, whose texts are null or valid.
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
