//! Decides whether ROLLUP, CUBE and GROUPING SETS can be distributed. Each tier then groups its rows once by all keys, and
//! the sets are formed from those groups.

use pgrx::pg_sys::{self, Node, Query, SortGroupClause};

use crate::pg::node;

/// # Safety
/// `query` is a valid query with grouping sets, and has no grouping entry.
pub unsafe fn can_be_combined(query: *mut Query) -> bool {
    // SAFETY: the clauses refer to the target list.
    unsafe {
        let clauses = node::members::<SortGroupClause>((*query).groupClause);
        let keys = node::members::<Node>(pg_sys::get_sortgrouplist_exprs((*query).groupClause, (*query).targetList));
        // The uses of a key are recognized by its expression. A set can make a key NULL, so it must not be confused with
        // an equal constant or another key.
        let is_recognizable = |(at, key): (usize, &*mut Node)| {
            pg_sys::contain_var_clause(*key) && !keys[..at].iter().any(|other| pg_sys::equal(other.cast(), key.cast()))
        };
        // Separate sets may mix keys that can only be hashed with keys that can only be sorted, but one group may not.
        !keys.is_empty()
            && keys.iter().enumerate().all(is_recognizable)
            && clauses.iter().all(|clause| (**clause).sortop != pg_sys::InvalidOid)
    }
}
