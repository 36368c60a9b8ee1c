//! Prepares, during planning, the query that PostgreSQL runs if the engine fails.

use pgrx::pg_sys::{self, NodeTag as Tag};

use super::root::PushedQuery;
use crate::{
    deparse::local_rows,
    pg::{
        expressions::comes_from_nodes,
        node::{self, Step},
        tree::{Tree, Walk},
    },
};

/// Builds a query that returns the same rows as the engine, without the stages that run above the scan.
///
/// # Safety
/// `pushed` was built from `original`, which has not been changed since.
pub unsafe fn query(original: *mut pg_sys::Query, pushed: &PushedQuery) -> *mut pg_sys::Query {
    // SAFETY: only copies are changed, and every clause that remains keeps its target entry.
    unsafe {
        let mut query = node::copy(original);
        if pushed.keeps_distinct {
            (*query).distinctClause = std::ptr::null_mut();
        }
        if pushed.keeps_order && !(*query).hasDistinctOn {
            (*query).sortClause = std::ptr::null_mut();
        }
        // The Limit node above the scan skips the rows of OFFSET, and stops reading.
        if pushed.keeps_order || !(*query).limitOffset.is_null() {
            (*query).limitCount = std::ptr::null_mut();
            (*query).limitOffset = std::ptr::null_mut();
        }
        let columns = node::copy(node::list(pushed.origins.iter().copied()));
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
        query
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
pub unsafe fn restrict(
    root: *mut pg_sys::PlannerInfo,
    query: *mut pg_sys::Query,
    clauses: *mut pg_sys::List,
    relid: i32,
) -> *mut pg_sys::Query {
    // SAFETY: each cast follows a check of the tag, and only copies of the clauses are changed.
    unsafe {
        // The InitPlans of the statement itself run once, so a rescan cannot change their results.
        let top = std::iter::successors(root.as_ref(), |level| level.parent_root.as_ref()).last();
        let init_plans = top.into_iter().flat_map(|top| node::members::<pg_sys::SubPlan>(top.init_plans));
        let fixed: Vec<_> = init_plans.flat_map(|plan| node::integers((*plan).setParam)).collect();
        let needs_plan = &mut |found: *mut pg_sys::Node, _| match (*found).type_ {
            Tag::T_Var if (*found.cast::<pg_sys::Var>()).varno != relid => Step::Found,
            Tag::T_Param
                if comes_from_nodes(Tree::optional(found))
                    && !fixed.contains(&(*found.cast::<pg_sys::Param>()).paramid) =>
            {
                Step::Found
            }
            Tag::T_SubPlan | Tag::T_AlternativeSubPlan | Tag::T_PlaceHolderVar => Step::Found,
            _ => Step::Into,
        };
        let is_portable = |clause: &*mut pg_sys::Node| {
            !(node::walk(*clause, needs_plan) || pg_sys::contain_volatile_functions(*clause))
        };
        let clauses = node::copy(node::list(node::members(clauses).into_iter().filter(is_portable)));
        if clauses.is_null() {
            return query;
        }
        let columns =
            node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter().filter(|entry| !(**entry).resjunk);
        let column = |entry: *mut pg_sys::TargetEntry| {
            let var = node::var_like(1, (*entry).resno, (*entry).expr.cast());
            pg_sys::makeTargetEntry(var.cast(), (*entry).resno, std::ptr::null_mut(), false)
        };
        pg_sys::ChangeVarNodes(clauses.cast(), relid, 1, 0);
        let outer = local_rows::select_from(node::subquery_entry(query));
        (*outer).targetList = node::list(columns.map(column));
        (*(*outer).jointree).quals = pg_sys::make_ands_explicit(clauses).cast();
        outer
    }
}
