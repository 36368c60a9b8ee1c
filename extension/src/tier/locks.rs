//! Locking clauses on a tiered table. Hot rows get row locks, and cold rows are protected by the table's write lock.
//!
//! PostgreSQL does not propagate a locking clause into a view that is a union.

use pgrx::pg_sys;

use super::{quals, view};
use crate::pg::node;

/// Copies each locking clause on a tiered table into both branches of its view.
///
/// # Safety
/// `query` is a valid query tree whose views have been expanded.
pub unsafe fn push_down(query: *mut pg_sys::Query) {
    // SAFETY: `query` is a valid query tree that the planner owns.
    unsafe {
        for mark in node::members::<pg_sys::RowMarkClause>((*query).rowMarks) {
            let entry = quals::entry(query, (*mark).rti as i32);
            if (*entry).rtekind != pg_sys::RTEKind::RTE_SUBQUERY || !view::is_union((*entry).subquery) {
                continue;
            }
            if view::Tiered::of_query((*entry).relid, (*entry).subquery).is_none() {
                continue;
            }
            for side in node::members::<pg_sys::RangeTblEntry>((*(*entry).subquery).rtable) {
                if (*side).rtekind == pg_sys::RTEKind::RTE_SUBQUERY {
                    lock((*side).subquery, mark);
                }
            }
        }
    }
}

/// Adds a locking clause to the query of one tier.
unsafe fn lock(side: *mut pg_sys::Query, like: *mut pg_sys::RowMarkClause) {
    // SAFETY: `Tiered::of_query` has checked that the query reads exactly one relation.
    unsafe {
        let rows = node::members::<pg_sys::RangeTblRef>((*(*side).jointree).fromlist)[0];
        let entry = quals::entry(side, (*rows).rtindex);
        pg_sys::LockRelationOid((*entry).relid, pg_sys::RowShareLock as i32);
        (*entry).rellockmode = pg_sys::RowShareLock as i32;
        let mark: *mut pg_sys::RowMarkClause = node::copy(like);
        (*mark).rti = (*rows).rtindex as pg_sys::Index;
        (*mark).pushedDown = true;
        (*side).rowMarks = node::list([mark]);
        (*side).hasForUpdate = true;
    }
}
