//! Window functions: ranks, and aggregates over a window.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    compare,
    expression::{Expr, Shippable, not_shippable},
    functions,
    statement::Statement,
    template::Template,
};
use crate::pg::node;

/// What a window function's frame may be made of.
const PLAIN: u32 = pg_sys::FRAMEOPTION_NONDEFAULT
    | pg_sys::FRAMEOPTION_RANGE
    | pg_sys::FRAMEOPTION_ROWS
    | pg_sys::FRAMEOPTION_BETWEEN
    | pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING
    | pg_sys::FRAMEOPTION_END_UNBOUNDED_FOLLOWING
    | pg_sys::FRAMEOPTION_START_CURRENT_ROW
    | pg_sys::FRAMEOPTION_END_CURRENT_ROW;
const OFFSETS: u32 = pg_sys::FRAMEOPTION_START_OFFSET | pg_sys::FRAMEOPTION_END_OFFSET;

impl Statement {
    /// A window function of the query at `at`.
    ///
    /// # Safety
    /// An expression of that query.
    pub unsafe fn window_function(&mut self, call: *mut pg_sys::WindowFunc, at: usize) -> Shippable<Expr> {
        // SAFETY: a node of the query.
        unsafe {
            let over = self.window_of(call, at)?;
            if (*call).winagg {
                return self.aggregate_over(call, over, at);
            }
            let name = match (*call).winfnoid.to_u32() {
                pg_sys::F_ROW_NUMBER => "row_number",
                pg_sys::F_RANK_ => "rank",
                pg_sys::F_DENSE_RANK_ => "dense_rank",
                other => {
                    let name = compare::function_name(pg_sys::Oid::from(other));
                    return not_shippable(format!("the window function {name}"));
                }
            };
            let sql = Template::format(&format!("{name}() OVER ({{}})"), &[&over]);
            Ok(Expr::computed(sql, ColumnType::Int8))
        }
    }

    /// What stands in the parentheses behind OVER.
    ///
    /// # Safety
    /// An expression of the query at `at`.
    pub unsafe fn window_of(&mut self, call: *mut pg_sys::WindowFunc, at: usize) -> Shippable<Template> {
        // SAFETY: a node of the query, which has the window.
        unsafe {
            let windows = node::members::<pg_sys::WindowClause>((*self.levels[at].query).windowClause);
            let Some(window) = windows.into_iter().find(|window| (**window).winref == (*call).winref) else {
                return not_shippable("a window function");
            };
            let mut sql = self.window_order((*window).partitionClause, (*window).orderClause, at)?;
            if (*window).partitionClause.is_null() && (*window).orderClause.is_null() {
                // The engine may end over an empty table in a UNION, which a new one with waiting rows is, if there is neither
                // (DuckDB 1.5.5).
                sql.push("PARTITION BY TRUE");
            }
            let options = (*window).frameOptions as u32;
            if options & pg_sys::FRAMEOPTION_NONDEFAULT == 0 {
                return Ok(sql);
            }
            let is_of_rows = options & pg_sys::FRAMEOPTION_ROWS != 0;
            if options & !(PLAIN | OFFSETS) != 0 || (options & OFFSETS != 0 && !is_of_rows) {
                return not_shippable("a window with GROUPS, EXCLUDE, or RANGE of values");
            }
            sql.push(if is_of_rows { " ROWS BETWEEN " } else { " RANGE BETWEEN " });
            sql.push(&end(
                options,
                (*window).startOffset,
                [
                    (pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING, "UNBOUNDED PRECEDING"),
                    (pg_sys::FRAMEOPTION_START_CURRENT_ROW, "CURRENT ROW"),
                    (pg_sys::FRAMEOPTION_START_OFFSET_PRECEDING, "PRECEDING"),
                    (pg_sys::FRAMEOPTION_START_OFFSET_FOLLOWING, "FOLLOWING"),
                ],
            )?);
            sql.push(" AND ");
            sql.push(&end(
                options,
                (*window).endOffset,
                [
                    (pg_sys::FRAMEOPTION_END_UNBOUNDED_FOLLOWING, "UNBOUNDED FOLLOWING"),
                    (pg_sys::FRAMEOPTION_END_CURRENT_ROW, "CURRENT ROW"),
                    (pg_sys::FRAMEOPTION_END_OFFSET_PRECEDING, "PRECEDING"),
                    (pg_sys::FRAMEOPTION_END_OFFSET_FOLLOWING, "FOLLOWING"),
                ],
            )?);
            Ok(sql)
        }
    }

    /// `PARTITION BY … ORDER BY …`, for lists of SortGroupClauses.
    ///
    /// # Safety
    /// They are of the query at `at`.
    pub unsafe fn window_order(
        &mut self,
        partition: *mut pg_sys::List,
        order: *mut pg_sys::List,
        at: usize,
    ) -> Shippable<Template> {
        // SAFETY: the caller's promise.
        unsafe {
            let targets = (*self.levels[at].query).targetList;
            let (mut keys, mut terms) = (Template::default(), 0);
            for clause in node::members::<pg_sys::SortGroupClause>(partition) {
                let expression: *mut pg_sys::Node = (*pg_sys::get_sortgroupclause_tle(clause, targets)).expr.cast();
                let key = self.expression(expression, at)?;
                if key.is_known() {
                    continue;
                }
                if !key.is_close() || !functions::is_groupable(key.ty, pg_sys::exprCollation(expression)) {
                    return not_shippable("PARTITION BY of this type");
                }
                keys.push(if terms == 0 { "" } else { ", " });
                keys.append(key.sql);
                terms += 1;
            }
            let windows = node::members::<pg_sys::WindowClause>((*self.levels[at].query).windowClause).len();
            let mut sql = match (terms, windows) {
                (0, _) => keys,
                // The engine takes the key lists (a, a) and (a, b) for equal, and its optimizer can turn two keys into one.
                (2.., 2..) => Template::format("PARTITION BY row({})", &[&keys]),
                _ => Template::format("PARTITION BY {}", &[&keys]),
            };
            terms = 0;
            for clause in node::members::<pg_sys::SortGroupClause>(order) {
                let expression = (*pg_sys::get_sortgroupclause_tle(clause, targets)).expr.cast();
                let key = self.expression(expression, at)?;
                if key.is_known() {
                    continue;
                }
                sql.push(if terms == 0 { " ORDER BY " } else { ", " });
                sql.append(self.order(clause, at, key)?);
                terms += 1;
            }
            Ok(sql)
        }
    }
}

/// One end of a frame: the first of the choices that the options have.
unsafe fn end(options: u32, offset: *mut pg_sys::Node, choices: [(u32, &str); 4]) -> Shippable<String> {
    let Some((option, text)) = choices.into_iter().find(|(option, _)| options & option != 0) else {
        return not_shippable("a window of a rare kind");
    };
    if option & OFFSETS == 0 {
        return Ok(text.to_owned());
    }
    // SAFETY: the tag is checked before the cast; the offset of ROWS is a bigint.
    let rows = unsafe {
        node::cast::<pg_sys::Const, _>(offset, pg_sys::NodeTag::T_Const)
            .filter(|constant| !(**constant).constisnull)
            .map(|constant| (*constant).constvalue.value() as i64)
    };
    match rows {
        Some(rows) if rows >= 0 => Ok(format!("{rows} {text}")),
        _ => not_shippable("a window whose size is known when the statement runs"),
    }
}
