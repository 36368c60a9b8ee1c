//! GROUP BY with its sets, `GROUPING (…)` and DISTINCT ON.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    expression::{Expr, Shippable, not_shippable},
    functions,
    statement::Statement,
    template::Template,
};
use crate::pg::node;

/// Sets that are written out; GROUP BY CUBE has the square of two for each column.
const SETS_MAX: i32 = 256;

unsafe extern "C-unwind" {
    /// `parser/parse_agg.h`, of which there is no generated binding: lists of the clauses' numbers; none beyond `limit`.
    fn expand_grouping_sets(sets: *mut pg_sys::List, is_distinct: bool, limit: i32) -> *mut pg_sys::List;
}

impl Statement {
    /// Whether rows of the query at `at` are grouped by an expression.
    ///
    /// # Safety
    /// The query is the planner's.
    pub unsafe fn is_group_key(&self, expression: *mut pg_sys::Node, at: usize) -> bool {
        // SAFETY: valid nodes of the query.
        unsafe {
            let query = self.levels[at].query;
            node::members::<pg_sys::SortGroupClause>((*query).groupClause).into_iter().any(|clause| {
                let entry = pg_sys::get_sortgroupclause_tle(clause, (*query).targetList);
                pg_sys::equal((*entry).expr.cast(), expression.cast())
            })
        }
    }

    /// ` GROUP BY …` of the query at `at`, or nothing.
    ///
    /// # Safety
    /// The query is the planner's.
    pub unsafe fn group_by(&mut self, at: usize) -> Shippable<Template> {
        // SAFETY: valid nodes of the query.
        unsafe {
            let query = self.levels[at].query;
            let has_sets = !(*query).groupingSets.is_null();
            let mut keys: Vec<(i32, Template)> = Vec::new();
            for clause in node::members::<pg_sys::SortGroupClause>((*query).groupClause) {
                let entry = pg_sys::get_sortgroupclause_tle(clause, (*query).targetList);
                let sub_selects = self.sub_selects;
                let key = self.expression((*entry).expr.cast(), at)?;
                if self.sub_selects > sub_selects {
                    // It has other names here than where it is selected.
                    return not_shippable("GROUP BY of a sub-select");
                }
                if key.is_known() {
                    // Beside other keys it makes no difference, and the engine would take a number for that of a column.
                    match has_sets {
                        true => return not_shippable("a constant in GROUPING SETS, ROLLUP or CUBE"),
                        false => continue,
                    }
                }
                if !functions::is_groupable(key.ty, pg_sys::exprCollation((*entry).expr.cast()))
                    || !functions::is_uniform(&key)
                {
                    return not_shippable("GROUP BY of this type");
                }
                if has_sets && keys.iter().any(|(_, other)| *other == key.sql) {
                    return not_shippable("two keys of GROUPING SETS, ROLLUP or CUBE that are the same in the engine");
                }
                keys.push(((*clause).tleSortGroupRef as i32, key.sql));
            }
            if has_sets {
                return sets(query, &keys);
            }
            if keys.is_empty() && !(*query).groupClause.is_null() {
                return not_shippable("GROUP BY of constants alone");
            }
            let mut sql = Template::default();
            for (i, (_, key)) in keys.into_iter().enumerate() {
                sql.push(if i == 0 { " GROUP BY " } else { ", " });
                sql.append(key);
            }
            Ok(sql)
        }
    }

    /// `GROUPING (a, b)`: which of these columns a row is not grouped by.
    ///
    /// # Safety
    /// An expression of the query at `at`.
    pub unsafe fn grouping(&mut self, call: *mut pg_sys::GroupingFunc, at: usize) -> Shippable<Expr> {
        // SAFETY: a node of the query.
        unsafe {
            if (*call).agglevelsup != 0 {
                return not_shippable("GROUPING of the query around it");
            }
            if (*self.levels[at].query).groupingSets.is_null() {
                return not_shippable("GROUPING without GROUPING SETS");
            }
            let mut sql = Template::text("grouping(");
            for (i, argument) in node::members::<pg_sys::Node>((*call).args).into_iter().enumerate() {
                sql.push(if i == 0 { "" } else { ", " });
                sql.append(self.expression(argument, at)?.sql);
            }
            sql.push(")");
            Ok(Expr::computed(sql, ColumnType::Int4).loose())
        }
    }

    /// DISTINCT ON as a condition on numbered rows: of rows that come first alike, the engine's own would mix columns.
    ///
    /// # Safety
    /// The query at `at` is the planner's.
    pub unsafe fn distinct_on(&mut self, at: usize) -> Shippable<Template> {
        // SAFETY: valid nodes of the query.
        unsafe {
            let query = self.levels[at].query;
            if (*query).hasWindowFuncs {
                return not_shippable("DISTINCT ON beside window functions");
            }
            let order = self.window_order((*query).distinctClause, (*query).sortClause, at)?;
            Ok(Template::format(" QUALIFY row_number() OVER ({}) = 1", &[&order]))
        }
    }
}

/// ` GROUP BY GROUPING SETS ((a, b), (a), ())`.
unsafe fn sets(query: *mut pg_sys::Query, keys: &[(i32, Template)]) -> Shippable<Template> {
    // SAFETY: the query's own sets; the result is a list of lists of numbers.
    unsafe {
        let sets = expand_grouping_sets((*query).groupingSets, (*query).groupDistinct, SETS_MAX);
        let sets: Vec<Vec<i32>> =
            node::members::<pg_sys::List>(sets).into_iter().map(|set| node::integers(set)).collect();
        if sets.is_empty() {
            return not_shippable("so many GROUPING SETS");
        }
        let mut sql = Template::text(" GROUP BY GROUPING SETS (");
        for (i, set) in sets.iter().enumerate() {
            if sets[..i].contains(set) {
                return not_shippable("the same set of columns twice in GROUPING SETS");
            }
            sql.push(if i == 0 { "(" } else { ", (" });
            for (j, number) in set.iter().enumerate() {
                let Some((_, key)) = keys.iter().find(|(known, _)| known == number) else {
                    return not_shippable("GROUPING SETS");
                };
                sql.push(if j == 0 { "" } else { ", " });
                sql.append(key.clone());
            }
            sql.push(")");
        }
        sql.push(")");
        Ok(sql)
    }
}
