//! Moves the input of a query into a subquery.

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, NodeTag as Tag, Query},
};

use super::partial;
use crate::pg::node;

/// The select list of the subquery.
struct Columns<'a> {
    /// The nodes of the query that the subquery computes as a whole.
    computed: &'a [*mut Node],
    all: Vec<*mut Node>,
}

/// Moves WITH, FROM, WHERE and the `computed` nodes of the select list into a subquery, and returns that subquery.
///
/// # Safety
/// `query` may be modified. It has no grouping entry, and no sublink outside of the clauses that move.
pub unsafe fn separate(query: *mut Query, computed: &[*mut Node]) -> *mut Query {
    // SAFETY: the subquery takes over the range table, and all references of the query to it are replaced.
    unsafe {
        let mut columns = Columns { computed, all: Vec::new() };
        let targets = over_columns((*query).targetList.cast(), (&raw mut columns).cast());
        let having = over_columns((*query).havingQual, (&raw mut columns).cast());
        let rows = node::make::<Query>();
        ((*rows).commandType, (*rows).canSetTag) = (pg_sys::CmdType::CMD_SELECT, true);
        ((*rows).rtable, (*rows).rteperminfos) = ((*query).rtable, (*query).rteperminfos);
        ((*rows).jointree, (*rows).hasRowSecurity) = ((*query).jointree, (*query).hasRowSecurity);
        ((*rows).cteList, (*rows).hasRecursive) = ((*query).cteList, (*query).hasRecursive);
        (*rows).hasSubLinks = std::mem::take(&mut (*query).hasSubLinks);
        let entry =
            |(value, at): (*mut Node, i16)| pg_sys::makeTargetEntry(value.cast(), at, node::c_string("c"), false);
        (*rows).targetList = node::list(columns.all.into_iter().zip(1..).map(entry));
        // The WITH clauses of outer queries are now one level further away.
        pg_sys::IncrementVarSublevelsUp(rows.cast(), 1, 1);
        partial::make_upper(query, node::subquery_entry(rows), [targets, std::ptr::null_mut(), having]);
        rows
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn over_columns(found: *mut Node, context: *mut std::ffi::c_void) -> *mut Node {
    // SAFETY: the context is the `Columns` of `separate`, and the expressions are only read.
    unsafe {
        let Columns { computed, all } = &mut *context.cast::<Columns>();
        if !pgrx::is_a(found, Tag::T_Var) && !computed.contains(&found) {
            return pg_sys::expression_tree_mutator_impl(found, Some(over_columns), context);
        }
        let at = all.iter().position(|known| pg_sys::equal(known.cast(), found.cast())).unwrap_or_else(|| {
            all.push(found);
            all.len() - 1
        });
        node::var_like(1, at as i16 + 1, found).cast()
    }
}
