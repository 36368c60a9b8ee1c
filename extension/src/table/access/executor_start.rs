//! Prepares an executor that has started for its writes to real tables.

use pgrx::{pg_guard, pg_sys};

use super::{
    moves,
    statement::{self, Size},
};
use crate::{
    catalog::real_tables,
    error::OrRaise,
    pg::{
        gate,
        handles::Rel,
        tree::{Tree, Walk},
        triggers,
    },
    table::{indexes::keys, lake::Lake, scan::custom_scan, system_columns::current_of},
};

/// Takes the locks of an executor that has started. If that waits, the caller restarts it with a new snapshot.
#[pg_guard]
pub extern "C-unwind" fn lock_targets(top: Tree<pg_sys::PlanState>) {
    moves::lock_destination(top).or_raise();
    current_of::prepare(top);
    for target in top.estate().opened_result_relations() {
        let table = target.relation();
        if real_tables::is_real(table)
            && let Some(lake) = Lake::of(table).or_raise().filter(|lake| !lake.locks_late())
        {
            lake.lock_to_insert(table, true).or_raise();
        }
    }
}

/// Begins to track an executor that has started, if it can write to a real table.
#[pg_guard]
pub unsafe extern "C-unwind" fn begin_executor(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has started.
    let (estate, top) = unsafe { (Tree::new((*description).estate), Tree::optional((*description).planstate)) };
    let may_be_real = |table: Rel<'_>| real_tables::is_real(table) || table.class().relkind as u8 == b'p';
    let writes_real_table = estate.opened_result_relations().iter().any(|target| may_be_real(target.relation()));
    // SAFETY: the description is valid.
    let is_without_triggers = triggers::are_suppressed() && gate::own_text::is(unsafe { (*description).sourceText });
    if !writes_real_table && !is_without_triggers {
        return;
    }
    let mut writers = estate.auxiliary_writers().to_vec();
    // The top node is in that list too unless it sets the command tag, which the action of a rule may not.
    writers.extend(top.and_then(Tree::downcast).filter(|top| !writers.contains(top)));
    triggers::remove_suppressed(estate, &writers);
    if !writes_real_table {
        return;
    }
    let size = match writers.iter().all(|writer| statement::has_one_row(*writer)) {
        _ if writers.iter().any(|writer| returns_system_column(*writer)) => Size::Uncollected,
        true => Size::OneRow,
        false => Size::Any,
    };
    let is_alone = writers.len() == 1;
    statement::begin_executor(estate, is_alone.then(|| writers[0]), size);
    writers.iter().try_for_each(|writer| keys::batches::of_values(*writer)).or_raise();
    // SAFETY: the executor has not run.
    writers.into_iter().for_each(|writer| unsafe { custom_scan::prepare_source(writer, is_alone) });
}

/// A row of a bulk write has neither a TID nor a tuple header.
fn returns_system_column(writer: Tree<pg_sys::ModifyTableState>) -> bool {
    let lists = writer.plan_state().plan().expect_kind::<pg_sys::ModifyTable>().returning_lists();
    lists.has_node(|found| found.downcast::<pg_sys::Var>().is_some_and(|var| var.varattno() < 0))
}
