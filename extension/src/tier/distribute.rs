//! Runs a query once for each tier, and combines the two results.
//!
//! `SELECT g, sum(x) FROM events JOIN small … GROUP BY g` becomes `SELECT g, sum(s) FROM (SELECT g, sum(x) AS s FROM hot
//! JOIN small … GROUP BY g UNION ALL SELECT … FROM cold JOIN small …) GROUP BY g`. DISTINCT and LIMIT are likewise applied
//! in each tier and again above them. PostgreSQL then runs the hot part with its indexes and parallel workers, while
//! the engine runs the cold part.
//!
//! This is correct only if each input row derives from exactly one row of the tiered table, and if the rest of the
//! query gives the same rows both times. In `customers LEFT JOIN events`, a customer with only hot events would get an
//! additional null-extended row from the cold branch. [`find_union`] and [`is_repeatable`] rule out such queries.

use pgrx::pg_sys::{self, JoinType, Node, Query, RangeTblEntry};

use super::{
    computed_keys, grouping_sets, key_order, limit,
    partial::{self, Phases},
    quals,
    tiered_table::{self, Tiered},
};
use crate::{
    catalog::vectors,
    pg::{
        compat,
        node::{self, Step},
        tree::Tree,
    },
};

/// Distributes a query if it reads one tiered table and no other cold rows, and reduces the number of rows.
///
/// # Safety
/// `query` is a valid query tree whose tiered tables have been replaced with unions.
pub unsafe fn distribute(query: *mut Query) -> Option<()> {
    // SAFETY: `query` is valid. A copy is modified, and replaces it only after every step has succeeded.
    unsafe {
        let reduces = is_grouped(&*query)
            || !((*query).hasWindowFuncs || (*query).hasTargetSRFs)
                && (limit::has_plain_limit(query) || !(*query).distinctClause.is_null());
        reduces.then_some(())?;
        let (both, _) = over_tiers(query)?;
        *query = *both;
        Some(())
    }
}

/// Distributes a copy of a query that only filters and sorts rows. Returns the copy and its cold part, which the caller must
/// replace before it uses the copy, because [`tiered_table::is_split`] does not recognize such parts.
///
/// # Safety
/// `query` is a valid query tree whose tiered tables have been replaced with unions.
pub unsafe fn filter_each_tier(query: *mut Query) -> Option<(*mut Query, *mut Query)> {
    // SAFETY: the query is valid, and it is only read.
    unsafe {
        let only_filters = !(is_grouped(&*query) || (*query).hasWindowFuncs || (*query).hasTargetSRFs)
            && (*query).distinctClause.is_null()
            && (*query).limitCount.is_null()
            && !(*(*query).jointree).quals.is_null();
        only_filters.then(|| over_tiers(query))?
    }
}

/// Returns a distributed copy of a query, and its cold part.
unsafe fn over_tiers(query: *mut Query) -> Option<(*mut Query, *mut Query)> {
    // SAFETY: `query` is valid, and only copies are modified.
    unsafe {
        if !is_ordinary(query) || find_union(query).is_none() || !is_repeatable(query) {
            return None;
        }
        let (is_grouped, has_limit) = (is_grouped(&*query), limit::has_plain_limit(query));
        let has_sets = !(*query).groupingSets.is_null();
        let upper = compat::flatten_groups(node::copy(query))?;
        let mut phases = Phases::new(None, false);
        let keys =
            if is_grouped { vec![(*upper).groupClause] } else { vec![(*upper).distinctClause, (*upper).sortClause] };
        keys.into_iter().try_for_each(|clauses| phases.add_keys(upper, clauses))?;
        let (targets, having) = (phases.lift((*upper).targetList.cast())?, phases.lift((*upper).havingQual)?);
        if is_grouped && (*upper).hasTargetSRFs {
            return None;
        }
        if has_sets && !(phases.inputs().is_empty() && grouping_sets::can_be_combined(upper)) {
            return None;
        }
        let first_tier = find_union(upper)
            .filter(|(reader, _)| *reader == upper && has_limit && !is_grouped && (*upper).distinctClause.is_null())
            .and_then(|(_, at)| key_order::first_tier(upper, at, &Tiered::of((*quals::entry(upper, at)).relid)?));
        let mut table_entry = std::ptr::null_mut();
        let mut branch = |tier: usize| {
            let lower: *mut Query = node::copy(upper);
            phases.make_lower(lower, is_grouped)?;
            if has_limit && (!is_grouped || is_sorted_by_groups(upper)) {
                (*lower).sortClause = node::copy((*upper).sortClause);
                (*lower).limitCount = limit::rows_needed(upper);
            } else if (*lower).distinctClause.is_null() {
                (*lower).sortClause = std::ptr::null_mut();
            }
            table_entry = read_only_tier(lower, tier)?;
            if tier == 0 {
                computed_keys::hide(lower);
            }
            Some(lower)
        };
        let (hot, cold) = (branch(0)?, branch(1)?);
        let union = node::subquery_entry(union_all([hot, cold]));
        // The entry still stands for the tiered table, whose privileges the branches check.
        ((*union).relid, (*union).relkind, (*union).rellockmode) =
            ((*table_entry).relid, (*table_entry).relkind, (*table_entry).rellockmode);
        (*(*union).eref).aliasname = (*(*table_entry).eref).aliasname;
        partial::make_upper(upper, union, [targets, std::ptr::null_mut(), having]);
        if let Some(first_tier) = first_tier {
            key_order::read_sequentially(upper, (*union).subquery, first_tier);
        }
        if has_sets {
            compat::restore_groups(upper);
        }
        Some((upper, cold))
    }
}

pub fn is_grouped(query: &Query) -> bool {
    query.hasAggs || !query.groupClause.is_null() || !query.havingQual.is_null()
}

/// Whether the first groups of the result are among the first groups of each tier.
pub(super) unsafe fn is_sorted_by_groups(query: *mut Query) -> bool {
    // SAFETY: both lists hold SortGroupClause nodes.
    unsafe {
        let covers = |one, other| {
            node::members::<pg_sys::SortGroupClause>(other)
                .into_iter()
                .all(|key| !pg_sys::get_sortgroupref_clause_noerr((*key).tleSortGroupRef, one).is_null())
        };
        let (groups, order) = ((*query).groupClause, (*query).sortClause);
        let keeps_all_groups =
            (*query).havingQual.is_null() && (*query).distinctClause.is_null() && !(*query).hasWindowFuncs;
        keeps_all_groups
            && (*query).groupingSets.is_null()
            && !groups.is_null()
            && covers(groups, order)
            && covers(order, groups)
    }
}

unsafe fn is_ordinary(query: *mut Query) -> bool {
    // SAFETY: only fields of the valid query are read.
    unsafe {
        (*query).commandType == pg_sys::CmdType::CMD_SELECT
            && (*query).setOperations.is_null()
            && (*query).rowMarks.is_null()
    }
}

/// Whether the rest of a query gives the same rows in both branches, and does not read the lake.
unsafe fn is_repeatable(query: *mut Query) -> bool {
    // SAFETY: the cast follows a check of the tag, and a range table holds entries.
    unsafe {
        let has_obstacle = node::walk(query.cast(), &mut |found, _| {
            let Some(inner) = node::cast::<Query>(found) else { return Step::Into };
            let entries = node::members::<RangeTblEntry>((*inner).rtable);
            let is_unstable = |entry: &*mut RangeTblEntry| {
                (**entry).rtekind == pg_sys::RTEKind::RTE_CTE || !(**entry).tablesample.is_null()
            };
            let is_arbitrary = inner != query
                && (!(*inner).limitCount.is_null() || !(*inner).rowMarks.is_null() || (*inner).hasDistinctOn);
            if is_arbitrary || !(*inner).cteList.is_null() || entries.iter().any(is_unstable) {
                Step::Found
            } else {
                Step::Into
            }
        });
        // A correlated subquery stays intact, so that it can be pushed down with its outer query.
        !has_obstacle
            && foreign_tables(query) == 1
            && !node::is_deep(query.cast())
            && node::outer_references(query) == 0
            && !pg_sys::contain_volatile_functions(query.cast())
    }
}

/// Counts the foreign tables of a query. A subquery that fetches the query vector of a search is worth repeating, so it
/// does not count.
unsafe fn foreign_tables(query: *mut Query) -> usize {
    let mut count = 0;
    // SAFETY: the cast follows a check of the tag, and a range table holds entries.
    unsafe {
        let operands = vectors::sorting_distance(Tree::new(query)).into_iter().flat_map(|(_, operands)| operands);
        let lookups = node::list(operands.filter(|operand| operand.is::<pg_sys::SubLink>()).map(Tree::as_ptr));
        node::walk(query.cast(), &mut |found, _| {
            if let Some(inner) = node::cast::<Query>(found) {
                let entries = node::members::<RangeTblEntry>((*inner).rtable);
                count += entries.iter().filter(|entry| (***entry).relkind as u8 == b'f').count();
            }
            if pg_sys::list_member(lookups, found.cast()) { Step::Past } else { Step::Into }
        });
    }
    count
}

/// Finds the union of a table's tiers such that each row of the query's input derives from exactly one of its rows. Returns
/// the query that reads the union, and its range table index.
pub(super) unsafe fn find_union(query: *mut Query) -> Option<(*mut Query, i32)> {
    // SAFETY: a join tree holds RangeTblRef and JoinExpr nodes, and each cast follows a check of the tag.
    unsafe {
        let mut items = node::members::<Node>((*(*query).jointree).fromlist);
        while let Some(item) = items.pop() {
            if let Some(join) = node::cast::<pg_sys::JoinExpr>(item) {
                items.extend(
                    matches!((*join).jointype, JoinType::JOIN_INNER | JoinType::JOIN_LEFT).then_some((*join).larg),
                );
                items.extend(
                    matches!((*join).jointype, JoinType::JOIN_INNER | JoinType::JOIN_RIGHT).then_some((*join).rarg),
                );
                continue;
            }
            let index = (*item.cast::<pg_sys::RangeTblRef>()).rtindex;
            let entry = quals::entry(query, index);
            let inner = (*entry).subquery;
            if (*entry).rtekind != pg_sys::RTEKind::RTE_SUBQUERY {
                continue;
            }
            if (*entry).relkind as u8 == b'v'
                && !(*inner).setOperations.is_null()
                && !tiered_table::is_split(inner)
                && Tiered::of((*entry).relid).is_some()
            {
                return Some((query, index));
            }
            let clauses = [(*inner).groupClause, (*inner).groupingSets, (*inner).distinctClause, (*inner).sortClause];
            let is_row_by_row = is_ordinary(inner)
                && clauses.iter().all(|clause| clause.is_null())
                && [(*inner).havingQual, (*inner).limitCount, (*inner).limitOffset]
                    .iter()
                    .all(|clause| clause.is_null())
                && !((*inner).hasAggs || (*inner).hasWindowFuncs);
            if let Some(found) = is_row_by_row.then(|| find_union(inner)).flatten() {
                return Some(found);
            }
        }
        None
    }
}

/// Replaces the union by its hot (0) or cold (1) tier, and returns its entry.
unsafe fn read_only_tier(query: *mut Query, tier: usize) -> Option<*mut RangeTblEntry> {
    // SAFETY: the query is a private copy, in which the union has two tiers.
    unsafe {
        let (reader, index) = find_union(query)?;
        let entry = quals::entry(reader, index);
        let side = tiered_table::sides((*entry).subquery)[tier];
        (*entry).subquery = side;
        if tier == 1 {
            // Beside the user's conditions, the cutoff shows when the lake is not needed at all.
            let tiered = Tiered::of((*entry).relid)?;
            let cutoff = tiered.condition(&tiered.cold, index);
            (*(*reader).jointree).quals = pg_sys::make_and_qual(cutoff, (*(*reader).jointree).quals);
            (*(*side).jointree).quals = std::ptr::null_mut();
        }
        Some(entry)
    }
}

unsafe fn union_all(branches: [*mut Query; 2]) -> *mut Query {
    // SAFETY: both branches have the same columns, and all other nodes are new.
    unsafe {
        let entries = node::members::<pg_sys::TargetEntry>((*branches[0]).targetList)
            .into_iter()
            .filter(|entry| !(**entry).resjunk);
        let columns: Vec<_> =
            entries.map(|entry| (entry, node::var_like(1, (*entry).resno, (*entry).expr.cast()))).collect();
        let operation = node::make::<pg_sys::SetOperationStmt>();
        ((*operation).op, (*operation).all) = (pg_sys::SetOperation::SETOP_UNION, true);
        ((*operation).larg, (*operation).rarg) = (node::table_ref(1).cast(), node::table_ref(2).cast());
        (*operation).colTypes = node::oid_list(columns.iter().map(|(_, var)| (**var).vartype));
        (*operation).colTypmods = node::int_list(columns.iter().map(|(_, var)| (**var).vartypmod));
        (*operation).colCollations = node::oid_list(columns.iter().map(|(_, var)| (**var).varcollid));
        let union = node::make::<Query>();
        ((*union).commandType, (*union).canSetTag) = (pg_sys::CmdType::CMD_SELECT, true);
        (*union).rtable = node::list(branches.map(|branch| node::subquery_entry(branch)));
        (*union).jointree = pg_sys::makeFromExpr(std::ptr::null_mut(), std::ptr::null_mut());
        (*union).setOperations = operation.cast();
        let target = |(entry, var): &(*mut pg_sys::TargetEntry, *mut pg_sys::Var)| {
            pg_sys::makeTargetEntry((*var).cast(), (**entry).resno, (**entry).resname, false)
        };
        (*union).targetList = node::list(columns.iter().map(target));
        union
    }
}
