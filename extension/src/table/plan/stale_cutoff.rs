//! Plans a statement again if the cutoff of a table that is tiered by rows may have advanced since it was planned.
//!
//! A plan can have the cutoff as a constant, or omit the cold tier because of it. The cutoff advances under a lock that admits
//! readers, and that does not reach a standby at all. A reader can therefore have a plan from before the advance, and a
//! snapshot that sees the rows which were moved after it. PostgreSQL does not notice that, because it takes the snapshot after
//! planning, and ignores invalidations for as long as a transaction takes no new lock.
//!
//! Such a plan therefore carries its original query, and the executor looks for invalidations once it has the snapshot. The
//! advance has sent those before any row is moved, so a cutoff that is read afterward is high enough for that snapshot.
//!
//! The same step replaces a plan whose indexes [may be too new](rebuilt_indexes) for its snapshot, and that of a cursor
//! which [may no longer read lazily](early_stop::may_read_lazily).

use pgrx::{pg_guard, pg_sys};

use super::{paths::early_stop, rebuilt_indexes};
use crate::{
    catalog::table::Table,
    pg::{
        inval,
        memory::Memory,
        node, syscache,
        tree::{Step, Tree, Walk},
    },
};

/// The arguments with which a statement can be planned again, apart from its text and its parameters.
#[derive(Clone, Copy)]
pub struct Original<'a> {
    query: Tree<'a, pg_sys::Query>,
    options: i32,
    /// The plan is for one execution, and may use the values of its parameters.
    is_custom: bool,
    /// The result of [`inval::foreign_table_changes`] before the planner has read any cutoff.
    changes: i32,
    /// The plan is that of a cursor, and asks the engine only when it needs cold rows.
    reads_lazily: bool,
}

/// Copies a statement that may read a table that is tiered by rows, before the planner modifies it.
#[pg_guard]
pub extern "C-unwind" fn keep_original<'a>(
    query: Tree<'a, pg_sys::Query>,
    options: i32,
    is_custom: bool,
    kept: &mut Option<Original<'a>>,
) {
    let may_read_hot_tier = query.walk(|found, _| {
        let Some(query) = found.downcast::<pg_sys::Query>() else { return Step::Into };
        let has_subquery = || query.rtable().iter().any(|entry| entry.subquery().is_some());
        if query.rtable().iter().any(may_lead_to_hot_tier) {
            Step::Found
        } else if query.has_sub_links() || !query.cte_list().is_empty() || has_subquery() {
            Step::Into
        } else {
            Step::Past
        }
    });
    *kept = may_read_hot_tier.then(|| Original {
        query: query.copy(),
        options,
        is_custom,
        changes: inval::foreign_table_changes(),
        reads_lazily: false,
    });
}

fn may_lead_to_hot_tier(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    let is_candidate = |class: pg_sys::FormData_pg_class| {
        class.relhassubclass || (entry.relkind() == b'r' && class.relam != pg_sys::HEAP_TABLE_AM_OID)
    };
    match entry.rtekind() {
        // Its body may be inlined.
        pg_sys::RTEKind::RTE_FUNCTION => true,
        // Any stronger lock excludes an advance.
        pg_sys::RTEKind::RTE_RELATION if entry.rellockmode() == pg_sys::AccessShareLock as i32 => {
            syscache::class(entry.relid()).is_some_and(is_candidate)
        }
        _ => false,
    }
}

/// Returns the entry whose list of values holds the original, or the plan that has replaced this one. Only an entry for VALUES uses that list, but it is copied
/// with any. A plan has no other field for the data of an extension.
fn carrier(planned: Tree<pg_sys::PlannedStmt>) -> Option<Tree<pg_sys::RangeTblEntry>> {
    planned.rtable().iter().find(|entry| entry.rtekind() != pg_sys::RTEKind::RTE_VALUES)
}

fn is_hot_tier(relation: pg_sys::Oid) -> bool {
    let is_table = syscache::class(relation).is_some_and(|class| matches!(class.relkind as u8, b'r' | b'f'));
    is_table && Table::of(relation).is_some_and(|table| table.keeps_hot_rows())
}

/// Stores the original in its plan, if that uses a table that is tiered by rows, or is a cursor with the scan `Iceberg Table`.
#[pg_guard]
pub extern "C-unwind" fn attach<'a>(planned: Tree<'a, pg_sys::PlannedStmt>, original: &Original<'a>, is_cursor: bool) {
    let reads_lazily = is_cursor && early_stop::may_read_lazily();
    if let Some(entry) = carrier(planned).filter(|_| reads_lazily || planned.relation_oids().iter().any(is_hot_tier)) {
        // SAFETY: the plan has its own copy of the entry, and the new nodes are in the memory of the plan.
        unsafe {
            let numbers = [original.options, original.is_custom.into(), original.changes, reads_lazily.into()];
            let numbers = numbers.map(|number| pg_sys::makeInteger(number).cast());
            (*entry.as_ptr()).values_lists = node::list([original.query.as_ptr()].into_iter().chain(numbers));
        }
    }
}

fn original_in(carrier: Tree<pg_sys::RangeTblEntry>) -> Option<Original> {
    let [query, options, is_custom, changes, reads_lazily] = carrier.values_lists().exactly()?;
    let number = |found: Option<Tree>| Some(found?.downcast::<pg_sys::Integer>()?.ival());
    let (options, is_custom, changes) = (number(options)?, number(is_custom)? != 0, number(changes)?);
    Some(Original { query: query?.downcast()?, options, is_custom, changes, reads_lazily: number(reads_lazily)? != 0 })
}

fn replacement(planned: Tree<pg_sys::PlannedStmt>) -> Option<Tree<pg_sys::PlannedStmt>> {
    carrier(planned)?.values_lists().first()??.downcast()
}

/// Makes the cutoffs in this process fit the snapshot of a statement, and replaces its plan if that may have an older one.
///
/// # Safety
/// These are the arguments of `ExecutorStart`, which has not run. The statement has its final snapshot.
#[pg_guard]
pub unsafe extern "C-unwind" fn replace_plan(description: *mut pg_sys::QueryDesc, flags: i32) {
    inval::accept();
    // SAFETY: the description is valid, and the statement already has the locks that planning needs. A replacement is in the
    // memory of the plan that refers to it, and no executor reads that reference.
    unsafe {
        let mut planned = Tree::new((*description).plannedstmt);
        while let Some(newer) = replacement(planned) {
            planned = newer;
        }
        (*description).plannedstmt = planned.as_ptr();
        let Some((entry, original)) = carrier(planned).and_then(|entry| Some((entry, original_in(entry)?))) else {
            return;
        };
        let has_new_index =
            rebuilt_indexes::any_is_missed(planned.relation_oids().iter().filter(|it| is_hot_tier(*it)));
        let is_too_lazy = original.reads_lazily && !early_stop::may_read_lazily();
        if original.changes == inval::foreign_table_changes() && !has_new_index && !is_too_lazy {
            return;
        }
        // The plan cache does not know what the replacement depends on, so it must not use the former plan again.
        inval::discard_plans();
        // The caller has made a cursor scrollable if the former plan happened to support that.
        let scrolls = flags & pg_sys::EXEC_FLAG_BACKWARD as i32 != 0;
        let options = original.options | if scrolls { pg_sys::CURSOR_OPT_SCROLL as i32 } else { 0 };
        let parameters = if original.is_custom { (*description).params } else { std::ptr::null_mut() };
        // Before PostgreSQL 18, an SQL function keeps its plan regardless, and would otherwise plan again in each call.
        Memory::new(pg_sys::GetMemoryChunkContext(entry.as_ptr().cast())).run(|| {
            let query = node::copy(original.query.as_ptr());
            let plan = || pg_sys::planner(query, (*description).sourceText, options, parameters);
            (*description).plannedstmt = rebuilt_indexes::avoiding(has_new_index, plan);
            (*entry.as_ptr()).values_lists = node::list([(*description).plannedstmt]);
        });
    }
}
