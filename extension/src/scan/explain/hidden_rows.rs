//! Keeps the counts of EXPLAIN ANALYZE and of the cumulative statistics from a role that may not see all rows of a table.
//!
//! The engine applies leakproof conditions to all cold rows, including the hidden ones. The number of rows that pass, or of
//! files that are skipped, would let a role find any value by bisection. A heap table allows that only for indexed columns.

use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::table::Table,
    pg::{
        catalog, partition, privilege,
        tree::{Step, Tree},
        tuples,
    },
};

/// Whether policies apply to the user on a table or one of its ancestors, or the user reads a column only through a view or
/// a function. The caller of a `SECURITY DEFINER` function counts too, because anyone can read the cumulative statistics.
pub fn exist(table: &Table) -> bool {
    let (mut tables, mut next) = (vec![table.view()], 0);
    while let Some(child) = tables.get(next).copied().filter(|child| *child != pg_sys::InvalidOid) {
        tables.extend(tuples::matching(catalog::PARENTS, (1, child), None, |row| row.oid(2)));
        next += 1;
    }
    let is_restricted = |user: pg_sys::Oid| {
        // A parent by inheritance may lack some of the columns.
        let mut with_all_columns = partition::with_ancestors(table.view());
        tables.iter().any(|table| privilege::has_row_security(*table, user))
            || !with_all_columns.any(|table| privilege::may_select_all_columns(table, user))
    };
    let (user, caller) = (privilege::current_user(), privilege::outer_user());
    next > 0 && (is_restricted(user) || (caller != user && is_restricted(caller)))
}

/// Resets `Rows Removed by Filter` for the scans of such tables, which PostgreSQL prints itself.
#[pg_guard]
pub extern "C-unwind" fn forget_filtered(top: Tree<pg_sys::PlanState>) {
    top.walk_plan(|node| {
        let foreign = node.downcast::<pg_sys::ForeignScanState>().map(Tree::scan_state);
        let scan = foreign.or(node.downcast::<pg_sys::CustomScanState>().map(Tree::scan_state));
        if scan.and_then(|scan| Table::of(scan.relation()?.oid())).is_some_and(|table| exist(&table)) {
            // SAFETY: the plan has finished, and nothing else uses its counts.
            unsafe { (*node.as_ptr()).instrument.as_mut() }.into_iter().for_each(|counts| counts.nfiltered1 = 0.0);
        }
        Step::Into
    });
}
