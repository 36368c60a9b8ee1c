//! Reads the tiers one after the other for `ORDER BY key … LIMIT n`.
//!
//! Every cold key is less than every hot one. If each tier sorts its own rows, their concatenation is therefore sorted,
//! and LIMIT does not start the second tier unless the first has too few rows.

use pgrx::pg_sys::{self, Query};

use super::tiered_table::{self, Tiered};
use crate::pg::{node, tree::Tree, types};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    Hot,
    Cold,
}

/// Returns the tier whose rows sort first, if ORDER BY begins with the partition key of the union at `varno`.
pub fn first_tier(query: Tree<Query>, varno: i32, tiered: &Tiered) -> Option<Tier> {
    let first = query.sort_clause().first()?;
    let target = first.target_in(query.target_list());
    let var = target.expr().downcast::<pg_sys::Var>()?;
    (var.varno() == varno && var.varlevelsup() == 0 && var.varattno() == tiered.key && !tiered.is_by_rows())
        .then_some(())?;
    let (ascending, descending) = types::sort_operators(var.vartype());
    match first.sortop() {
        operator if operator == descending => Some(Tier::Hot),
        operator if operator == ascending => Some(Tier::Cold),
        _ => None,
    }
}

/// Replaces the ORDER BY of a query by the order of the tiers.
///
/// # Safety
/// `reader` only projects and limits the rows of `union`, whose two branches have its ORDER BY and a LIMIT.
pub unsafe fn read_sequentially(reader: Tree<Query>, union: Tree<Query>, first: Tier) {
    // SAFETY: the union has one operation, and the new node has the type of a LIMIT.
    unsafe {
        (*reader.as_ptr()).sortClause = std::ptr::null_mut();
        if first == Tier::Cold {
            // The parser and the planner expect the columns of a union to refer to its leftmost branch.
            let operation = &mut *(*union.as_ptr()).setOperations.cast::<pg_sys::SetOperationStmt>();
            std::mem::swap(&mut operation.larg, &mut operation.rarg);
            let leftmost = (*operation.larg.cast::<pg_sys::RangeTblRef>()).rtindex;
            for column in union.target_list() {
                (*column.expr().expect_kind::<pg_sys::Var>().as_ptr()).varno = leftmost;
            }
        }
        // Only a parallel Append interleaves its children, and a subquery with a LIMIT never runs in a worker. The
        // planner would discard a LIMIT whose parameter is NULL.
        let hot = tiered_table::sides(union)[0].as_ptr();
        let limit = node::make::<pg_sys::CoalesceExpr>();
        ((*limit).coalescetype, (*limit).location) = (pg_sys::INT8OID, -1);
        (*limit).args = node::list([(*hot).limitCount, node::bigint(i64::MAX)]);
        (*hot).limitCount = limit.cast();
    }
}

/// Whether a query of tiers that have their own LIMIT may depend on the order of the tiers.
pub fn may_read_sequentially(reader: Tree<Query>) -> bool {
    let clauses = [reader.sort_clause(), reader.group_clause(), reader.distinct_clause()];
    reader.limit_count().is_some() && !reader.has_aggs() && clauses.iter().all(|clause| clause.is_empty())
}
