//! Decides whether a scan for rows to change or lock needs the lock that excludes drains.
//!
//! A drain moves only rows below the cutoff, so a statement that meets none neither waits for it nor delays it. At READ
//! COMMITTED, the decision has to be made as the statement starts, because only then can it restart with a newer snapshot. In
//! doubt it takes the lock. A transaction snapshot cannot be renewed anyway, so there the lock is taken with the first such row.
//!
//! Both simpler rules would fail. If every writer took the lock, an UPDATE of today's row would wait while a drain
//! uploads files. If a writer at READ COMMITTED took it only on reaching an old row, a drain might have moved that row
//! since the statement's snapshot, and the statement would get a serialization failure that a heap table never raises.

use std::rc::Rc;

use pgrx::pg_sys;

use super::{
    cold_rows::{ColdRows, Gate},
    heap_rows::HeapRows,
    plan::Plan,
    requests,
    table_scan::TableScan,
};
use crate::{
    delta::bulk::{View, lock_bitmaps},
    engine::rowid,
    error::Result,
    pg::{
        executor::Expression,
        expressions,
        memory::in_temporary_context,
        subxact,
        tree::{Kind, Step, Tree, Walk},
        triggers, xact,
    },
    scan::verification,
    table::{lake::Lake, scan::cold_bounds::ColdBounds},
};

/// Taking the lock is cheaper than reading more rows than this twice.
const PREVIEW_ROWS: usize = 1_000;

/// If this waits for a lock, the ExecutorStart hook restarts the statement with a new snapshot.
pub fn at_start(
    (node, plan): (TableScan, &Plan),
    lake: &Rc<Lake>,
    heap: &mut HeapRows,
    cold: &mut ColdRows,
) -> Result<()> {
    if !lake.is_tier() || lake.holds_rows() {
        return await_bulk_write((node, plan), lake, cold).and_then(|()| lake.lock_rows());
    }
    lake.lock_hot_tids();
    cold.lacks_lock = true;
    // EvalPlanQual initializes all scans again, but may run none of them.
    if node.estate().is_rechecking() {
        return Ok(());
    }
    // Only the conditions that do not depend on other nodes can be evaluated yet.
    let mut known = cold.conditions.clone();
    known.retain(|condition| !expressions::comes_from_nodes(*condition));
    // A trigger, or a SET before a cursor's first FETCH, can change the value of a stable function until the scan runs.
    let is_fixed = !known.iter().any(|condition| condition.has_mutable_functions());
    if lake.locks_late() {
        let is_decided = known.len() == cold.conditions.len() || (plan.is_joined && plan.index.is_none());
        if is_decided && !plan.is_only_top_n {
            let bounds = ColdBounds::seen_by(lake, node.snapshot())?;
            let may_match = Gate::new(node, &known, bounds).is_open();
            cold.is_excluded = !(may_match && cold.lock_if_matched((node, plan), &known, lake)?) && is_fixed;
        }
        return Ok(());
    }
    if xact::uses_transaction_snapshot() {
        return Ok(());
    }
    cold.lacks_lock = meets_only_hot_rows((node, plan), lake, &known, (heap, cold));
    cold.is_excluded = cold.lacks_lock && is_fixed;
    if !is_fixed {
        heap.forget_preview();
    }
    if cold.lacks_lock {
        return Ok(());
    }
    await_bulk_write((node, plan), lake, cold).and_then(|()| lake.lock_rows())
}

/// Waits for a bulk write that has locked one of the statement's rows, before the statement takes the lock that excludes
/// drains. If it waited with that lock, the write could not reach the lake, and would move all its rows to the delta.
fn await_bulk_write((node, plan): (TableScan, &Plan), lake: &Rc<Lake>, cold: &ColdRows) -> Result<()> {
    let conditions = &cold.conditions;
    let can_restart = !lake.holds_rows() && !xact::uses_transaction_snapshot() && !node.estate().is_rechecking();
    // SAFETY: the answer is a boolean.
    let has_writer = || unsafe { in_temporary_context(|| lock_bitmaps::has_writer(lake.delta)) };
    if !(plan.awaits_all_writers && can_restart && !lake.is_on_path_lake && has_writer()) || may_fail(node, conditions)
    {
        return Ok(());
    }
    let rows =
        requests::matching_rows((node, plan), (lake, node.snapshot()), conditions, (PREVIEW_ROWS, &cold.nested.work))?;
    let holder_of = |id| rowid::resolve(id, |file, position| lock_bitmaps::holder(lake.delta, file, position));
    // SAFETY: the result has only numbers.
    if let Some(holder) = unsafe { in_temporary_context(|| rows.into_iter().find_map(holder_of)) } {
        xact::wait_for(holder.xid);
    }
    Ok(())
}

/// Whether the value of an operand raises an error, which must wait until the scan runs.
fn may_fail(scan: TableScan, conditions: &[Tree<'static>]) -> bool {
    let visit = |found: Tree<'static>, _| match found.kind() {
        Kind::Var(_) | Kind::Const(_) | Kind::Param(_) => Step::Past,
        Kind::CaseExpr(_) | Kind::ArrayCoerceExpr(_) if found.has_columns() => Step::Found,
        Kind::List(_) => Step::Into,
        _ if found.has_columns() => Step::Into,
        _ if !expressions::may_raise(found) => Step::Past,
        _ => {
            // SAFETY: an expression without columns needs no row, unless it is a part of a CASE or of an array's cast.
            let value = subxact::attempt(|| unsafe { Expression::detached(found, scan.plan_state()) }.value());
            if value.is_some() { Step::Past } else { Step::Found }
        }
    };
    conditions.iter().any(|condition| condition.walk(visit))
}

fn meets_only_hot_rows(
    (node, plan): (TableScan, &Plan),
    lake: &Lake,
    known: &[Tree<'static>],
    (heap, cold): (&mut HeapRows, &mut ColdRows),
) -> bool {
    // The heap part is read only if the values of all conditions are known, and the scan is rewound afterward.
    let is_constant = known.len() == cold.conditions.len() && heap.child.is_none_or(is_independent);
    let is_lookup = is_constant && plan.index.is_some();
    // The error of a key would be the statement's first event anyway, so it needs no subtransaction.
    let is_tested_later = is_lookup && runs_first(node);
    if !is_tested_later && may_fail(node, known) {
        return false;
    }
    if !is_lookup && !Gate::new(node, known, ColdBounds::of_cutoff(lake)).is_open() {
        return true;
    }
    if !is_constant || (!is_lookup && cold.gate(node).is_open()) {
        return false;
    }
    verification::permit(node.estate(), lake.table);
    let (view, mut hot_rows) = (View::default(), Vec::new());
    let are_hot = std::iter::from_fn(|| heap.next(node, &view)).all(|row| {
        hot_rows.push(row.tid());
        hot_rows.len() <= PREVIEW_ROWS && !lake.may_move(row)
    });
    let is_answered = heap.has_found_key || heap.has_null_key;
    heap.end_preview(node, if are_hot { &hot_rows } else { &[] });
    are_hot && (is_answered || !((is_tested_later && may_fail(node, known)) || cold.gate(node).is_open()))
}

/// Whether the scan is the only source of an UPDATE or DELETE, and no trigger runs before it.
fn runs_first(node: TableScan) -> bool {
    let top = node.estate().statement().and_then(|statement| statement.plan_tree());
    let is_source =
        |top: Tree<pg_sys::Plan>| top.is::<pg_sys::ModifyTable>() && top.lefttree() == Some(node.plan_state().plan());
    top.is_some_and(is_source)
        && !node.table().class().relispartition
        && triggers::of(node.table()).is_none_or(|all| {
            !(all.trig_update_before_statement || all.trig_delete_before_statement || all.trig_insert_before_statement)
        })
}

/// Whether a child can run before the rest of its plan is initialized.
fn is_independent(child: Tree<pg_sys::PlanState>) -> bool {
    let of_index = child.plan().downcast::<pg_sys::IndexScan>().map(|scan| scan.indexqualorig());
    let of_bitmap = child.plan().downcast::<pg_sys::BitmapHeapScan>().map(|scan| scan.bitmapqualorig());
    of_index
        .or(of_bitmap)
        .is_some_and(|conditions| !expressions::comes_from_nodes(conditions) && !conditions.has_subplans())
}
