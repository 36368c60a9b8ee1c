//! Deparses date and time functions. The engine computes in local time, and converts `timestamptz` values with the time
//! zone rules that are sent with the statement.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::{
    compare, constants,
    expression::Contents,
    expression::{Expr, Origin, Shippable, not_shippable},
    statement::Statement,
    template::{Piece, Template},
    to_char::to_char,
};
use crate::pg::{tree::Tree, zone};

/// The time zone of a conversion.
#[derive(Clone)]
enum TimeZone {
    /// The session's time zone at execution time.
    Session,
    Zone(String),
}

impl TimeZone {
    fn sql(&self) -> Template {
        let name = match self {
            Self::Session => None,
            Self::Zone(name) => Some(name.clone()),
        };
        Template::from(Piece::Zone(name))
    }

    /// Resolves the argument of AT TIME ZONE, which must be a constant zone name.
    fn named(name: &Expr) -> Shippable<Self> {
        match &name.origin {
            Origin::Constant(name, _) if zone::is_unambiguous(name) => Ok(Self::Zone(name.clone())),
            _ => not_shippable("a time zone that is not a constant zone name"),
        }
    }

    /// Converts a `timestamptz` to local time.
    fn local(&self, instant: &Expr) -> Expr {
        let sql = Template::format("coldfront_local({}, {})", &[&instant.sql, &self.sql()]);
        Expr::computed(sql, ColumnType::Timestamp)
    }

    /// Converts a local time to a `timestamptz`.
    fn instant(&self, local: &Expr) -> Expr {
        let sql = Template::format("coldfront_moment({}, {})", &[&local.sql, &self.sql()]);
        Expr::computed(sql, ColumnType::Timestamptz)
    }
}

/// Converts a `timestamptz` to the local time of the session.
pub fn local(instant: &Expr) -> Expr {
    TimeZone::Session.local(instant)
}

/// Converts a local time of the session to a `timestamptz`.
pub fn instant(local: &Expr) -> Expr {
    TimeZone::Session.instant(local)
}

pub fn cast(value: &Expr, ty: ColumnType) -> Expr {
    Expr::computed(Template::format(&format!("CAST({{}} AS {})", ty.storage_type()), &[&value.sql]), ty)
}

/// Deparses a date or time function. Returns `None` for any other function.
pub fn function(function: pg_sys::Oid, arguments: &[Expr]) -> Option<Shippable<Expr>> {
    let session = TimeZone::Session;
    Some(match (function.to_u32(), arguments) {
        (pg_sys::F_TIMESTAMP_DATE, [date]) => Ok(cast(date, ColumnType::Timestamp)),
        (pg_sys::F_DATE_TIMESTAMP, [local]) => Ok(cast(local, ColumnType::Date)),
        (pg_sys::F_TIMESTAMP_TIMESTAMPTZ, [instant]) => Ok(session.local(instant)),
        (pg_sys::F_DATE_TIMESTAMPTZ, [instant]) => Ok(cast(&session.local(instant), ColumnType::Date)),
        (pg_sys::F_TIMESTAMPTZ_TIMESTAMP, [local]) => Ok(session.instant(local)),
        (pg_sys::F_TIMESTAMPTZ_DATE, [date]) => Ok(session.instant(&cast(date, ColumnType::Timestamp))),
        (pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ, [name, instant]) => TimeZone::named(name).map(|zone| zone.local(instant)),
        (pg_sys::F_TIMEZONE_TEXT_TIMESTAMP, [name, local]) => TimeZone::named(name).map(|zone| zone.instant(local)),
        (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP, [unit, local]) => Unit::named(unit).map(|unit| unit.truncate(local)),
        (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ, [unit, instant]) => {
            Unit::named(unit).map(|unit| unit.truncate_in(&session, instant))
        }
        (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ_TEXT, [unit, instant, name]) => {
            Unit::named(unit).and_then(|unit| Ok(unit.truncate_in(&TimeZone::named(name)?, instant)))
        }
        (pg_sys::F_TO_CHAR_TIMESTAMP_TEXT, [local, format]) => to_char(local, format),
        (pg_sys::F_TO_CHAR_TIMESTAMPTZ_TEXT, [instant, format]) => to_char(&session.local(instant), format),
        (
            pg_sys::F_INTERVAL_PL_TIMESTAMP | pg_sys::F_INTERVAL_PL_TIMESTAMPTZ | pg_sys::F_INTERVAL_PL_DATE,
            [interval, of],
        ) => {
            let function = match of.ty {
                ColumnType::Timestamp => pg_sys::F_TIMESTAMP_PL_INTERVAL,
                ColumnType::Timestamptz => pg_sys::F_TIMESTAMPTZ_PL_INTERVAL,
                _ => pg_sys::F_DATE_PL_INTERVAL,
            };
            return self::function(function.into(), &[of.clone(), interval.clone()]);
        }
        (pg_sys::F_TIMESTAMP_PL_INTERVAL, [local, interval]) => Interval::constant(interval).map(|by| by.add_to(local)),
        (pg_sys::F_TIMESTAMP_MI_INTERVAL, [local, interval]) => {
            Interval::constant(interval).map(|by| by.negated().add_to(local))
        }
        (pg_sys::F_DATE_PL_INTERVAL, [date, interval]) => {
            Interval::constant(interval).map(|by| by.add_to(&cast(date, ColumnType::Timestamp)))
        }
        (pg_sys::F_DATE_MI_INTERVAL, [date, interval]) => {
            Interval::constant(interval).map(|by| by.negated().add_to(&cast(date, ColumnType::Timestamp)))
        }
        (pg_sys::F_TIMESTAMPTZ_PL_INTERVAL, [instant, interval]) => {
            Interval::constant(interval).map(|by| by.add_to_instant(&session, instant))
        }
        (pg_sys::F_TIMESTAMPTZ_MI_INTERVAL, [instant, interval]) => {
            Interval::constant(interval).map(|by| by.negated().add_to_instant(&session, instant))
        }
        _ => return None,
    })
}

impl<'a> Statement<'a> {
    /// Deparses a comparison between different date and time types. A `date` or `timestamp` that is compared with a
    /// `timestamptz` is interpreted in the session's time zone. Returns `None` for any other operator.
    pub fn compare_datetimes(
        &mut self,
        function: pg_sys::Oid,
        arguments: &[Tree<'a>],
        at: usize,
    ) -> Option<Shippable<Expr>> {
        let [left, right] = arguments[..] else { return None };
        let (function, casts_right) = mixed_comparison(function, arguments)?;
        let convert = |other: Tree<'a>| {
            let target_type = if casts_right { left } else { right }.type_oid();
            let conversion = match (other.type_oid(), target_type) {
                (pg_sys::DATEOID, pg_sys::TIMESTAMPOID) => pg_sys::F_TIMESTAMP_DATE,
                (pg_sys::DATEOID, _) => pg_sys::F_TIMESTAMPTZ_DATE,
                _ => pg_sys::F_TIMESTAMPTZ_TIMESTAMP,
            };
            let build = other.builder();
            let cast = pg_sys::FuncExpr {
                funcid: conversion.into(),
                funcresulttype: target_type,
                funcformat: pg_sys::CoercionForm::COERCE_IMPLICIT_CAST,
                args: build.list([other]).as_ptr(),
                location: -1,
                ..Default::default()
            };
            // SAFETY: the function is the cast from the type of this operand to that of the other one.
            unsafe { build.make(cast) }.node()
        };
        let (left, right) = if casts_right { (left, convert(right)) } else { (convert(left), right) };
        let operands = self.comparands(left, right, at);
        Some(operands.and_then(|(left, right)| compare::comparison(function.into(), pg_sys::InvalidOid, left, right)))
    }
}

/// Maps a cross-type comparison to one within a type. The flag is true if the right operand is cast.
pub fn mixed_comparison(function: pg_sys::Oid, arguments: &[Tree]) -> Option<(u32, bool)> {
    let [left, right] = arguments[..] else { return None };
    timestamptz_comparison(function).or_else(|| {
        // PostgreSQL converts a row-independent date itself, which also works for infinity.
        timestamp_comparison(function).filter(|(_, is_first)| constants::is_known(if *is_first { right } else { left }))
    })
}

/// Maps a cross-type comparison to the comparison of two `timestamptz` values. The flag is true if the left operand
/// already has that type.
fn timestamptz_comparison(function: pg_sys::Oid) -> Option<(u32, bool)> {
    use pg_sys::*;
    Some(match function.to_u32() {
        F_TIMESTAMPTZ_LT_DATE | F_TIMESTAMPTZ_LT_TIMESTAMP => (F_TIMESTAMPTZ_LT, true),
        F_TIMESTAMPTZ_LE_DATE | F_TIMESTAMPTZ_LE_TIMESTAMP => (F_TIMESTAMPTZ_LE, true),
        F_TIMESTAMPTZ_EQ_DATE | F_TIMESTAMPTZ_EQ_TIMESTAMP => (F_TIMESTAMPTZ_EQ, true),
        F_TIMESTAMPTZ_NE_DATE | F_TIMESTAMPTZ_NE_TIMESTAMP => (F_TIMESTAMPTZ_NE, true),
        F_TIMESTAMPTZ_GE_DATE | F_TIMESTAMPTZ_GE_TIMESTAMP => (F_TIMESTAMPTZ_GE, true),
        F_TIMESTAMPTZ_GT_DATE | F_TIMESTAMPTZ_GT_TIMESTAMP => (F_TIMESTAMPTZ_GT, true),
        F_DATE_LT_TIMESTAMPTZ | F_TIMESTAMP_LT_TIMESTAMPTZ => (F_TIMESTAMPTZ_LT, false),
        F_DATE_LE_TIMESTAMPTZ | F_TIMESTAMP_LE_TIMESTAMPTZ => (F_TIMESTAMPTZ_LE, false),
        F_DATE_EQ_TIMESTAMPTZ | F_TIMESTAMP_EQ_TIMESTAMPTZ => (F_TIMESTAMPTZ_EQ, false),
        F_DATE_NE_TIMESTAMPTZ | F_TIMESTAMP_NE_TIMESTAMPTZ => (F_TIMESTAMPTZ_NE, false),
        F_DATE_GE_TIMESTAMPTZ | F_TIMESTAMP_GE_TIMESTAMPTZ => (F_TIMESTAMPTZ_GE, false),
        F_DATE_GT_TIMESTAMPTZ | F_TIMESTAMP_GT_TIMESTAMPTZ => (F_TIMESTAMPTZ_GT, false),
        _ => return None,
    })
}

/// Maps a comparison with a date to the comparison of two `timestamp` values. The flag is true if the left operand
/// already has that type.
fn timestamp_comparison(function: pg_sys::Oid) -> Option<(u32, bool)> {
    use pg_sys::*;
    Some(match function.to_u32() {
        F_TIMESTAMP_LT_DATE => (F_TIMESTAMP_LT, true),
        F_TIMESTAMP_LE_DATE => (F_TIMESTAMP_LE, true),
        F_TIMESTAMP_EQ_DATE => (F_TIMESTAMP_EQ, true),
        F_TIMESTAMP_NE_DATE => (F_TIMESTAMP_NE, true),
        F_TIMESTAMP_GE_DATE => (F_TIMESTAMP_GE, true),
        F_TIMESTAMP_GT_DATE => (F_TIMESTAMP_GT, true),
        F_DATE_LT_TIMESTAMP => (F_TIMESTAMP_LT, false),
        F_DATE_LE_TIMESTAMP => (F_TIMESTAMP_LE, false),
        F_DATE_EQ_TIMESTAMP => (F_TIMESTAMP_EQ, false),
        F_DATE_NE_TIMESTAMP => (F_TIMESTAMP_NE, false),
        F_DATE_GE_TIMESTAMP => (F_TIMESTAMP_GE, false),
        F_DATE_GT_TIMESTAMP => (F_TIMESTAMP_GT, false),
        _ => return None,
    })
}

/// A `date_trunc` unit for which the engine and PostgreSQL agree.
#[derive(Clone, Copy)]
struct Unit {
    name: &'static str,
}

const UNITS: [&str; 8] = ["second", "minute", "hour", "day", "week", "month", "quarter", "year"];

impl Unit {
    fn named(name: &Expr) -> Shippable<Self> {
        let Origin::Constant(name, _) = &name.origin else {
            return not_shippable("date_trunc to a unit that is not constant");
        };
        match UNITS.into_iter().find(|unit| unit.eq_ignore_ascii_case(name)) {
            Some(name) => Ok(Self { name }),
            None => not_shippable(format!("date_trunc to {name}")),
        }
    }

    fn truncate(self, local: &Expr) -> Expr {
        let sql = format!("CAST(date_trunc('{}', {{}}) AS TIMESTAMP)", self.name);
        // For a bare column the engine rewrites a comparison of the result, and turns NULL into true or false.
        Expr::computed(Template::format(&sql, &[&local.clone().masked().sql]), ColumnType::Timestamp)
    }

    fn truncate_in(self, zone: &TimeZone, instant: &Expr) -> Expr {
        let pattern = format!("coldfront_date_trunc({{}}, '{}', {{}})", self.name);
        Expr::computed(Template::format(&pattern, &[&instant.sql, &zone.sql()]), ColumnType::Timestamptz)
    }
}

/// An interval. Its months, days and microseconds are added in that order.
#[derive(Clone, Copy)]
struct Interval {
    months: i64,
    days: i64,
    micros: i64,
}

impl Interval {
    fn constant(interval: &Expr) -> Shippable<Self> {
        match interval.origin {
            Origin::Constant(_, Contents::Interval(months, days, micros)) => {
                // Infinite intervals are represented by the extreme field values.
                match micros.unsigned_abs() < i64::MAX as u64 / 4 {
                    true => Ok(Self { months: months.into(), days: days.into(), micros }),
                    false => not_shippable("an infinite interval"),
                }
            }
            _ => not_shippable("an interval that is not constant"),
        }
    }

    fn negated(self) -> Self {
        Self { months: -self.months, days: -self.days, micros: -self.micros }
    }

    fn add_to(self, local: &Expr) -> Expr {
        let Self { months, days, micros } = self;
        let sql = format!("({{}} + to_months({months}) + to_days({days}) + to_microseconds({micros}))");
        Expr::computed(Template::format(&sql, &[&local.sql]), ColumnType::Timestamp)
    }

    /// Adds the interval to a `timestamptz`. Months and days are added in local time, and each step may change the UTC
    /// offset.
    fn add_to_instant(self, zone: &TimeZone, instant: &Expr) -> Expr {
        let mut instant = instant.clone();
        for part in [Self { days: 0, micros: 0, ..self }, Self { months: 0, micros: 0, ..self }] {
            if part.months != 0 || part.days != 0 {
                instant = zone.instant(&part.add_to(&zone.local(&instant)));
            }
        }
        if self.micros == 0 {
            return instant;
        }
        let sql = Template::format(&format!("make_timestamptz(epoch_us({{}}) + {})", self.micros), &[&instant.sql]);
        Expr::computed(sql, ColumnType::Timestamptz)
    }
}
