//! The EXPLAIN output for a write to a cold table.

use pgrx::{pg_guard, pg_sys};

use super::modify_plan::ModifyPlan;
use crate::{
    scan::{explain::Explain, plan},
    txn::row_sender::ModifyKind,
};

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
        Explain::new(es).text(c"Engine Write", &format!("{verb} {}", plan.table));
    }
}
