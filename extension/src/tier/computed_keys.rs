//! Keeps the planner from overestimating the groups of the hot tier.
//!
//! For `GROUP BY date_trunc('hour', ts)`, the planner expects as many groups as `ts` has values, and then sorts all rows
//! in one process. If a subquery computes the key, the planner assumes a moderate number of groups instead, and chooses
//! hash aggregation with parallel workers. Should there be many groups after all, that plan spills to disk.

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, NodeTag as Tag, Query, TargetEntry},
};

use super::partial;
use crate::pg::node;

/// Moves the FROM and WHERE clauses and the computed keys of a grouped query into a subquery.
///
/// # Safety
/// `query` is a lower query of [`partial::Phases`] that may be modified.
pub unsafe fn hide(query: *mut Query) {
    // SAFETY: the clauses refer to the target list, and the subquery is a shallow copy with its own lists.
    unsafe {
        let is_computed = |clause: &*mut pg_sys::SortGroupClause| {
            let entry = pg_sys::get_sortgroupclause_tle(*clause, (*query).targetList);
            partial::image_operand(*clause, entry).is_none() && (*(*entry).expr).type_ != Tag::T_Var
        };
        let keys: Vec<_> = node::members((*query).groupClause).into_iter().filter(is_computed).collect();
        if keys.is_empty() || (*query).hasSubLinks {
            return;
        }
        let mut columns: Vec<*mut Node> = Vec::new();
        for entry in node::members::<TargetEntry>((*query).targetList) {
            let is_key = keys.iter().any(|key| (**key).tleSortGroupRef == (*entry).ressortgroupref);
            let expression = (*entry).expr.cast();
            (*entry).expr = match is_key {
                true => column(&mut columns, expression),
                false => over_columns(expression, (&raw mut columns).cast()),
            }
            .cast();
        }
        let rows: *mut Query = node::make(Tag::T_Query);
        ((*rows).commandType, (*rows).canSetTag) = (pg_sys::CmdType::CMD_SELECT, true);
        ((*rows).rtable, (*rows).rteperminfos) = ((*query).rtable, (*query).rteperminfos);
        ((*rows).jointree, (*rows).hasRowSecurity) = ((*query).jointree, (*query).hasRowSecurity);
        let entry =
            |(value, at): (*mut Node, i16)| pg_sys::makeTargetEntry(value.cast(), at, node::c_string("c"), false);
        (*rows).targetList = node::list(columns.into_iter().zip(1..).map(entry));
        // Without row marks, this flag only keeps the planner from pulling up the subquery.
        (*rows).hasForUpdate = true;
        let targets = (*query).targetList.cast();
        partial::make_upper(query, node::subquery_entry(rows), [targets, std::ptr::null_mut(), std::ptr::null_mut()]);
    }
}

/// Returns a reference to the subquery's column for an expression.
unsafe fn column(columns: &mut Vec<*mut Node>, expression: *mut Node) -> *mut Node {
    // SAFETY: all expressions are valid, and are only read.
    unsafe {
        let at = columns.iter().position(|known| pg_sys::equal(known.cast(), expression.cast())).unwrap_or_else(|| {
            columns.push(expression);
            columns.len() - 1
        });
        node::var_like(1, at as i16 + 1, expression).cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn over_columns(found: *mut Node, columns: *mut std::ffi::c_void) -> *mut Node {
    // SAFETY: the context is the list of columns in `hide`.
    unsafe {
        match found.as_ref().map(|node| node.type_) {
            None => found,
            Some(Tag::T_Var) => column(&mut *columns.cast(), found),
            Some(_) => pg_sys::expression_tree_mutator_impl(found, Some(over_columns), columns),
        }
    }
}
