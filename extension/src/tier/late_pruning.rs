//! Predicts which cold tiers PostgreSQL's own plan would skip, although they are still part of a query.
//!
//! That happens if a condition has `now()` or a parameter, or belongs to a join or an outer query. The prediction only chooses
//! between plans that return the same rows.
//!
//! For example, `WHERE ts > now() - interval '1 hour'` cannot remove the cold tier from a plan, because the plan may be
//! cached and `now()` is not a constant. The executor skips that tier all the same. If the query were pushed down as a
//! whole, it would instead send its hot rows to the engine, and depend on the engine although it reads no cold row.

use pgrx::pg_sys::{self, JoinType, Node, NodeTag as Tag, Query, RangeTblEntry, Var};

use super::{
    aggregation::queries,
    bounds::{self, Bound},
    quals,
    tiered_table::{self, Tiered},
    values::{Values, has_parameters},
};
use crate::pg::{
    compat,
    node::{self, Step},
    subxact,
};

/// Whether a query may do without the cold tier of one of its tables.
///
/// # Safety
/// `query` is a valid query tree, and `params` are those of its statement.
pub unsafe fn may_skip_any(query: *mut Query, params: pg_sys::ParamListInfo) -> bool {
    // SAFETY: the arguments are passed on unchanged.
    unsafe { !skipped(query, params).is_empty() }
}

/// Whether a query may do without any cold rows.
///
/// # Safety
/// `query` is a valid query tree, and `params` are those of its statement.
pub unsafe fn may_skip_all(query: *mut Query, params: pg_sys::ParamListInfo) -> bool {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        let skipped = skipped(query, params);
        !skipped.is_empty() && foreign_tables(query).iter().all(|entry| skipped.contains(entry))
    }
}

unsafe fn foreign_tables(query: *mut Query) -> Vec<*mut RangeTblEntry> {
    // SAFETY: the tree is valid, and a range table holds entries.
    unsafe {
        let entries = queries(query).into_iter().flat_map(|inner| node::members::<RangeTblEntry>((*inner).rtable));
        entries.filter(|entry| (**entry).relkind as u8 == b'f').collect()
    }
}

/// Returns the foreign tables of the cold tiers that the present values exclude, or that unknown parameters could.
unsafe fn skipped(query: *mut Query, params: pg_sys::ParamListInfo) -> Vec<*mut RangeTblEntry> {
    let mut tables = Vec::new();
    // SAFETY: the cast follows a check of the tag, and only copies of the conditions are folded.
    unsafe {
        let excluded_union = |reader: *mut Query, var: *mut Var| {
            let (union, tiered) = table_with_key(reader, var.cast())?;
            let bound = Bound::of_clause(tiered_table::condition_on(&tiered.cold, var.cast()))?;
            let needed = bound.needs(node::list(conditions((*reader).jointree.cast(), (*var).varno)?).cast())?;
            let now = subxact::attempt(|| Values::new(params).fold_now(needed))?;
            (bounds::is_not_true(now) || has_parameters(now)).then_some(union)
        };
        for reader in queries(query) {
            let mut seen = std::collections::HashSet::new();
            node::walk((*reader).jointree.cast(), &mut |found, _| {
                if let Some(var) = node::cast::<Var>(found)
                    && seen.insert(((*var).varlevelsup, (*var).varno, (*var).varattno))
                    && let Some(union) = excluded_union(reader, var)
                {
                    tables.extend(foreign_tables(union));
                }
                if (*found).type_ == Tag::T_Query { Step::Past } else { Step::Into }
            });
        }
    }
    tables
}

/// Returns the tiers and the table whose key an expression is, possibly through subqueries that a condition can enter.
unsafe fn table_with_key(query: *mut Query, expression: *mut Node) -> Option<(*mut Query, Tiered)> {
    // SAFETY: a Var of this level refers to an entry of the range table, and to one of that entry's columns.
    unsafe {
        let var = &*node::cast::<Var>(expression).filter(|var| (**var).varlevelsup == 0)?;
        let (entry, at) = (quals::entry(query, var.varno), usize::try_from(var.varattno - 1).ok()?);
        if let Some(keys) = compat::group_expressions(entry) {
            return table_with_key(query, node::members(keys)[at]);
        }
        let inner = Some((*entry).subquery).filter(|inner| !inner.is_null())?;
        if let Some(tiered) = ((*entry).relkind as u8 == b'v').then(|| Tiered::of((*entry).relid)).flatten() {
            return (tiered.key == var.varattno && !tiered_table::is_split(inner)).then_some((inner, tiered));
        }
        let is_closed = (*inner).hasWindowFuncs
            || (*inner).hasDistinctOn
            || !((*inner).limitCount.is_null() && (*inner).limitOffset.is_null() && (*inner).groupingSets.is_null());
        let output = *node::members::<pg_sys::TargetEntry>((*inner).targetList).get(at).filter(|_| !is_closed)?;
        table_with_key(inner, (*output).expr.cast())
    }
}

/// Returns the conditions of a join tree that restrict the entry `index`, if the tree has that entry. Some may be null.
unsafe fn conditions(item: *mut Node, index: i32) -> Option<Vec<*mut Node>> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let below = |item: *mut Node, own: Option<*mut Node>| {
            conditions(item, index).map(|found| found.into_iter().chain(own).collect::<Vec<_>>())
        };
        if let Some(from) = node::cast::<pg_sys::FromExpr>(item) {
            return node::members::<Node>((*from).fromlist)
                .into_iter()
                .find_map(|item| below(item, Some((*from).quals)));
        }
        if let Some(join) = node::cast::<pg_sys::JoinExpr>(item) {
            let own = |outer| [JoinType::JOIN_INNER, outer].contains(&(*join).jointype).then_some((*join).quals);
            return below((*join).larg, own(JoinType::JOIN_RIGHT))
                .or_else(|| below((*join).rarg, own(JoinType::JOIN_LEFT)));
        }
        ((*node::cast::<pg_sys::RangeTblRef>(item)?).rtindex == index).then(Vec::new)
    }
}
