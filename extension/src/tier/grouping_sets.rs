//! Decides whether ROLLUP, CUBE and GROUPING SETS can be distributed. Each tier then groups its rows once by all keys, and
//! the sets are formed from those groups.

use pgrx::pg_sys::{self, Query};

use crate::pg::tree::{Tree, Walk};

/// The query has grouping sets, and no grouping entry.
pub fn can_be_combined(query: Tree<Query>) -> bool {
    let clauses = query.group_clause();
    let keys = Vec::from_iter(clauses.iter().map(|clause| clause.target_in(query.target_list()).expr()));
    // The uses of a key are recognized by its expression. A set can make a key NULL, so it must not be confused with
    // an equal constant or another key.
    let is_recognizable =
        |(at, key): (usize, &Tree)| key.has_columns() && !keys[..at].iter().any(|other| other.equals(*key));
    // Separate sets may mix keys that can only be hashed with keys that can only be sorted, but one group may not.
    !keys.is_empty()
        && keys.iter().enumerate().all(is_recognizable)
        && clauses.iter().all(|clause| clause.sortop() != pg_sys::InvalidOid)
}
