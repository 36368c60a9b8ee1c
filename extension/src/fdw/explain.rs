//! What EXPLAIN says about cold scans and writes.

use pgrx::{pg_guard, pg_sys};

use super::{modify_plan::ModifyPlan, scan};
use crate::{
    scan::{
        explain::{delivered, number, text},
        plan, stream,
    },
    txn::row_sender::ModifyKind,
};

#[pg_guard]
pub unsafe extern "C-unwind" fn scan_node(node: *mut pg_sys::ForeignScanState, es: *mut pg_sys::ExplainState) {
    // SAFETY: the node is one of ours; its state exists unless EXPLAIN runs nothing.
    unsafe {
        let plan = scan::plan_of(node);
        text(c"Engine SQL", &plan.sql.display(), es);
        if let Some(shortcut) = &plan.shortcut {
            text(c"Engine Shortcut", &shortcut.sql.display(), es);
            text(c"Engine Shortcut Unless", &shortcut.unless.display(), es);
        }
        if let Some(why) = plan.not_pushed_down.filter(|_| (*es).verbose) {
            text(c"Engine Does Not Answer Because Of", &why, es);
        }
        if !(*es).analyze {
            return;
        }
        if let Some(scan) = scan::state(node) {
            let shortcut = scan.delivered.shortcut.filter(|_| plan.shortcut.is_some());
            delivered(stream::ScanStats { shortcut, ..scan.delivered }, es);
            if let Some(rows) = scan.rows_kept() {
                number(c"Engine Rows Kept For All Scans", rows as u64, es);
            }
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn modify_node(
    _mtstate: *mut pg_sys::ModifyTableState,
    _info: *mut pg_sys::ResultRelInfo,
    fdw_private: *mut pg_sys::List,
    _subplan_index: i32,
    es: *mut pg_sys::ExplainState,
) {
    // SAFETY: the private list was packed by `modify_plan::plan`.
    unsafe {
        let plan: ModifyPlan = plan::unpack(fdw_private);
        let verb = match plan.kind {
            ModifyKind::Insert => "INSERT INTO",
            ModifyKind::Update => "UPDATE",
            ModifyKind::Delete => "DELETE FROM",
        };
        text(c"Engine Write", &format!("{verb} {}", plan.table), es);
    }
}
