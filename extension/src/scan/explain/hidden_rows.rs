//! Keeps the counts of EXPLAIN ANALYZE from a role that policies of row security restrict.
//!
//! The engine applies leakproof conditions to all cold rows, including the hidden ones. The number of rows that pass, or of
//! files that are skipped, would let a role find any value by bisection. A heap table allows that only for indexed columns.

use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::table::Table,
    pg::{
        partition, privilege,
        tree::{Step, Tree},
    },
};

/// Whether policies apply to the current user on a table, or on one of which it is a partition.
pub fn exist(table: &Table) -> bool {
    let mut tables = std::iter::successors(Some(table.view()), |table| partition::parent(*table));
    table.view() != pg_sys::InvalidOid
        && tables.any(|table| privilege::has_row_security(table, privilege::current_user()))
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
