//! Lets the extension's SQL read the current catalogs once a REPEATABLE READ or SERIALIZABLE transaction has run DDL.
//!
//! PostgreSQL's DDL works on the latest version of each catalog row. A query with the transaction's snapshot would miss
//! what other sessions have defined since, and would see a row twice if both they and this transaction have changed it.
//! Only the scans of definitions get a newer snapshot. The rows of tables and the state of the lake stay isolated.

use std::{cell::Cell, ffi::c_void};

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use crate::{
    ddl::guard,
    pg::{internals, own_code, own_relations, tree::Tree, xact},
};

/// The extension's tables whose rows are renamed or dropped together with a relation.
const DEFINITIONS: [&str; 7] = [
    "lifecycle_table",
    "tiered_views",
    "archive_watermark",
    "partition_config",
    "maintenance_config",
    "vector_config",
    "lake_row_count",
];

thread_local! {
    static HAS_RUN_DDL: Cell<bool> = const { Cell::new(false) };
}

pub fn note_statement(statement: Tree) {
    // SAFETY: the function accepts any node.
    let level = || unsafe { pg_sys::GetCommandLogLevel(statement.as_ptr()) };
    let is_ddl = || {
        matches!(statement.tag(), Tag::T_TruncateStmt | Tag::T_ReindexStmt)
            || level() == pg_sys::LogStmtLevel::LOGSTMT_DDL
    };
    if xact::uses_transaction_snapshot() && is_ddl() {
        HAS_RUN_DDL.set(true);
    }
}

pub fn end_transaction() {
    HAS_RUN_DDL.set(false);
}

/// A cheap test of whether [`apply`] may have work.
pub fn may_apply() -> bool {
    HAS_RUN_DDL.get()
}

/// # Safety
/// The executor has started, but has not run yet.
#[pg_guard]
pub unsafe extern "C-unwind" fn apply(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the plan's state is complete, and `scans` outlives the walk.
    unsafe {
        // No snapshot can be taken in parallel mode.
        if pg_sys::IsInParallelMode() || !(guard::is_suspended() || own_code::is_running()) {
            return;
        }
        let mut scans = Vec::<*mut pg_sys::ScanState>::new();
        collect((*description).planstate, (&raw mut scans).cast());
        if !scans.is_empty() {
            internals::scan_latest_rows((*description).estate, &scans);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn collect(state: *mut pg_sys::PlanState, context: *mut c_void) -> bool {
    // SAFETY: the context is the vector of `apply`, and these nodes begin with a ScanState whose relation is open.
    unsafe {
        let scans = [Tag::T_SeqScanState, Tag::T_IndexScanState, Tag::T_IndexOnlyScanState, Tag::T_BitmapHeapScanState];
        if scans.contains(&(*state).type_) {
            let relation = (*(*state.cast::<pg_sys::ScanState>()).ss_currentRelation).rd_id;
            if pg_sys::IsCatalogRelationOid(relation)
                || DEFINITIONS.into_iter().any(|name| own_relations::oid("coldfront", name) == relation.to_u32())
            {
                (*context.cast::<Vec<*mut pg_sys::ScanState>>()).push(state.cast());
            }
        }
        pg_sys::planstate_tree_walker_impl(state, Some(collect), context)
    }
}
