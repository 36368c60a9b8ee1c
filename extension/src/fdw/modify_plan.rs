//! Plans INSERT, UPDATE and DELETE on a cold table.

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{pg_guard, pg_sys};
use serde::{Deserialize, Serialize};

use crate::{
    catalog::table_uuid,
    convert::target::{Target, targets},
    engine::session,
    error::{Error, OrRaise},
    pg::{catalog, node},
    scan::plan,
    tier,
    txn::row_sender::ModifyKind,
};

/// The plan of a modification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModifyPlan {
    pub table: TableRef,
    /// The user's relation, for messages.
    pub relation: String,
    pub kind: ModifyKind,
    /// The columns whose values are sent to the engine.
    pub columns: Vec<Target>,
    /// Set for a part of a MERGE, which may not affect a row twice.
    pub merge: Option<tier::OtherActions>,
}

/// Adds the row ID as a junk column, and also the old row if DELETE returns more than constants.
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
        let parse = (*root).parse;
        let needs_row = node::members::<pg_sys::TargetEntry>((*parse).returningList)
            .into_iter()
            .any(|entry| (*(*entry).expr).type_ != pg_sys::NodeTag::T_Const);
        if (*parse).commandType == pg_sys::CmdType::CMD_DELETE && needs_row {
            let row = pg_sys::makeVar(rtindex as i32, 0, pg_sys::RECORDOID, -1, pg_sys::InvalidOid, 0);
            pg_sys::add_row_identity_var(root, row, rtindex, c"wholerow".as_ptr());
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn plan(
    root: *mut pg_sys::PlannerInfo,
    node: *mut pg_sys::ModifyTable,
    result_relation: pg_sys::Index,
    _subplan_index: i32,
) -> *mut pg_sys::List {
    // SAFETY: the planner nodes are valid, and the relation is locked by the planner.
    unsafe {
        let rte = *(*root).simple_rte_array.add(result_relation as usize);
        let cold = target((*rte).relid);
        let kind = match (*node).operation {
            pg_sys::CmdType::CMD_INSERT => ModifyKind::Insert,
            pg_sys::CmdType::CMD_UPDATE => ModifyKind::Update,
            pg_sys::CmdType::CMD_DELETE => ModifyKind::Delete,
            _ => Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("coldfront: MERGE into {} is not supported", cold.relation),
                "Use INSERT, UPDATE and DELETE.",
            )
            .raise(),
        };
        let relation = pg_sys::RelationIdGetRelation((*rte).relid);
        let has_triggers = !(*relation).trigdesc.is_null() && (*(*relation).trigdesc).trig_update_before_row;
        let updated =
            if kind == ModifyKind::Update { updated_columns(root, result_relation) } else { std::ptr::null_mut() };
        let columns = targets(relation, |attribute| match kind {
            ModifyKind::Insert => true,
            ModifyKind::Update => {
                has_triggers || pg_sys::bms_is_member(attribute - pg_sys::FirstLowInvalidHeapAttributeNumber, updated)
            }
            ModifyKind::Delete => false,
        });
        pg_sys::RelationClose(relation);
        let plan = ModifyPlan {
            table: cold.table,
            relation: cold.relation,
            kind,
            columns: columns.or_raise(),
            merge: tier::OtherActions::of(&*(*root).parse),
        };
        plan::pack(&plan)
    }
}

unsafe extern "C-unwind" {
    /// `optimizer/inherit.h`; not part of the generated bindings.
    fn get_rel_all_updated_cols(root: *mut pg_sys::PlannerInfo, rel: *mut pg_sys::RelOptInfo)
    -> *mut pg_sys::Bitmapset;
}

/// Returns the columns that an UPDATE assigns and the generated columns that depend on them. For a partition, these are
/// its own attribute numbers.
unsafe fn updated_columns(root: *mut pg_sys::PlannerInfo, relation: pg_sys::Index) -> *mut pg_sys::Bitmapset {
    // SAFETY: the planner nodes are valid, and the relation is a target of the UPDATE.
    unsafe {
        let rel = pg_sys::find_base_rel(root, relation as i32);
        pg_sys::ffi::pg_guard_ffi_boundary(|| get_rel_all_updated_cols(root, rel))
    }
}

/// Describes the target of a write. A restore, which bypasses the delta, may load the rows before the registry.
pub fn target(relation: pg_sys::Oid) -> catalog::ColdTable {
    let cold = catalog::cold_table(relation);
    if session::with(|s| s.txn.bypasses_delta(&cold.table)) { cold } else { table_uuid::registered_table(relation) }
}
