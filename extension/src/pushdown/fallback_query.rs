//! Prepares, during planning, the query that PostgreSQL runs if the engine fails.

use pgrx::pg_sys::{self};

use super::root::PushedQuery;
use crate::{
    deparse::local_rows,
    pg::{
        expressions::comes_from_nodes,
        node::{self},
        tree::{Kind, List, Tree, Walk},
    },
};

/// Builds a query that returns the same rows as the engine, without the stages that run above the scan.
///
/// # Safety
/// `pushed` was built from `original`, which has not been changed since.
pub unsafe fn query<'a>(original: Tree<'a, pg_sys::Query>, pushed: &PushedQuery) -> Tree<'a, pg_sys::Query> {
    // SAFETY: only copies are changed, and every clause that remains keeps its target entry.
    unsafe {
        let mut query = original.copy().as_ptr();
        if pushed.keeps_distinct {
            (*query).distinctClause = std::ptr::null_mut();
        }
        if pushed.keeps_order && !(*query).hasDistinctOn {
            (*query).sortClause = std::ptr::null_mut();
        }
        // The Limit node above the scan skips the rows of OFFSET, and stops reading.
        if pushed.keeps_order || !((*query).limitOffset.is_null() || pushed.skips_offset) {
            (*query).limitCount = std::ptr::null_mut();
            (*query).limitOffset = std::ptr::null_mut();
        }
        let columns = node::list(pushed.origins.iter().map(|origin| origin.copy().as_ptr()));
        if !(*query).setOperations.is_null() {
            query = as_subquery(query, columns);
        }
        let windows = node::members::<pg_sys::WindowClause>((*query).windowClause);
        let mut clauses = vec![(*query).groupClause, (*query).distinctClause, (*query).sortClause];
        clauses.extend(windows.iter().flat_map(|window| [(**window).partitionClause, (**window).orderClause]));
        let keys = node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().filter(|entry| {
            clauses
                .iter()
                .any(|list| !pg_sys::get_sortgroupref_clause_noerr((**entry).ressortgroupref, *list).is_null())
        });
        let entry = |column| pg_sys::makeTargetEntry(column, 0, std::ptr::null_mut(), false);
        let mut entries: Vec<_> = node::members(columns).into_iter().map(entry).collect();
        for key in keys {
            // The planner moves a condition below a window or DISTINCT ON only if its column is the key itself.
            let is_key = |column: &&*mut pg_sys::TargetEntry| {
                (***column).ressortgroupref == 0 && pg_sys::equal((***column).expr.cast(), (*key).expr.cast())
            };
            match entries.iter().find(is_key) {
                Some(column) => (**column).ressortgroupref = (*key).ressortgroupref,
                None => entries.push(key),
            }
        }
        for (at, entry) in entries.iter().enumerate() {
            (**entry).resno = at as i16 + 1;
            (**entry).resjunk = at >= pushed.origins.len();
        }
        (*query).targetList = node::list(entries);
        (*query).queryId = 0;
        Tree::new(query)
    }
}

/// A set operation cannot have a target list of its own, so it becomes a subquery. `columns` is changed to refer to
/// that.
unsafe fn as_subquery(inner: *mut pg_sys::Query, columns: *mut pg_sys::List) -> *mut pg_sys::Query {
    // SAFETY: the columns of a set operation refer to its leftmost branch, by the positions of its result.
    unsafe {
        for var in Tree::optional(columns).own_nodes::<pg_sys::Var>() {
            (*var.as_ptr()).varno = 1;
        }
        local_rows::select_from(node::subquery_entry(inner))
    }
}

/// Adds the conditions that PostgreSQL applies above the scan of relation `relid`. Without pushdown, the planner could
/// have applied them first, so that they keep an expression of the query from failing.
///
/// # Safety
/// `query` was made by [`query`], and `clauses` are the scan's conditions.
pub unsafe fn restrict<'a>(
    root: Tree<pg_sys::PlannerInfo>,
    query: Tree<'a, pg_sys::Query>,
    clauses: List<'a>,
    relid: i32,
) -> Tree<'a, pg_sys::Query> {
    // The InitPlans of the statement itself run once, so a rescan cannot change their results.
    let top = std::iter::successors(Some(root), |level| level.parent_root()).last().unwrap_or(root);
    let fixed: Vec<_> = top.init_plans().iter().flat_map(|plan| plan.set_param()).collect();
    let needs_plan = |found: Tree| match found.kind() {
        Kind::Var(var) => var.varno() != relid,
        Kind::Param(parameter) => comes_from_nodes(found) && !fixed.contains(&parameter.paramid()),
        Kind::SubPlan(_) | Kind::AlternativeSubPlan(_) | Kind::PlaceHolderVar(_) => true,
        _ => false,
    };
    let is_portable = |clause: &Tree| !(clause.has_node(needs_plan) || clause.has_volatile_functions());
    let build = query.builder();
    let clauses = build.list(clauses.iter().filter(is_portable).map(Tree::copy));
    if clauses.is_empty() {
        return query;
    }
    let columns = query
        .target_list()
        .iter()
        .filter(|entry| !entry.resjunk())
        .map(|entry| build.unnamed_target(build.var_like(1, entry.resno(), entry.expr()).node(), entry.resno()));
    // SAFETY: only the new query and copies of the clauses are changed, and the subquery has the columns of the scan.
    unsafe {
        pg_sys::ChangeVarNodes(clauses.as_ptr().cast(), relid, 1, 0);
        let outer = local_rows::select_from(build.subquery_entry(query).as_ptr());
        (*outer).targetList = build.list(columns).as_ptr();
        (*(*outer).jointree).quals = build.and(clauses).as_ptr();
        Tree::new(outer)
    }
}
