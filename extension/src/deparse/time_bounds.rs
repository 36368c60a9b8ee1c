//! Compares a date or time column with a value of another such type, as in `ts < current_date - 550`.
//!
//! The engine skips files only by comparisons of a bare column with values of its own type, and a cast of either side can
//! fail where PostgreSQL's operator does not. The scan therefore works out, as it starts, which values of the column satisfy
//! the comparison. That is not always one range: a local time that a change of the clock has skipped is taken for a later
//! instant than the times that follow it.
//!
//! The result can change only at a few values, and PostgreSQL's own operator is asked at each of them. The lake holds no
//! infinite values. The rows of a function can, so PostgreSQL compares those.

use coldfront_core::{
    epoch::{DAY_MICROS, EPOCH_MICROS},
    types::ColumnType,
};
use pgrx::pg_sys::{self, Datum};
use serde::{Deserialize, Serialize};

use super::{
    constants::Known,
    expression::{Expr, Shippable, not_shippable},
    literal,
    statement::Statement,
    template::{Piece, Template},
};
use crate::pg::{functions, tree::Tree, zone};

const SECOND_MICROS: i64 = 1_000_000;
/// PostgreSQL's first day, which is that of dates and timestamps alike, and the first day after its timestamps.
const FIRST_DAY: i64 = -2_451_545;
const END_DAY: i64 = 106_751_983;
/// No zone is this far from UTC. A POSIX specification allows a week.
const OFFSET_MAX_SECONDS: i64 = 9 * 86_400;

/// The condition `column operator value`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeBound {
    /// The SQL of the column.
    column: String,
    column_type: ColumnType,
    symbol: String,
    /// The function of the operator.
    function: u32,
    /// The number of the run-time value.
    pub value: usize,
    value_type: ColumnType,
}

fn time_type(expression: Tree) -> Option<ColumnType> {
    match expression.type_oid() {
        pg_sys::DATEOID => Some(ColumnType::Date),
        pg_sys::TIMESTAMPOID => Some(ColumnType::Timestamp),
        pg_sys::TIMESTAMPTZOID => Some(ColumnType::Timestamptz),
        _ => None,
    }
}

/// Returns the column, the operator and the value of such a comparison, in that order even if the value comes first.
pub fn parts(call: Tree<'_, pg_sys::OpExpr>) -> Option<(Tree<'_>, pg_sys::Oid, Tree<'_>)> {
    let [left, right] = call.args().exactly()?;
    let is_comparison = call.opresulttype() == pg_sys::BOOLOID && call.opno().to_u32() < pg_sys::FirstNormalObjectId;
    (is_comparison && time_type(left)? != time_type(right)?).then_some(())?;
    let fits =
        |column: Tree, value: Tree| column.unlabeled().is::<pg_sys::Var>() && Known::check_in_plan(value).is_some();
    if fits(left, right) {
        return Some((left, call.opno(), right));
    }
    fits(right, left).then(|| (right, functions::commutator(call.opno()), left))
}

impl<'a> Statement<'a> {
    /// Deparses a comparison that [`parts`] accepts, unless its column stands for a computation.
    pub fn compare_with_time_bound(&mut self, call: Tree<'a, pg_sys::OpExpr>, at: usize) -> Option<Shippable<Expr>> {
        let (column, operator, value) = parts(call)?;
        if !self.function_columns.is_empty() {
            return Some(not_shippable("a comparison of different date and time types"));
        }
        let (column_type, value_type, known) = (time_type(column)?, time_type(value)?, self.as_known(value)?);
        let column = self.expression(column, at).ok()?.sql;
        let [Piece::Text(text)] = column.pieces() else { return None };
        let (symbol, function) = (functions::operator_name(operator), functions::of_operator(operator).to_u32());
        let bound = TimeBound { column: text.clone(), column_type, symbol, function, value: 0, value_type };
        let sql = self.fold(known).and_then(|folded| match folded.node().downcast::<pg_sys::Const>() {
            // SAFETY: folding keeps the type of the value.
            Some(constant) if !bound.depends_on_zone() => Ok(Template::text(&unsafe { bound.sql(constant.datum()) })),
            _ => Ok(Piece::TimeBound(Box::new(TimeBound { value: self.run_time_value(known)?, ..bound })).into()),
        });
        Some(sql.map(|sql| Expr::boolean(sql.unfolding_to(column.size().unfolded_parts.saturating_mul(2)))))
    }
}

impl TimeBound {
    fn depends_on_zone(&self) -> bool {
        [self.column_type, self.value_type].contains(&ColumnType::Timestamptz)
    }

    pub fn display(&self) -> String {
        format!("({} {} ${})", self.column, self.symbol, self.value + 1)
    }

    /// Returns the condition for a value, under the session's time zone. Like the comparison, it is NULL for a NULL.
    ///
    /// # Safety
    /// The value has the type of the comparison's own.
    pub unsafe fn sql(&self, value: Option<Datum>) -> String {
        let Some(value) = value else { return "CAST(NULL AS BOOLEAN)".into() };
        let is_date = self.column_type == ColumnType::Date;
        let datum = |point: i64| if is_date { Datum::from(point as i32) } else { Datum::from(point) };
        // SAFETY: the function takes a value of the column's type and this one.
        let holds = |point| unsafe {
            pg_sys::OidFunctionCall2Coll(self.function.into(), pg_sys::InvalidOid, datum(point), value).value() != 0
        };
        let (unit, lowest) = if is_date { (DAY_MICROS, i32::MIN.into()) } else { (1, i64::MIN) };
        let valid = FIRST_DAY * DAY_MICROS / unit..END_DAY * DAY_MICROS / unit + if is_date { 9 } else { 0 };
        let turns = self.turning_points(value).into_iter().map(|micros| micros.div_euclid(unit));
        let mut points: Vec<_> =
            turns.flat_map(|it| [it, it.saturating_add(1)]).filter(|it| valid.contains(it)).collect();
        points.sort_unstable();
        points.dedup();
        let holds_at_first = holds(valid.start);
        let mut state = holds_at_first;
        points.retain(|point| std::mem::replace(&mut state, holds(*point)) != state);
        // SAFETY: each point is a value of the column's type, and the lowest one is its negative infinity.
        let literal = |point| unsafe { literal::render(self.column_type, datum(point)) }.expect("a time has a literal");
        let test = |symbol: &str, point: i64| format!("{} {symbol} {}", self.column, literal(point));
        format!("({})", ranges(holds_at_first, &points, lowest, test))
    }

    /// Returns the values of the column, in microseconds, at or just after which the result may change.
    fn turning_points(&self, value: Datum) -> Vec<i64> {
        let micros = match self.value_type {
            ColumnType::Date => i64::from(value.value() as i32).saturating_mul(DAY_MICROS),
            _ => value.value() as i64,
        };
        let mut points = vec![micros];
        if !self.depends_on_zone() {
            return points;
        }
        let epoch = EPOCH_MICROS / SECOND_MICROS;
        let time = micros / SECOND_MICROS + epoch;
        let (offsets, changes) = zone::of_session_between(time - OFFSET_MAX_SECONDS, time + OFFSET_MAX_SECONDS);
        let sign: i64 = if self.column_type == ColumnType::Timestamptz { -1 } else { 1 };
        points.extend(offsets.iter().map(|offset| micros.saturating_add(sign * offset * SECOND_MICROS)));
        // The conversion of a local time jumps at a change of the clock, which PostgreSQL looks for from a day before it.
        for change in changes {
            let local = |offset: &i64| (change - epoch + offset).saturating_mul(SECOND_MICROS);
            points.extend(offsets.iter().chain(&[DAY_MICROS / SECOND_MICROS]).map(local));
        }
        points
    }
}

/// Writes a condition whose result changes at each of the ascending points. Its outer bounds are separate terms, by which the
/// engine prunes. No value is below `lowest`.
fn ranges(holds_at_first: bool, points: &[i64], lowest: i64, test: impl Fn(&str, i64) -> String) -> String {
    match (holds_at_first, points) {
        (_, []) => return test(if holds_at_first { ">=" } else { "<" }, lowest),
        (_, [only, next]) if *next == only + 1 => return test(if holds_at_first { "<>" } else { "=" }, *only),
        _ => {}
    }
    let (start, rest) = points.split_at(usize::from(!holds_at_first));
    let term = |part: &[i64]| match *part {
        [from, to] => format!("({} OR {})", test("<", from), test(">=", to)),
        _ => test("<", part[0]),
    };
    start.iter().map(|point| test(">=", *point)).chain(rest.chunks(2).map(term)).collect::<Vec<_>>().join(" AND ")
}
