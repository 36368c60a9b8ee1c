//! Deparses window definitions.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    constants::Known,
    expression::{Expr, Origin, Shippable, not_shippable},
    functions, interval, number,
    statement::Statement,
    template::Template,
};
use crate::pg::tree::{List, Tree};

/// The supported frame options, apart from offsets and exclusions.
const PLAIN: u32 = pg_sys::FRAMEOPTION_NONDEFAULT
    | pg_sys::FRAMEOPTION_RANGE
    | pg_sys::FRAMEOPTION_ROWS
    | pg_sys::FRAMEOPTION_GROUPS
    | pg_sys::FRAMEOPTION_BETWEEN
    | pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING
    | pg_sys::FRAMEOPTION_END_UNBOUNDED_FOLLOWING
    | pg_sys::FRAMEOPTION_START_CURRENT_ROW
    | pg_sys::FRAMEOPTION_END_CURRENT_ROW;
const OFFSETS: u32 = pg_sys::FRAMEOPTION_START_OFFSET | pg_sys::FRAMEOPTION_END_OFFSET;

impl<'a> Statement<'a> {
    /// Deparses a window function call.
    pub fn window_function(&mut self, call: Tree<'a, pg_sys::WindowFunc>, at: usize) -> Shippable<Expr> {
        let over = self.window_definition(call, at)?;
        self.function_over(call, over, at)
    }

    /// Deparses the window definition of a call, without the enclosing `OVER (…)`.
    pub fn window_definition(&mut self, call: Tree<'a, pg_sys::WindowFunc>, at: usize) -> Shippable<Template> {
        let windows = self.levels[at].query.window_clause();
        let Some(window) = windows.into_iter().find(|window| window.winref() == call.winref()) else {
            return not_shippable("a window function");
        };
        let mut sql = self.window_order(window.partition_clause(), window.order_clause(), at)?;
        if window.partition_clause().is_empty() && window.order_clause().is_empty() {
            // DuckDB 1.5.5 can crash on a window with neither clause if a UNION below it has an empty table. That
            // is the case for a new table whose rows are all in the delta.
            sql.push("PARTITION BY TRUE");
        }
        let options = window.frame_options() as u32;
        if options & pg_sys::FRAMEOPTION_NONDEFAULT == 0 {
            return Ok(sql);
        }
        let exclusions = [
            (pg_sys::FRAMEOPTION_EXCLUDE_CURRENT_ROW, " EXCLUDE CURRENT ROW"),
            (pg_sys::FRAMEOPTION_EXCLUDE_GROUP, " EXCLUDE GROUP"),
            (pg_sys::FRAMEOPTION_EXCLUDE_TIES, " EXCLUDE TIES"),
        ];
        let exclusion = exclusions.into_iter().find(|(option, _)| options & option != 0).map(|(_, text)| text);
        if options & !(PLAIN | OFFSETS | pg_sys::FRAMEOPTION_EXCLUSION) != 0 {
            return not_shippable("an unsupported window frame");
        }
        let units = [(pg_sys::FRAMEOPTION_ROWS, "ROWS"), (pg_sys::FRAMEOPTION_GROUPS, "GROUPS")];
        let unit = units.into_iter().find(|(option, _)| options & option != 0).map_or("RANGE", |(_, unit)| unit);
        if unit == "GROUPS" && !sql.display().contains(" ORDER BY ") {
            return not_shippable("a GROUPS frame over constants");
        }
        let range_key = match window.order_clause().to_vec()[..] {
            [clause] if unit == "RANGE" && options & OFFSETS != 0 => {
                let entry = clause.target_in(self.levels[at].query.target_list());
                Some(self.expression(entry.expr(), at)?)
            }
            _ => None,
        };
        sql.push(&format!(" {unit} BETWEEN "));
        sql.push(&self.frame_bound(
            range_key.as_ref(),
            options,
            window.start_offset(),
            [
                (pg_sys::FRAMEOPTION_START_UNBOUNDED_PRECEDING, "UNBOUNDED PRECEDING"),
                (pg_sys::FRAMEOPTION_START_CURRENT_ROW, "CURRENT ROW"),
                (pg_sys::FRAMEOPTION_START_OFFSET_PRECEDING, "PRECEDING"),
                (pg_sys::FRAMEOPTION_START_OFFSET_FOLLOWING, "FOLLOWING"),
            ],
        )?);
        sql.push(" AND ");
        sql.push(&self.frame_bound(
            range_key.as_ref(),
            options,
            window.end_offset(),
            [
                (pg_sys::FRAMEOPTION_END_UNBOUNDED_FOLLOWING, "UNBOUNDED FOLLOWING"),
                (pg_sys::FRAMEOPTION_END_CURRENT_ROW, "CURRENT ROW"),
                (pg_sys::FRAMEOPTION_END_OFFSET_PRECEDING, "PRECEDING"),
                (pg_sys::FRAMEOPTION_END_OFFSET_FOLLOWING, "FOLLOWING"),
            ],
        )?);
        sql.push(exclusion.unwrap_or_default());
        Ok(sql)
    }

    /// Deparses `PARTITION BY … ORDER BY …`.
    pub fn window_order(
        &mut self,
        partition: List<'a, pg_sys::SortGroupClause>,
        order: List<'a, pg_sys::SortGroupClause>,
        at: usize,
    ) -> Shippable<Template> {
        let targets = self.levels[at].query.target_list();
        let (mut keys, mut terms) = (Template::default(), 0);
        for clause in partition {
            let expression = clause.target_in(targets).expr();
            let key = self.expression(expression, at)?;
            if key.is_known() {
                continue;
            }
            if !functions::is_groupable(key.ty, expression.collation()) {
                return not_shippable("PARTITION BY on an unsupported type or collation");
            }
            keys.push(if terms == 0 { "" } else { ", " });
            // The engine would restore a column from its key, without the sign of a zero.
            let is_float = super::expression::has_wrong_bounds(key.ty);
            let key = if key.is_packed() { number::order_key(&key)? } else { key.sql };
            keys.append(if is_float { Template::format("coalesce({}, NULL)", &[&key]) } else { key });
            terms += 1;
        }
        let windows = self.levels[at].query.window_clause().len();
        let mut sql = match (terms, windows) {
            (0, _) => keys,
            // The engine treats the key lists (a, a) and (a, b) as equal, and its optimizer can merge two keys into
            // one.
            (2.., 2..) => Template::format("PARTITION BY row({})", &[&keys]),
            _ => Template::format("PARTITION BY {}", &[&keys]),
        };
        terms = 0;
        for clause in order {
            // A key of the partition is the same for all its rows. DISTINCT ON always sorts by these first.
            let is_constant = partition.iter().any(|key| key.tle_sort_group_ref() == clause.tle_sort_group_ref());
            if is_constant && self.levels[at].query.has_distinct_on() {
                continue;
            }
            let expression = clause.target_in(targets).expr();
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

    /// Deparses one frame bound, using the first of `choices` that is set in `options`. `range_key` is the sort key of a
    /// RANGE frame with an offset.
    fn frame_bound(
        &mut self,
        range_key: Option<&Expr>,
        options: u32,
        offset: Option<Tree<'a>>,
        choices: [(u32, &str); 4],
    ) -> Shippable<String> {
        use ColumnType::*;
        let Some((option, text)) = choices.into_iter().find(|(option, _)| options & option != 0) else {
            return not_shippable("an unsupported window frame");
        };
        if option & OFFSETS == 0 {
            return Ok(text.to_owned());
        }
        let offset = offset.and_then(Known::check).map(|offset| self.known(offset)).transpose()?;
        let count = offset.as_ref().and_then(|offset| match &offset.origin {
            Origin::Constant(text, _) => text.parse::<u32>().ok().map(|count| count.to_string()),
            _ => None,
        });
        let amount = match range_key.map(|key| (key.ty, key.is_known())) {
            None => count,
            Some((Int2 | Int4 | Int8, false)) => count.filter(|count| count.len() < 10),
            // The days of a `timestamptz` depend on the time zone.
            Some((ty @ (Date | Timestamp | Timestamptz), false)) => offset
                .and_then(|offset| interval::constant_micros(&offset, ty != Timestamptz))
                .map(|micros| format!("to_microseconds({micros})")),
            _ => None,
        };
        let Some(amount) = amount else { return not_shippable("an unsupported offset of a window frame") };
        if range_key.is_some() {
            self.fallible("a window frame with a RANGE offset")?;
        }
        Ok(format!("{amount} {text}"))
    }
}
