//! Turns `SELECT s.id, s.name, sum(…) … GROUP BY s.id` into `… GROUP BY s.id, s.name`.
//!
//! PostgreSQL lets a query that groups by a primary key use the other columns of that table, and ORMs rely on it. The engine
//! knows no keys, and accepts only the columns that are named. Naming them changes no group.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, Query, Var};

use crate::pg::{
    catalog, node, syscache,
    tree::{Kind, Step, Tree, Walk},
};

/// Adds the keys to each query of a statement for which `is_wanted` holds.
pub fn add_all<'a>(statement: Tree<'a, Query>, is_wanted: impl Fn(Tree<'a, Query>) -> bool) {
    statement.for_each_query(|query| {
        if !query.constraint_deps().is_empty() && query.grouping_sets().is_empty() && is_wanted(query) {
            add(query);
        }
    });
}

/// The query keeps its dependence on the primary keys unless all those columns could be added.
fn add(query: Tree<Query>) {
    let (keys, mut constraints) = (keys(query), null_mut());
    let listed = query.builder().list(keys.iter().copied()).as_ptr();
    let mut is_complete = true;
    for target in query.target_list().iter() {
        let is_key = query.group_clause().iter().any(|key| key.target_in(query.target_list()) == target);
        if !is_key && target.expr().has_node(|found| found.downcast::<Var>().is_some_and(|var| var.varattno() == 0)) {
            // SAFETY: the new expression has the type and the value of the old one.
            unsafe { (*target.as_ptr()).expr = without_whole_rows(query, target.expr()).as_ptr().cast() };
        }
    }
    for column in unaggregated_columns(query) {
        let (index, entry) = (column.varno(), query.entry(column.varno()));
        // PostgreSQL accepts the key of an inheritance parent, although its children may repeat it with other values.
        let has_children = || syscache::class(entry.relid()).is_some_and(|class| class.relhassubclass);
        if entry.inh() && entry.relkind() == b'r' && has_children() {
            is_complete = false;
            continue;
        }
        let table = entry.relid();
        // SAFETY: the list holds the keys of this query, and the function appends OIDs to the other one.
        let is_dependent = table != pg_sys::InvalidOid
            && unsafe { pg_sys::check_functional_grouping(table, index as _, 0, listed, &raw mut constraints) };
        if is_dependent && !keys.iter().any(|key| key.equals(column)) {
            is_complete &= column.varattno() > 0 && add_key(query, column);
        }
    }
    // SAFETY: the list is NIL or holds OIDs, and the planner does not read the field.
    unsafe {
        let found = node::oids(constraints);
        if is_complete && query.constraint_deps().iter().all(|constraint| found.contains(&constraint)) {
            (*query.as_ptr()).constraintDeps = null_mut();
        }
    }
}

/// Replaces the whole row of a heap table, as in `to_jsonb(s)`, with `ROW(s.id, s.name)`, so that its columns can become keys.
fn without_whole_rows<'a>(query: Tree<'a, Query>, expression: Tree<'a>) -> Tree<'a> {
    match expression.kind() {
        Kind::Aggref(_) | Kind::GroupingFunc(_) | Kind::SubLink(_) => expression,
        Kind::Var(var) => row_of_columns(query, var).unwrap_or(expression),
        // SAFETY: each child keeps its type.
        _ => unsafe { expression.map_children(|child| without_whole_rows(query, child)) },
    }
}

/// A row of NULLs would differ from the NULL of an outer join, and a null test would count a dropped column.
fn row_of_columns<'a>(query: Tree<'a, Query>, var: Tree<'a, Var>) -> Option<Tree<'a>> {
    (var.varattno() == 0 && var.varlevelsup() == 0 && var.varnullingrels().is_empty()).then_some(())?;
    let (entry, build) = (query.entry(var.varno()), query.builder());
    (entry.rtekind() == pg_sys::RTEKind::RTE_RELATION && var.vartype() != pg_sys::RECORDOID).then_some(())?;
    let numbers = catalog::with_relation(entry.relid(), pg_sys::NoLock, |table| {
        let number = |column: &pg_sys::FormData_pg_attribute| (!column.attisdropped).then_some(column.attnum);
        table.descriptor().attributes().map(number).collect::<Option<Vec<_>>>()
    })?;
    let row = build.row(numbers.into_iter().map(|number| build.column(var.varno(), entry.relid(), number).node()));
    // SAFETY: the row is new, and has the fields of the table's type, which supplies their names.
    let fields = unsafe { &mut *row.as_ptr().cast::<pg_sys::RowExpr>() };
    (fields.row_typeid, fields.colnames) = (var.vartype(), null_mut());
    Some(row)
}

/// Returns the expressions of GROUP BY. Since PostgreSQL 18, the select list only refers to them.
fn keys(query: Tree<Query>) -> Vec<Tree> {
    let listed = || query.group_clause().iter().map(|key| key.target_in(query.target_list()).expr()).collect();
    query.rtable().iter().find_map(Tree::group_expressions).map_or_else(listed, |keys| keys.to_vec())
}

/// Returns copies of the distinct columns that the select list and HAVING use outside of aggregates, also in subqueries.
fn unaggregated_columns(query: Tree<Query>) -> Vec<Tree<Var>> {
    let mut columns: Vec<Tree<Var>> = Vec::new();
    for part in [query.target_list().node(), query.having_qual()] {
        part.walk(|found, depth| match found.kind() {
            Kind::Aggref(call) if call.agglevelsup() == depth => Step::Past,
            Kind::Var(var) if var.varlevelsup() == depth => {
                let column = var.copy();
                // SAFETY: the copy refers to the same column from the level of the query.
                unsafe { (*column.as_ptr()).varlevelsup = 0 };
                if !columns.iter().any(|known| known.equals(column)) {
                    columns.push(column);
                }
                Step::Past
            }
            _ => Step::Into,
        });
    }
    columns
}

/// Returns false for a type that cannot be both sorted and hashed, which would restrict the planner's choice.
fn add_key<'a>(query: Tree<'a, Query>, column: Tree<'a, Var>) -> bool {
    // SAFETY: the operators are those of the column's type, and the new clause refers to an entry of the select list.
    unsafe {
        let key = &mut *node::make::<pg_sys::SortGroupClause>();
        let (less, equal, hashable) = (&raw mut key.sortop, &raw mut key.eqop, &raw mut key.hashable);
        pg_sys::get_sort_group_operators(column.vartype(), false, false, false, less, equal, null_mut(), hashable);
        if key.sortop == pg_sys::InvalidOid || !key.hashable {
            return false;
        }
        let (targets, fields) = (query.target_list(), query.as_ptr());
        let entry = targets.iter().find(|entry| entry.expr().equals(column)).map(Tree::as_ptr).unwrap_or_else(|| {
            let hidden = pg_sys::makeTargetEntry(column.as_ptr().cast(), targets.len() as i16 + 1, null_mut(), true);
            (*fields).targetList = pg_sys::lappend(targets.as_ptr(), hidden.cast());
            hidden
        });
        key.tleSortGroupRef = pg_sys::assignSortGroupRef(entry, (*fields).targetList);
        (*fields).groupClause = pg_sys::lappend((*fields).groupClause, std::ptr::from_mut(key).cast());
    }
    true
}
