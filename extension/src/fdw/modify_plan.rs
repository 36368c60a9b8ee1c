//! Planning of INSERT, UPDATE, DELETE and COPY FROM: which rows and columns travel.

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{pg_guard, pg_sys};
use serde::{Deserialize, Serialize};

use crate::{
    convert::target::{Target, targets},
    error::{Error, OrRaise},
    pg::catalog,
    scan::plan,
    tier,
    txn::row_sender::ModifyKind,
};

/// A modification as planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModifyPlan {
    pub table: TableRef,
    /// The user's relation, for messages.
    pub relation: String,
    pub kind: ModifyKind,
    /// Attributes whose values travel.
    pub columns: Vec<Target>,
    /// The statement may turn out not to concern the relation: its lock is taken by the scan that finds the rows, or with
    /// the first rows that are inserted.
    pub lock_late: bool,
    /// Set for a part of a MERGE, which may not affect a row twice.
    pub merge: Option<tier::OtherActions>,
}

/// Adds what identifies a row, and the old row where RETURNING of a DELETE needs it.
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
        if (*parse).commandType == pg_sys::CmdType::CMD_DELETE && !(*parse).returningList.is_null() {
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
    // SAFETY: valid planner nodes; the relation is locked by the planner.
    unsafe {
        let rte = *(*root).simple_rte_array.add(result_relation as usize);
        let cold = catalog::cold_table((*rte).relid);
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
        let lock_late = match kind {
            ModifyKind::Insert => tier::is_for_some_rows((*root).parse),
            ModifyKind::Update | ModifyKind::Delete => tier::is_part((*root).parse),
        };
        let plan = ModifyPlan {
            table: cold.table,
            relation: cold.relation,
            kind,
            columns: columns.or_raise(),
            lock_late,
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

/// Columns that an UPDATE assigns, with the generated ones that follow from them; for a partition, by its own numbers.
unsafe fn updated_columns(root: *mut pg_sys::PlannerInfo, relation: pg_sys::Index) -> *mut pg_sys::Bitmapset {
    // SAFETY: valid planner nodes; the relation is a target of the UPDATE.
    unsafe {
        let rel = pg_sys::find_base_rel(root, relation as i32);
        pg_sys::ffi::pg_guard_ffi_boundary(|| get_rel_all_updated_cols(root, rel))
    }
}
