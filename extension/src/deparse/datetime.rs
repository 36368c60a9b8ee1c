//! Functions of dates and moments. The engine computes with local times, which it makes of moments by the zone that comes with the
//! statement.

use coldfront_core::{quote, types::ColumnType};
use pgrx::pg_sys;

use super::{
    compare, constants,
    expression::{Expr, Origin, Shippable, not_shippable},
    statement::Statement,
    template::{Piece, Template},
};
use crate::pg::{io, node, zone};

/// Whose local time it is.
#[derive(Clone)]
enum Where {
    /// The session's, when the statement runs.
    Session,
    Zone(String),
}

impl Where {
    fn sql(&self) -> Template {
        let name = match self {
            Self::Session => None,
            Self::Zone(name) => Some(name.clone()),
        };
        Template(vec![Piece::Zone(name)])
    }

    /// A constant name, as AT TIME ZONE takes it.
    fn named(name: &Expr) -> Shippable<Self> {
        match &name.origin {
            Origin::Constant(name, _) if zone::is_one(name) => Ok(Self::Zone(name.clone())),
            _ => not_shippable("AT TIME ZONE with another thing than the constant name of a zone"),
        }
    }

    /// The local time of a moment.
    fn local(&self, moment: &Expr) -> Expr {
        let sql = Template::format("coldfront_local({}, {})", &[&moment.sql, &self.sql()]);
        Expr::computed(sql, ColumnType::Timestamp)
    }

    /// The moment of a local time.
    fn moment(&self, local: &Expr) -> Expr {
        let sql = Template::format("coldfront_moment({}, {})", &[&local.sql, &self.sql()]);
        Expr::computed(sql, ColumnType::Timestamptz)
    }
}

fn cast(value: &Expr, ty: ColumnType) -> Expr {
    Expr::computed(Template::format(&format!("CAST({{}} AS {})", ty.storage_type()), &[&value.sql]), ty)
}

/// A function of dates or moments; none if it is not one of those.
pub fn function(function: pg_sys::Oid, arguments: &[Expr]) -> Option<Shippable<Expr>> {
    let session = Where::Session;
    Some(match (function.to_u32(), arguments) {
        (pg_sys::F_TIMESTAMP_DATE, [date]) => Ok(cast(date, ColumnType::Timestamp)),
        (pg_sys::F_DATE_TIMESTAMP, [local]) => Ok(cast(local, ColumnType::Date)),
        (pg_sys::F_TIMESTAMP_TIMESTAMPTZ, [moment]) => Ok(session.local(moment)),
        (pg_sys::F_DATE_TIMESTAMPTZ, [moment]) => Ok(cast(&session.local(moment), ColumnType::Date)),
        (pg_sys::F_TIMESTAMPTZ_TIMESTAMP, [local]) => Ok(session.moment(local)),
        (pg_sys::F_TIMESTAMPTZ_DATE, [date]) => Ok(session.moment(&cast(date, ColumnType::Timestamp))),
        (pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ, [name, moment]) => Where::named(name).map(|zone| zone.local(moment)),
        (pg_sys::F_TIMEZONE_TEXT_TIMESTAMP, [name, local]) => Where::named(name).map(|zone| zone.moment(local)),
        (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP, [unit, local]) => Unit::named(unit).map(|unit| unit.begin(local)),
        (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ, [unit, moment]) => {
            Unit::named(unit).map(|unit| unit.begin_in(&session, moment))
        }
        (pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ_TEXT, [unit, moment, name]) => {
            Unit::named(unit).and_then(|unit| Ok(unit.begin_in(&Where::named(name)?, moment)))
        }
        (pg_sys::F_EXTRACT_TEXT_DATE | pg_sys::F_EXTRACT_TEXT_TIMESTAMP, [field, of]) => extract(field, of),
        (pg_sys::F_EXTRACT_TEXT_TIMESTAMPTZ, [field, of]) => extract(field, &session.local(of)),
        (pg_sys::F_TO_CHAR_TIMESTAMP_TEXT, [local, format]) => written(local, format),
        (pg_sys::F_TO_CHAR_TIMESTAMPTZ_TEXT, [moment, format]) => written(&session.local(moment), format),
        (
            pg_sys::F_INTERVAL_PL_TIMESTAMP | pg_sys::F_INTERVAL_PL_TIMESTAMPTZ | pg_sys::F_INTERVAL_PL_DATE,
            [length, of],
        ) => {
            let function = match of.ty {
                ColumnType::Timestamp => pg_sys::F_TIMESTAMP_PL_INTERVAL,
                ColumnType::Timestamptz => pg_sys::F_TIMESTAMPTZ_PL_INTERVAL,
                _ => pg_sys::F_DATE_PL_INTERVAL,
            };
            return self::function(function.into(), &[of.clone(), length.clone()]);
        }
        (pg_sys::F_TIMESTAMP_PL_INTERVAL, [local, length]) => Length::constant(length).map(|by| by.after(local)),
        (pg_sys::F_TIMESTAMP_MI_INTERVAL, [local, length]) => Length::constant(length).map(|by| by.back().after(local)),
        (pg_sys::F_DATE_PL_INTERVAL, [date, length]) => {
            Length::constant(length).map(|by| by.after(&cast(date, ColumnType::Timestamp)))
        }
        (pg_sys::F_DATE_MI_INTERVAL, [date, length]) => {
            Length::constant(length).map(|by| by.back().after(&cast(date, ColumnType::Timestamp)))
        }
        (pg_sys::F_TIMESTAMPTZ_PL_INTERVAL, [moment, length]) => {
            Length::constant(length).map(|by| by.after_moment(&session, moment))
        }
        (pg_sys::F_TIMESTAMPTZ_MI_INTERVAL, [moment, length]) => {
            Length::constant(length).map(|by| by.back().after_moment(&session, moment))
        }
        _ => return None,
    })
}

impl Statement {
    /// A moment that is compared with a date or a local time, which stand for moments of the session's zone; none if it is no such
    /// comparison.
    ///
    /// # Safety
    /// Arguments of an operator of the query at `at`.
    pub unsafe fn compare_datetimes(
        &mut self,
        function: pg_sys::Oid,
        arguments: &[*mut pg_sys::Node],
        at: usize,
    ) -> Option<Shippable<Expr>> {
        let [left, right] = arguments[..] else { return None };
        // SAFETY: the caller's arguments.
        let is_known = |argument| unsafe { constants::is_known(argument) };
        let (function, is_moment_first) = as_moments(function).or_else(|| {
            // PostgreSQL makes a local time of a date that is the same for all rows, also of an infinite one.
            as_local_times(function).filter(|(_, is_first)| is_known(if *is_first { right } else { left }))
        })?;
        // SAFETY: the caller's arguments, one of them in a new call.
        unsafe {
            let moment_of = |other: *mut pg_sys::Node| -> *mut pg_sys::Node {
                let beside = pg_sys::exprType(if is_moment_first { left } else { right });
                let conversion = match (pg_sys::exprType(other), beside) {
                    (pg_sys::DATEOID, pg_sys::TIMESTAMPOID) => pg_sys::F_TIMESTAMP_DATE,
                    (pg_sys::DATEOID, _) => pg_sys::F_TIMESTAMPTZ_DATE,
                    _ => pg_sys::F_TIMESTAMPTZ_TIMESTAMP,
                };
                pg_sys::makeFuncExpr(
                    conversion.into(),
                    beside,
                    node::list([node::copy(other)]),
                    pg_sys::InvalidOid,
                    pg_sys::InvalidOid,
                    pg_sys::CoercionForm::COERCE_IMPLICIT_CAST,
                )
                .cast()
            };
            let (left, right) = if is_moment_first { (left, moment_of(right)) } else { (moment_of(left), right) };
            let operands = self.comparands(left, right, at);
            Some(
                operands
                    .and_then(|(left, right)| compare::comparison(function.into(), pg_sys::InvalidOid, left, right)),
            )
        }
    }
}

/// The comparison of two moments in the place of one with a date or a local time, and whether the moment stands first.
fn as_moments(function: pg_sys::Oid) -> Option<(u32, bool)> {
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

/// The comparison of two local times in the place of one with a date, and whether the time stands first.
fn as_local_times(function: pg_sys::Oid) -> Option<(u32, bool)> {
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

/// What `date_trunc` cuts to, where both sides do it alike.
#[derive(Clone, Copy)]
struct Unit {
    name: &'static str,
    /// It may begin at another offset from UTC than the moment has.
    has_days: bool,
}

const UNITS: [(&str, bool); 8] = [
    ("second", false),
    ("minute", false),
    ("hour", false),
    ("day", true),
    ("week", true),
    ("month", true),
    ("quarter", true),
    ("year", true),
];

impl Unit {
    fn named(name: &Expr) -> Shippable<Self> {
        let Origin::Constant(name, _) = &name.origin else {
            return not_shippable("date_trunc to a unit that is not constant");
        };
        match UNITS.iter().find(|(unit, _)| unit.eq_ignore_ascii_case(name)) {
            Some((name, has_days)) => Ok(Self { name, has_days: *has_days }),
            None => not_shippable(format!("date_trunc to {name}")),
        }
    }

    fn begin(self, local: &Expr) -> Expr {
        let sql = format!("CAST(date_trunc('{}', {{}}) AS TIMESTAMP)", self.name);
        // For a bare column the engine rewrites a comparison of the result, and turns NULL into true or false.
        Expr::computed(Template::format(&sql, &[&local.clone().masked().sql]), ColumnType::Timestamp)
    }

    fn begin_in(self, zone: &Where, moment: &Expr) -> Expr {
        let local = zone.local(moment);
        let begin = self.begin(&local);
        if self.has_days {
            return zone.moment(&begin);
        }
        let pattern = "make_timestamptz(epoch_us({}) - epoch_us({}) + epoch_us({}))";
        Expr::computed(Template::format(pattern, &[&moment.sql, &local.sql, &begin.sql]), ColumnType::Timestamptz)
    }
}

/// A field of a date or a local time.
fn extract(field: &Expr, of: &Expr) -> Shippable<Expr> {
    let Origin::Constant(field, _) = &field.origin else {
        return not_shippable("EXTRACT of a field that is not constant");
    };
    let field = field.to_ascii_lowercase();
    let number = |pattern: &str| {
        let holes = vec![&of.sql; pattern.matches("{}").count()];
        let ty = ColumnType::Numeric { precision: 10, scale: 0 };
        Ok(Expr::computed(Template::format(pattern, &holes), ty).loose())
    };
    let has_time = of.ty == ColumnType::Timestamp;
    match field.as_str() {
        // PostgreSQL has no year 0.
        "year" => number("CASE WHEN year({}) > 0 THEN year({}) ELSE year({}) - 1 END"),
        "quarter" | "month" | "day" | "isodow" => number(&format!("{field}({{}})")),
        "dow" => number("dayofweek({})"),
        "doy" => number("dayofyear({})"),
        "hour" | "minute" if has_time => number(&format!("{field}({{}})")),
        _ => not_shippable(format!("EXTRACT of {field}")),
    }
}

/// Parts of a format of `to_char`, the longer ones first: what they show, and the same in `strftime`, which is quicker and right for
/// years of four digits.
const PARTS: [(&str, &str, Option<&str>); 9] = [
    ("IYYY", "{:04d}', CASE WHEN isoyear({}) > 0 THEN isoyear({}) ELSE 1 - isoyear({}) END", Some("%G")),
    ("YYYY", "{:04d}', CASE WHEN year({}) > 0 THEN year({}) ELSE 1 - year({}) END", Some("%Y")),
    ("HH24", "{:02d}', hour({})", Some("%H")),
    ("IW", "{:02d}', week({})", Some("%V")),
    ("MM", "{:02d}', month({})", Some("%m")),
    ("DD", "{:02d}', day({})", Some("%d")),
    ("MI", "{:02d}', minute({})", Some("%M")),
    ("SS", "{:02d}', second({})", Some("%S")),
    ("Q", "{:d}', quarter({})", None),
];

/// `to_char` with a format of numbers and what separates them.
fn written(local: &Expr, format: &Expr) -> Shippable<Expr> {
    let Origin::Constant(format, _) = &format.origin else {
        return not_shippable("to_char with a format that is not constant");
    };
    if format.is_empty() {
        return not_shippable("to_char without a format");
    }
    let mut rest = format.as_str();
    let mut sql = Template::text("concat(");
    let mut quick = Some(String::new());
    let mut add = |part: Option<&str>| quick = quick.take().zip(part).map(|(known, part)| known + part);
    while let Some(next) = rest.chars().next() {
        sql.push(if rest.len() == format.len() { "" } else { ", " });
        // Words are in capitals or small letters. One letter more may make another word of it.
        let is_next = |part: &str| {
            let (head, tail) = rest.split_at_checked(part.len()).unwrap_or_default();
            let last = part.chars().last();
            (head == part || head == part.to_ascii_lowercase())
                && tail.chars().next().map(|next| next.to_ascii_uppercase()) != last
        };
        let part = PARTS.iter().find(|(part, ..)| is_next(part));
        match part {
            Some((part, shown, same)) => {
                add(*same);
                // The first hole is the format's.
                let (format, value) = shown.split_once("', ").unwrap_or((shown, ""));
                sql.push(&format!("format('{format}', "));
                sql.append(Template::format(value, &vec![&local.sql; value.matches("{}").count()]));
                sql.push(")");
                rest = &rest[part.len()..];
            }
            None if next.is_ascii_punctuation() && !matches!(next, '"' | '\\') || next == ' ' => {
                add(Some(if next == '%' { "%%" } else { &rest[..1] }));
                sql.push(&quote::literal(&next.to_string()));
                rest = &rest[1..];
            }
            None => return not_shippable("to_char with another format than numbers and separators"),
        }
    }
    sql.push(")");
    let quick = quick.filter(|quick| !quick.is_empty()).map_or(Template::text("FALSE THEN NULL"), |quick| {
        let format = Template::text(&quote::literal(&quick));
        Template::format("year({}) BETWEEN 1001 AND 9998 THEN strftime({}, {})", &[&local.sql, &local.sql, &format])
    });
    // concat takes NULL for nothing.
    let sql = Template::format("CASE WHEN {} WHEN {} IS NOT NULL THEN {} END", &[&quick, &local.sql, &sql]);
    Ok(Expr::computed(sql, ColumnType::Text))
}

/// An interval, whose parts are added one after the other.
#[derive(Clone, Copy)]
struct Length {
    months: i64,
    days: i64,
    micros: i64,
}

impl Length {
    fn constant(length: &Expr) -> Shippable<Self> {
        match length.origin {
            Origin::Constant(_, value) => {
                // SAFETY: a constant of type interval.
                let (months, days, micros) = unsafe { io::interval_parts(value) };
                // Infinite ones have the largest numbers.
                match micros.unsigned_abs() < i64::MAX as u64 / 4 {
                    true => Ok(Self { months: months.into(), days: days.into(), micros }),
                    false => not_shippable("an infinite interval"),
                }
            }
            _ => not_shippable("an interval that is not constant"),
        }
    }

    fn back(self) -> Self {
        Self { months: -self.months, days: -self.days, micros: -self.micros }
    }

    fn after(self, local: &Expr) -> Expr {
        let Self { months, days, micros } = self;
        let sql = format!("({{}} + to_months({months}) + to_days({days}) + to_microseconds({micros}))");
        Expr::computed(Template::format(&sql, &[&local.sql]), ColumnType::Timestamp)
    }

    /// Months and days are those of local time, and each may end at another offset from UTC.
    fn after_moment(self, zone: &Where, moment: &Expr) -> Expr {
        let mut moment = moment.clone();
        for part in [Self { days: 0, micros: 0, ..self }, Self { months: 0, micros: 0, ..self }] {
            if part.months != 0 || part.days != 0 {
                moment = zone.moment(&part.after(&zone.local(&moment)));
            }
        }
        if self.micros == 0 {
            return moment;
        }
        let sql = Template::format(&format!("make_timestamptz(epoch_us({{}}) + {})", self.micros), &[&moment.sql]);
        Expr::computed(sql, ColumnType::Timestamptz)
    }
}
