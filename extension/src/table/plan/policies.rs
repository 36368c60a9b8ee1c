//! Keeps the policies of row security in force when a table is replaced with a subquery.
//!
//! PostgreSQL would lose the policies of a subquery's entry when it pulls that subquery up. Each table that the subquery reads
//! therefore gets its own copy of them. The planner then treats the hot tier exactly like a heap table with those policies, and
//! lets only leakproof operators see the statistics of either tier.

use pgrx::pg_sys::{self, Query, RangeTblEntry};

use crate::{
    deparse::table_rows,
    pg::{
        handles::{Rel, Stored as _},
        tree::{Step, Tree, Walk},
    },
};

/// Whether the policies of the entry `index`, if it has any, can do without it. Virtual columns are computed above the tiers,
/// which would be too late for a policy.
pub fn can_be_moved(query: Tree<Query>, index: i32, table: Rel<'_>) -> bool {
    let policies = query.entry(index).security_quals();
    let is_virtual = |number: i16| number > 0 && !table.descriptor().column(number).is_stored();
    let uses_virtual_column = || {
        query.walk(|found, depth| match found.downcast::<pg_sys::Var>() {
            Some(var) if (var.varno(), var.varlevelsup() + 1) == (index, depth) && is_virtual(var.varattno()) => {
                Step::Found
            }
            _ => Step::Into,
        })
    };
    policies.is_empty() || !(table_rows::uses_column(policies, index, |number| number <= 0) || uses_virtual_column())
}

/// Moves the policies of an entry to the tables that `rows` reads.
///
/// # Safety
/// `rows` is a new query that is about to replace the entry, whose index is `index` and for which [`can_be_moved`] holds.
pub unsafe fn move_to_tiers<'a>(entry: Tree<'a, RangeTblEntry>, index: i32, rows: Tree<'a, Query>) {
    let Some(policies) = entry.security_quals().node() else { return };
    let mut scans = Vec::new();
    rows.for_each_query(|query| scans.extend(query.entry(1).subquery().is_none().then_some(query)));
    for scan in scans {
        let copy = policies.copy();
        copy.walk(|found, depth| {
            if let Some(var) =
                found.downcast::<pg_sys::Var>().filter(|it| (it.varno(), it.varlevelsup()) == (index, depth))
            {
                let column = scan.target_list().at(var.varattno() as usize - 1).expr().expect_kind::<pg_sys::Var>();
                // SAFETY: the reference belongs to the copy, and the output has the same column of the tier.
                unsafe { *var.as_ptr() = pg_sys::Var { varlevelsup: depth, ..*column.as_ptr() } };
            }
            Step::Into
        });
        // SAFETY: the query is new, and the copy is a list of conditions on its only entry.
        unsafe {
            (*scan.entry(1).as_ptr()).securityQuals = copy.as_ptr().cast();
            (*scan.as_ptr()).hasSubLinks = pg_sys::checkExprHasSubLink(copy.as_ptr());
        }
    }
    // SAFETY: each row of the entry will come from one of those scans.
    unsafe { (*entry.as_ptr()).securityQuals = std::ptr::null_mut() };
}
