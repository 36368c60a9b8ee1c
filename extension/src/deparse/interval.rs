//! Deparses intervals. The engine holds them as text, as the lake does. A computed interval also keeps its length in
//! microseconds, so that the text is neither built nor parsed if only that is needed.

use coldfront_core::epoch::DAY_MICROS;
use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    datetime,
    expression::Contents,
    expression::{Expr, Origin, Shippable, not_shippable},
    function_table::plain,
    statement::Statement,
    template::Template,
};

/// Returns the `months`, `days` or `micros` field of an interval, or its length in microseconds. The length is the
/// `span` by which intervals are compared, or the `epoch`.
pub fn part(interval: &Expr, name: &str) -> Template {
    if let Origin::Micros { micros, has_days } = &interval.origin {
        return match (name, has_days) {
            ("months", _) | ("days", false) => Template::format("({} % 1)", &[micros]),
            ("days", true) => Template::format(&format!("({{}} // {DAY_MICROS})"), &[micros]),
            ("micros", true) => Template::format(&format!("({{}} % {DAY_MICROS})"), &[micros]),
            _ => micros.clone(),
        };
    }
    let pattern = match ["months", "days", "micros"].iter().position(|field| *field == name) {
        Some(number) => format!("coldfront_interval_part({{}}, {number})"),
        None => format!("coldfront_interval_{name}({{}})"),
    };
    Template::format(&pattern, &[&interval.sql])
}

/// Returns the length of a constant interval without months, if that is positive.
pub fn constant_micros(interval: &Expr, may_have_days: bool) -> Option<i64> {
    let Origin::Constant(_, Contents::Interval(months, days, micros)) = interval.origin else { return None };
    let length = i64::from(days).checked_mul(DAY_MICROS)?.checked_add(micros)?;
    (months == 0 && (may_have_days || days == 0) && length > 0).then_some(length)
}

fn from_micros(micros: Template, has_days: bool) -> Expr {
    let interval = Expr {
        origin: Origin::Micros { micros, has_days },
        ..Expr::computed(Template::default(), ColumnType::Interval)
    };
    let (days, micros) = (part(&interval, "days"), part(&interval, "micros"));
    Expr { sql: Template::format("coldfront_interval(0, CAST({} AS INTEGER), {})", &[&days, &micros]), ..interval }
}

/// Adds or subtracts the months, the days and the time of an interval, in that order. PostgreSQL checks the range after
/// each step, and for a `timestamptz` takes the first two in local time.
fn shifted(time: &Expr, sign: &str, interval: &Expr) -> Expr {
    let is_instant = time.ty == ColumnType::Timestamptz;
    let start = if time.ty == ColumnType::Date { datetime::cast(time, ColumnType::Timestamp) } else { time.clone() };
    let time = ["months", "days"].into_iter().fold(start, |time, unit| {
        let (count, local) = (part(interval, unit), if is_instant { datetime::local(&time) } else { time.clone() });
        let pattern =
            format!("make_timestamp(coldfront_in_range(epoch_us({{}} {sign} to_{unit}(CAST({{}} AS INTEGER)))))");
        let moved = Expr::computed(Template::format(&pattern, &[&local.sql, &count]), ColumnType::Timestamp);
        if !is_instant {
            return moved;
        }
        // A local time can be ambiguous, so it must not be converted back without need.
        let pattern = "CASE WHEN {} = 0 THEN {} ELSE {} END";
        Expr::computed(Template::format(pattern, &[&count, &time.sql, &datetime::instant(&moved).sql]), time.ty)
    });
    let make = if is_instant { "make_timestamptz" } else { "make_timestamp" };
    let pattern = format!("{make}(coldfront_in_range(epoch_us({{}}) {sign} {{}}))");
    Expr::computed(Template::format(&pattern, &[&time.sql, &part(interval, "micros")]), time.ty)
}

impl Statement<'_> {
    /// Deparses a function that computes an interval, or that takes one which is not constant. Returns `None` for any
    /// other call.
    pub fn interval_function(&mut self, function: pg_sys::Oid, arguments: &[Expr]) -> Option<Shippable<Expr>> {
        let computed =
            |pattern: &str, parts: &[&Template], ty| Ok(Expr::computed(Template::format(pattern, parts), ty));
        let result = match (function.to_u32(), arguments) {
            (pg_sys::F_TIMESTAMP_MI | pg_sys::F_TIMESTAMPTZ_MI, [end, start]) => {
                Ok(from_micros(Template::format("(epoch_us({}) - epoch_us({}))", &[&end.sql, &start.sql]), true))
            }
            (pg_sys::F_INTERVAL_MUL, [interval, factor]) | (pg_sys::F_MUL_D_INTERVAL, [factor, interval]) => {
                match constant_micros(interval, false) {
                    Some(micros) => {
                        let pattern = format!("CAST(coldfront_round(coldfront_multiply({micros}, {{}})) AS BIGINT)");
                        Ok(from_micros(Template::format(&pattern, &[&plain(factor)]), false))
                    }
                    None => computed("coldfront_interval_times({}, {})", &[&interval.sql, &plain(factor)], interval.ty),
                }
            }
            (
                pg_sys::F_TIMESTAMPTZ_PL_INTERVAL,
                [instant, Expr { origin: Origin::Micros { micros, has_days: false }, .. }],
            ) => {
                computed("make_timestamptz(coldfront_in_range(epoch_us({}) + {}))", &[&instant.sql, micros], instant.ty)
            }
            (
                pg_sys::F_TIMESTAMP_PL_INTERVAL | pg_sys::F_TIMESTAMPTZ_PL_INTERVAL | pg_sys::F_DATE_PL_INTERVAL,
                [time, interval],
            ) if !matches!(interval.origin, Origin::Constant(..)) => Ok(shifted(time, "+", interval)),
            (
                pg_sys::F_TIMESTAMP_MI_INTERVAL | pg_sys::F_TIMESTAMPTZ_MI_INTERVAL | pg_sys::F_DATE_MI_INTERVAL,
                [time, interval],
            ) if !matches!(interval.origin, Origin::Constant(..)) => Ok(shifted(time, "-", interval)),
            (
                pg_sys::F_DATE_BIN_INTERVAL_TIMESTAMP_TIMESTAMP | pg_sys::F_DATE_BIN_INTERVAL_TIMESTAMPTZ_TIMESTAMPTZ,
                [stride, time, origin],
            ) => match constant_micros(stride, true) {
                Some(stride) => {
                    let make = if time.ty == ColumnType::Timestamp { "make_timestamp" } else { "make_timestamptz" };
                    let pattern = format!("{make}(coldfront_date_bin({stride}, epoch_us({{}}), epoch_us({{}})))");
                    computed(&pattern, &[&time.sql, &origin.sql], time.ty)
                }
                None => not_shippable("date_bin with a stride that is not a positive constant"),
            },
            _ => return None,
        };
        Some(self.fallible("interval arithmetic").and(result))
    }
}
