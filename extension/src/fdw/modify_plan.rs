//! Plans the writes of [`super::modify`].

use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::table_uuid,
    convert::target::targets,
    engine::session,
    error::OrRaise,
    pg::{catalog, tree::Tree},
    scan::plan,
    txn::row_sender::{ModifyKind, WritePlan},
};

/// Adds the row ID as a junk column.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_update_targets(
    root: *mut pg_sys::PlannerInfo,
    rtindex: pg_sys::Index,
    _target_rte: *mut pg_sys::RangeTblEntry,
    _target_relation: pg_sys::Relation,
) {
    // SAFETY: the planner passes valid nodes; the vars name attributes every relation has.
    unsafe {
        let ctid = pg_sys::makeVar(
            rtindex as i32,
            pg_sys::SelfItemPointerAttributeNumber as i16,
            pg_sys::TIDOID,
            -1,
            pg_sys::InvalidOid,
            0,
        );
        pg_sys::add_row_identity_var(root, ctid, rtindex, c"ctid".as_ptr());
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn plan(
    root: *mut pg_sys::PlannerInfo,
    node: *mut pg_sys::ModifyTable,
    result_relation: pg_sys::Index,
    _subplan_index: i32,
) -> *mut pg_sys::List {
    // SAFETY: the planner passes valid nodes.
    let (root, operation) = unsafe { (Tree::new(root), (*node).operation) };
    let kind = match operation {
        pg_sys::CmdType::CMD_INSERT => ModifyKind::Insert,
        pg_sys::CmdType::CMD_DELETE => ModifyKind::Delete,
        _ => ModifyKind::Update,
    };
    plan::pack(&describe(root.entry(result_relation).relid(), kind))
}

/// Describes a write to a locked foreign table.
pub fn describe(relation: pg_sys::Oid, kind: ModifyKind) -> WritePlan {
    let mut cold = catalog::cold_table(relation);
    // A restore may load the rows before the registry.
    if !session::with(|s| s.txn.bypasses_delta(&cold.table)) {
        cold = table_uuid::registered_table(relation);
    }
    let is_sent = |_| kind == ModifyKind::Insert;
    let columns = catalog::with_relation(relation, pg_sys::NoLock, |opened| targets(opened, is_sent));
    WritePlan { table: cold.table, relation: cold.relation, kind, columns: columns.or_raise() }
}
