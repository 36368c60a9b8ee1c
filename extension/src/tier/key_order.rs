//! Reads the tiers one after the other for `ORDER BY key … LIMIT n`.
//!
//! Every cold key is less than every hot one. If each tier sorts its own rows, their concatenation is therefore sorted,
//! and LIMIT does not start the second tier unless the first has too few rows.

use pgrx::pg_sys::{self, Query};

use super::tiered_table::{self, Tiered};
use crate::pg::node;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    Hot,
    Cold,
}

/// Returns the tier whose rows sort first, if ORDER BY begins with the partition key of the union at `varno`.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn first_tier(query: *mut Query, varno: i32, tiered: &Tiered) -> Option<Tier> {
    // SAFETY: the sort clauses refer to the target list, and the cast follows a check of the tag.
    unsafe {
        let first = *node::members::<pg_sys::SortGroupClause>((*query).sortClause).first()?;
        let target = pg_sys::get_sortgroupclause_tle(first, (*query).targetList);
        let var = node::cast::<pg_sys::Var>((*target).expr)?;
        ((*var).varno == varno && (*var).varlevelsup == 0 && (*var).varattno == tiered.key && !tiered.is_by_rows())
            .then_some(())?;
        let flags = pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR;
        let order = pg_sys::lookup_type_cache((*var).vartype, flags as i32);
        match (*first).sortop {
            operator if operator == (*order).gt_opr => Some(Tier::Hot),
            operator if operator == (*order).lt_opr => Some(Tier::Cold),
            _ => None,
        }
    }
}

/// Replaces the ORDER BY of a query by the order of the tiers.
///
/// # Safety
/// `reader` only projects and limits the rows of `union`, whose two branches have its ORDER BY and a LIMIT.
pub unsafe fn read_sequentially(reader: *mut Query, union: *mut Query, first: Tier) {
    // SAFETY: the union has one operation, and the new node has the type of a LIMIT.
    unsafe {
        (*reader).sortClause = std::ptr::null_mut();
        if first == Tier::Cold {
            // The parser and the planner expect the columns of a union to refer to its leftmost branch.
            let operation = &mut *(*union).setOperations.cast::<pg_sys::SetOperationStmt>();
            std::mem::swap(&mut operation.larg, &mut operation.rarg);
            let leftmost = (*operation.larg.cast::<pg_sys::RangeTblRef>()).rtindex;
            for column in node::members::<pg_sys::TargetEntry>((*union).targetList) {
                (*(*column).expr.cast::<pg_sys::Var>()).varno = leftmost;
            }
        }
        // Only a parallel Append interleaves its children, and a subquery with a LIMIT never runs in a worker. The
        // planner would discard a LIMIT whose parameter is NULL.
        let hot = tiered_table::sides(union)[0];
        let limit = node::make::<pg_sys::CoalesceExpr>();
        ((*limit).coalescetype, (*limit).location) = (pg_sys::INT8OID, -1);
        (*limit).args = node::list([(*hot).limitCount, node::bigint(i64::MAX)]);
        (*hot).limitCount = limit.cast();
    }
}

/// Whether a query of tiers that have their own LIMIT may depend on the order of the tiers.
///
/// # Safety
/// `reader` is a valid query tree.
pub unsafe fn may_read_sequentially(reader: *mut Query) -> bool {
    // SAFETY: only fields of the valid query are read.
    unsafe {
        let clauses = [(*reader).sortClause, (*reader).groupClause, (*reader).distinctClause];
        !(*reader).limitCount.is_null() && !(*reader).hasAggs && clauses.iter().all(|clause| clause.is_null())
    }
}
