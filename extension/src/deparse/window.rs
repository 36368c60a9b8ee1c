//! Deparses ranking functions and aggregates over a window.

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

/// The supported frame options, apart from offsets.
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
    /// Deparses a window function call.
    ///
    /// # Safety
    /// The node is a valid expression of the query at level `at`.
    pub unsafe fn window_function(&mut self, call: *mut pg_sys::WindowFunc, at: usize) -> Shippable<Expr> {
        // SAFETY: the node and its children are valid expressions of the query at level `at`.
        unsafe {
            let over = self.window_definition(call, at)?;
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

    /// Deparses the window definition of a call, without the enclosing `OVER (…)`.
    ///
    /// # Safety
    /// The node is a valid expression of the query at level `at`.
    pub unsafe fn window_definition(&mut self, call: *mut pg_sys::WindowFunc, at: usize) -> Shippable<Template> {
        // SAFETY: `call` and the window clauses are valid nodes of the query at level `at`.
        unsafe {
            let windows = node::members::<pg_sys::WindowClause>((*self.levels[at].query).windowClause);
            let Some(window) = windows.into_iter().find(|window| (**window).winref == (*call).winref) else {
                return not_shippable("a window function");
            };
            let mut sql = self.window_order((*window).partitionClause, (*window).orderClause, at)?;
            if (*window).partitionClause.is_null() && (*window).orderClause.is_null() {
                // DuckDB 1.5.5 can crash on a window with neither clause if a UNION below it has an empty table. That
                // is the case for a new table whose rows are all in the delta.
                sql.push("PARTITION BY TRUE");
            }
            let options = (*window).frameOptions as u32;
            if options & pg_sys::FRAMEOPTION_NONDEFAULT == 0 {
                return Ok(sql);
            }
            let is_rows_frame = options & pg_sys::FRAMEOPTION_ROWS != 0;
            if options & !(PLAIN | OFFSETS) != 0 || (options & OFFSETS != 0 && !is_rows_frame) {
                return not_shippable("a window frame with GROUPS, EXCLUDE or a RANGE offset");
            }
            sql.push(if is_rows_frame { " ROWS BETWEEN " } else { " RANGE BETWEEN " });
            sql.push(&frame_bound(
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
            sql.push(&frame_bound(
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

    /// Deparses `PARTITION BY … ORDER BY …`.
    ///
    /// # Safety
    /// `partition` and `order` are lists of SortGroupClause nodes of the query at level `at`.
    pub unsafe fn window_order(
        &mut self,
        partition: *mut pg_sys::List,
        order: *mut pg_sys::List,
        at: usize,
    ) -> Shippable<Template> {
        // SAFETY: `partition` and `order` are lists of SortGroupClause nodes of the query at level `at`.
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
                    return not_shippable("PARTITION BY on an unsupported type or collation");
                }
                keys.push(if terms == 0 { "" } else { ", " });
                keys.append(key.sql);
                terms += 1;
            }
            let windows = node::members::<pg_sys::WindowClause>((*self.levels[at].query).windowClause).len();
            let mut sql = match (terms, windows) {
                (0, _) => keys,
                // The engine treats the key lists (a, a) and (a, b) as equal, and its optimizer can merge two keys into
                // one.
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

/// Deparses one frame bound, using the first of `choices` that is set in `options`.
unsafe fn frame_bound(options: u32, offset: *mut pg_sys::Node, choices: [(u32, &str); 4]) -> Shippable<String> {
    let Some((option, text)) = choices.into_iter().find(|(option, _)| options & option != 0) else {
        return not_shippable("an unsupported window frame");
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
        _ => not_shippable("a window frame offset that is not a non-negative constant"),
    }
}
