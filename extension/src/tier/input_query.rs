//! Moves the input of a query into a subquery.

use pgrx::pg_sys::{self, Query};

use super::partial;
use crate::pg::tree::{Tree, or_null};

/// Replaces the columns and the `computed` nodes of an expression with outputs of the subquery, which it adds to `outputs`.
fn over_outputs<'a>(found: Tree<'a>, computed: &[Tree<'a>], outputs: &mut Vec<Tree<'a>>) -> Tree<'a> {
    if !found.is::<pg_sys::Var>() && !computed.contains(&found) {
        // SAFETY: each replacement has the type of the original.
        return unsafe { found.map_children(|child| over_outputs(child, computed, outputs)) };
    }
    let at = outputs.iter().position(|known| known.equals(found)).unwrap_or_else(|| {
        outputs.push(found);
        outputs.len() - 1
    });
    found.builder().var_like(1, at as i16 + 1, found).node()
}

/// Moves WITH, FROM, WHERE and the `computed` nodes of the select list into a subquery, and returns that subquery.
///
/// # Safety
/// `query` may be modified. It has no grouping entry, and no sublink outside of the clauses that move.
pub unsafe fn separate<'a>(query: Tree<'a, Query>, computed: &[Tree<'a>]) -> Tree<'a, Query> {
    let (build, mut outputs) = (query.builder(), Vec::new());
    let [targets, having] =
        [query.target_list().node(), query.having_qual()].map(|part| Some(over_outputs(part?, computed, &mut outputs)));
    let rows = Query {
        commandType: pg_sys::CmdType::CMD_SELECT,
        canSetTag: true,
        rtable: query.rtable().as_ptr(),
        rteperminfos: query.rteperminfos().as_ptr(),
        jointree: or_null(query.jointree()),
        hasRowSecurity: query.has_row_security(),
        cteList: query.cte_list().as_ptr(),
        hasRecursive: query.has_recursive(),
        hasSubLinks: query.has_sub_links(),
        targetList: build.list(outputs.into_iter().zip(1..).map(|(value, at)| build.target(value, at, "c"))).as_ptr(),
        ..Default::default()
    };
    // SAFETY: the subquery takes over the range table, and all references of the query to it are replaced.
    unsafe {
        let rows = build.make(rows);
        (*query.as_ptr()).hasSubLinks = false;
        // The WITH clauses of outer queries are now one level further away.
        pg_sys::IncrementVarSublevelsUp(rows.as_ptr().cast(), 1, 1);
        partial::make_upper(query, build.subquery_entry(rows), [targets, None, having]);
        rows
    }
}
