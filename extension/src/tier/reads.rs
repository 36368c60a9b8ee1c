//! Prunes the tiers that a read does not need, and repeats `ORDER BY … LIMIT n` on a single tiered table in each tier.
//! [`distribute`] handles DISTINCT ON and joins. Aggregations wait for pushdown, which knows whether it can send the hot rows.

use pgrx::{is_a, pg_guard, pg_sys};

use super::{
    aggregation::is_aggregation,
    bounds::{self, Bound},
    distribute::distribute,
    key_order,
    limit::{has_plain_limit, rows_needed},
    quals,
    tiered_table::{self, sides},
    values::Values,
};
use crate::{
    catalog::vectors,
    pg::{collation, node, tree::Tree},
};

/// A cheap test of whether a query might read a tiered table.
///
/// # Safety
/// `query` is a valid query tree whose tiered tables have been replaced with unions.
pub unsafe fn may_read(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        if (*query).hasSubLinks || !(*query).cteList.is_null() {
            return true;
        }
        let range_table = (*query).rtable;
        !range_table.is_null()
            && (0..(*range_table).length).any(|i| {
                let entry = pg_sys::list_nth(range_table, i).cast::<pg_sys::RangeTblEntry>();
                (*entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY
                    && (((*entry).relkind as u8 == b'v' && tiered_table::is_union((*entry).subquery))
                        || may_read((*entry).subquery))
            })
    }
}

/// Returns the tiered table that has this cold table, if a query or one of its outer queries reads it.
///
/// # Safety
/// `root` is a valid PlannerInfo.
pub unsafe fn table_of_cold_tier(root: *mut pg_sys::PlannerInfo, cold: pg_sys::Oid) -> Option<tiered_table::Tiered> {
    // SAFETY: the planner's nodes are only read.
    unsafe {
        std::iter::successors(root.as_ref(), |root| root.parent_root.as_ref())
            .flat_map(|root| node::members::<pg_sys::RangeTblEntry>((*root.parse).rtable))
            .filter(|entry| (**entry).relkind as u8 == b'v')
            .find_map(|entry| tiered_table::Tiered::of((*entry).relid).filter(|tiered| tiered.cold.relation == cold))
    }
}

/// Optimizes the reads in a query and all its subqueries.
///
/// # Safety
/// `query` is a valid query tree whose tiered tables have been replaced with unions.
pub unsafe fn optimize(query: *mut pg_sys::Query, values: &Values) {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        for (i, entry) in node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().enumerate() {
            if (*entry).rtekind != pg_sys::RTEKind::RTE_SUBQUERY {
                continue;
            }
            let is_union = (*entry).relkind as u8 == b'v' && tiered_table::is_union((*entry).subquery);
            match is_union.then(|| tiered_table::Tiered::of((*entry).relid)).flatten() {
                Some(tiered) => {
                    let varno = i as i32 + 1;
                    if !prune_tier(query, varno, &tiered, values) {
                        optimize_union_query(query, varno, &tiered);
                    }
                }
                None => optimize((*entry).subquery, values),
            }
        }
        for cte in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
            if let Some(inner) = node::cast::<pg_sys::Query>((*cte).ctequery) {
                optimize(inner, values);
            }
        }
        if (*query).hasSubLinks {
            let flags = pg_sys::QTW_IGNORE_RT_SUBQUERIES | pg_sys::QTW_IGNORE_CTE_SUBQUERIES;
            let context: *const Values = values;
            pg_sys::query_tree_walker_impl(query, Some(sub_links), context.cast_mut().cast(), flags as i32);
        }
        if !is_aggregation(&*query) {
            distribute(query);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn sub_links(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> bool {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        if found.is_null() {
            return false;
        }
        // PostgreSQL ignores the DISTINCT of an EXISTS subquery too, and therefore does not compute its select list. It
        // also ignores a positive LIMIT, which it could no longer do once each tier has its own.
        if let Some(link) = node::cast::<pg_sys::SubLink>(found)
            && (*link).subLinkType == pg_sys::SubLinkType::EXISTS_SUBLINK
            && let Some(query) = node::cast::<pg_sys::Query>((*link).subselect)
            && (*query).limitOffset.is_null()
            && (*query).setOperations.is_null()
        {
            ((*query).distinctClause, (*query).hasDistinctOn) = (std::ptr::null_mut(), false);
            if (*query).rowMarks.is_null() && has_plain_limit(query) && may_read(query) {
                let count = pg_sys::eval_const_expressions(std::ptr::null_mut(), node::copy((*query).limitCount));
                let count = node::cast::<pg_sys::Const>(count);
                if count.is_some_and(|count| (*count).constvalue.value() as i64 > 0) {
                    (*query).limitCount = std::ptr::null_mut();
                }
            }
        }
        if let Some(query) = node::cast::<pg_sys::Query>(found) {
            optimize(query, &*context.cast::<Values>());
            return false;
        }
        pg_sys::expression_tree_walker_impl(found, Some(sub_links), context)
    }
}

/// Optimizes a query whose only FROM item is the union. Returns `None` if it is unchanged.
unsafe fn optimize_union_query(query: *mut pg_sys::Query, varno: i32, tiered: &tiered_table::Tiered) -> Option<()> {
    // SAFETY: `query` is a valid query tree.
    unsafe {
        let [from] = node::members::<pg_sys::Node>((*(*query).jointree).fromlist)[..] else { return None };
        let from: *mut pg_sys::RangeTblRef = node::cast::<pg_sys::RangeTblRef>(from)?;
        let where_clause = (*(*query).jointree).quals;
        let is_plain = (*from).rtindex == varno
            && (*query).commandType == pg_sys::CmdType::CMD_SELECT
            && !(*query).hasAggs
            && (*query).groupClause.is_null()
            && !(*query).hasWindowFuncs
            && !(*query).hasTargetSRFs
            && !(*query).hasSubLinks
            && (*query).groupingSets.is_null()
            && (*query).distinctClause.is_null()
            && (*query).setOperations.is_null()
            && !pg_sys::contain_volatile_functions(where_clause);
        if !is_plain || !(*query).rowMarks.is_null() || node::is_deep(query.cast()) {
            return None;
        }
        // A foreign scan cannot apply these orders, and a pushed-down tier should read only the columns that are used.
        let keys =
            node::members::<pg_sys::Node>(pg_sys::get_sortgrouplist_exprs((*query).sortClause, (*query).targetList));
        let is_linguistic = |collation| collation != pg_sys::InvalidOid && !collation::is_bytewise(collation);
        let needs_pushdown = vectors::sorting_distance(Tree::new(query)).is_some()
            || keys.into_iter().any(|key| is_linguistic(pg_sys::exprCollation(key)));
        needs_pushdown.then(|| distribute(query)).flatten().or_else(|| split_limit(query, varno, tiered))
    }
}

/// Returns whether the WHERE clause may match hot rows and cold rows of the table at `varno`. The answer also holds below an
/// outer join, because a null-extended row has no key and fails a clause that excludes a tier.
unsafe fn matching_tiers(
    query: *mut pg_sys::Query,
    varno: i32,
    tiered: &tiered_table::Tiered,
    values: &Values,
) -> [bool; 2] {
    // SAFETY: `query` is valid, and entry `varno` is the table that `tiered` describes.
    unsafe {
        let where_clause = values.try_fold((*(*query).jointree).quals);
        let may_have_rows = |side| {
            Bound::of_clause(tiered.condition(side, varno))
                .and_then(|bound| bound.needs(where_clause?))
                .is_none_or(|needed| !bounds::is_not_true(values.fold(needed)))
        };
        match !tiered.is_all_hot() && may_have_rows(&tiered.cold) {
            true => [tiered.is_by_rows() || may_have_rows(&tiered.hot), true],
            // If neither tier can match, the hot one is kept, which does not need the engine.
            false => [true, false],
        }
    }
}

/// Whether a query needs no cold row of the table at `varno`, in any execution of its plan.
///
/// # Safety
/// `query` is valid, and entry `varno` is the table that `tiered` describes.
pub unsafe fn reads_only_hot_rows(
    query: *mut pg_sys::Query,
    varno: i32,
    tiered: &tiered_table::Tiered,
    params: pg_sys::ParamListInfo,
) -> bool {
    // SAFETY: the arguments are passed on unchanged.
    unsafe { matching_tiers(query, varno, tiered, &Values::new(params)) == [true, false] }
}

/// If the WHERE clause excludes one tier, replaces the union with the other, which is then planned like a plain table.
unsafe fn prune_tier(query: *mut pg_sys::Query, varno: i32, tiered: &tiered_table::Tiered, values: &Values) -> bool {
    // SAFETY: `query` is valid, and entry `varno` is the expanded table that `tiered` describes.
    unsafe {
        let entry = quals::entry(query, varno);
        let [hot, cold] = sides((*entry).subquery)[..] else { return false };
        (*entry).subquery = match matching_tiers(query, varno, tiered, values) {
            [true, true] => return false,
            [_, false] => hot,
            [false, true] => cold,
        };
        true
    }
}

/// The number of query levels from a query that reads the table down to a tier's query.
const IN_UNION: u32 = 2;

/// Rewrites expressions over the union's columns to use the columns of one tier.
struct TierMapper {
    /// Range table index of the union.
    varno: i32,
    /// The tier's expression for each column.
    columns: Vec<*mut pg_sys::Node>,
    failed: bool,
}

impl TierMapper {
    unsafe fn new(varno: i32, side: *mut pg_sys::Query) -> Self {
        // SAFETY: `side` is a valid branch of the union.
        let columns = unsafe {
            node::members::<pg_sys::TargetEntry>((*side).targetList).into_iter().map(|t| (*t).expr.cast()).collect()
        };
        Self { varno, columns, failed: false }
    }

    /// Rewrites an expression. Returns `None` if it cannot be evaluated in the tier.
    ///
    /// # Safety
    /// `expression` belongs to the query that reads the union, and has no sublinks.
    unsafe fn expression(&mut self, expression: *mut pg_sys::Node) -> Option<*mut pg_sys::Node> {
        // SAFETY: `expression` is valid, and the context is `self`, as the mutator expects.
        let out = unsafe { map_to_tier(expression, (&raw mut *self).cast()) };
        (!self.failed).then_some(out)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn map_to_tier(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> *mut pg_sys::Node {
    // SAFETY: tags are checked before the casts; the context is the Descent of this walk.
    unsafe {
        if found.is_null() {
            return found;
        }
        let mapper = context.cast::<TierMapper>();
        if let Some(var) = node::cast::<pg_sys::Var>(found) {
            if (*var).varlevelsup > 0 {
                let outer: *mut pg_sys::Var = node::copy(var);
                (*outer).varlevelsup += IN_UNION;
                return outer.cast();
            }
            let columns = &(*mapper).columns;
            let column = usize::try_from((*var).varattno - 1).ok().and_then(|at| columns.get(at).copied());
            return match column.filter(|_| (*var).varno == (*mapper).varno) {
                Some(column) => node::copy(column),
                None => {
                    (*mapper).failed = true;
                    found
                }
            };
        }
        if is_a(found, pg_sys::NodeTag::T_Aggref) || is_a(found, pg_sys::NodeTag::T_GroupingFunc) {
            (*mapper).failed = true;
            return found;
        }
        pg_sys::expression_tree_mutator_impl(found, Some(map_to_tier), context)
    }
}

/// For `ORDER BY k LIMIT n OFFSET m` above the union, adds `ORDER BY k LIMIT n + m` to each tier.
unsafe fn split_limit(query: *mut pg_sys::Query, varno: i32, tiered: &tiered_table::Tiered) -> Option<()> {
    // SAFETY: `query` is valid. A copy is modified, and replaces it only after every step has succeeded.
    unsafe {
        has_plain_limit(query).then_some(())?;
        let copied: *mut pg_sys::Query = node::copy(query);
        let entry = quals::entry(copied, varno);
        let limit = rows_needed(copied);
        let first_tier = key_order::first_tier(copied, varno, tiered);
        let mut used = std::ptr::null_mut();
        pg_sys::pull_varattnos((*copied).targetList.cast(), varno as pg_sys::Index, &raw mut used);
        let is_used = |at: i16| pg_sys::bms_is_member(i32::from(at) - pg_sys::FirstLowInvalidHeapAttributeNumber, used);
        for side in sides((*entry).subquery) {
            let mut mapper = TierMapper::new(varno, side);
            // A tier that is pushed down would read all of its outputs.
            node::omit_outputs(side, |at| is_used(0) || is_used(at));
            let condition = mapper.expression((*(*copied).jointree).quals)?;
            let mut order = Vec::new();
            for (i, clause) in node::members::<pg_sys::SortGroupClause>((*copied).sortClause).into_iter().enumerate() {
                let target = pg_sys::get_sortgroupclause_tle(clause, (*copied).targetList);
                if pg_sys::contain_volatile_functions((*target).expr.cast()) {
                    return None;
                }
                let key = mapper.expression((*target).expr.cast())?;
                let position = (*(*side).targetList).length as i16 + 1;
                let junk = pg_sys::makeTargetEntry(key.cast(), position, node::c_string("key"), true);
                (*junk).ressortgroupref = i as pg_sys::Index + 1;
                (*side).targetList = pg_sys::lappend((*side).targetList, junk.cast());
                let below: *mut pg_sys::SortGroupClause = node::copy(clause);
                (*below).tleSortGroupRef = i as pg_sys::Index + 1;
                order.push(below);
            }
            (*side).sortClause = node::list(order);
            (*side).limitCount = node::copy(limit);
            (*side).limitOption = pg_sys::LimitOption::LIMIT_OPTION_COUNT;
            quals::restrict(side, condition);
        }
        (*(*copied).jointree).quals = std::ptr::null_mut();
        if let Some(first_tier) = first_tier {
            key_order::read_sequentially(copied, (*entry).subquery, first_tier);
        }
        *query = *copied;
        Some(())
    }
}
