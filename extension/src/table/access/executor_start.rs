//! Prepares an executor that has started for its writes to real tables.

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::{
    moves,
    statement::{Size, begin},
};
use crate::{
    catalog::real_tables,
    error::OrRaise,
    pg::{node, triggers},
    table::{indexes::keys, lake::Lake, scan::custom_scan, system_columns::current_of},
};

/// Takes the locks of an executor that has started. If that waits, the caller restarts it with a new snapshot.
#[pg_guard]
pub unsafe extern "C-unwind" fn lock_targets(top: *mut pg_sys::PlanState) {
    // SAFETY: the executor has started, and the list holds open result relations.
    unsafe {
        moves::lock_destination(top).or_raise();
        current_of::prepare(top);
        for target in node::members::<pg_sys::ResultRelInfo>((*(*top).state).es_opened_result_relations) {
            let table = (*target).ri_RelationDesc;
            if real_tables::is_real(table)
                && let Some(lake) = Lake::of(table).or_raise().filter(|lake| !lake.locks_late())
            {
                lake.lock_to_insert(table, true).or_raise();
            }
        }
    }
}

/// Begins to track an executor that has started, if it can write to a real table.
#[pg_guard]
pub unsafe extern "C-unwind" fn begin_executor(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has started, so its lists hold open result relations and initialized ModifyTable nodes.
    unsafe {
        let estate = &*(*description).estate;
        let may_be_real = |target: &*mut pg_sys::ResultRelInfo| {
            let table = (**target).ri_RelationDesc;
            real_tables::is_real(table) || (*(*table).rd_rel).relkind as u8 == b'p'
        };
        if !node::members(estate.es_opened_result_relations).iter().any(may_be_real) {
            return;
        }
        let mut writers = node::members::<pg_sys::ModifyTableState>(estate.es_auxmodifytables);
        // The top node is in that list too unless it sets the command tag, which the action of a rule may not.
        writers.extend(
            node::cast::<pg_sys::ModifyTableState>((*description).planstate).filter(|top| !writers.contains(top)),
        );
        triggers::remove_suppressed(estate, &writers);
        let size = match writers.iter().all(|writer| has_one_row((*(**writer).ps.lefttree).plan)) {
            _ if writers.iter().any(|writer| returns_system_column(*writer)) => Size::Uncollected,
            true => Size::OneRow,
            false => Size::Any,
        };
        begin((*description).estate as usize, estate.es_output_cid, size);
        writers.iter().try_for_each(|writer| keys::batches::of_values(&**writer)).or_raise();
        let is_alone = writers.len() == 1;
        writers.into_iter().for_each(|writer| custom_scan::prepare_source(writer, is_alone));
    }
}

/// A row of a bulk write has neither a TID nor a tuple header.
unsafe fn returns_system_column(writer: *mut pg_sys::ModifyTableState) -> bool {
    // SAFETY: the node's plan is a ModifyTable, whose RETURNING lists hold expressions.
    unsafe {
        let lists = (*(*writer).ps.plan.cast::<pg_sys::ModifyTable>()).returningLists;
        node::walk(lists.cast(), &mut |found, _| match node::cast::<pg_sys::Var>(found) {
            Some(var) if (*var).varattno < 0 => node::Step::Found,
            _ => node::Step::Into,
        })
    }
}

unsafe fn has_one_row(plan: *mut pg_sys::Plan) -> bool {
    // SAFETY: the plan is valid.
    unsafe { (*plan).type_ == Tag::T_Result && (*plan).lefttree.is_null() }
}
