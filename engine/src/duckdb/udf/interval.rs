//! Functions on intervals, which are stored as text in the output style `postgres`.

use chrono::{DateTime, Datelike};

use super::{
    scalar::{Timestamp, function},
    unsupported,
};
use crate::duckdb::{Connection, Error};

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    // The months, days and microseconds have the numbers 0 to 2.
    function!(c, c"coldfront_interval_part", |text: &str, number: i32| -> i64 {
        supported(parse(text).and_then(|parts| parts.get(number as usize).copied()))
    });
    // Comparisons count 30 days in a month. The epoch does too, but 365.25 days in a year.
    function!(c, c"coldfront_interval_span", |text: &str| -> i64 { supported(micros(text, 360 * DAY)) });
    function!(c, c"coldfront_interval_epoch", |text: &str| -> i64 { supported(micros(text, 365 * DAY + DAY / 4)) });
    function!(c, c"coldfront_interval", |months: i32, days: i32, micros: i64| -> String {
        Ok(format(months, days, micros))
    });
    function!(c, c"coldfront_interval_times", |text: &str, factor: f64| -> String {
        multiple(text, factor).map_or_else(|| unsupported("this multiple of an interval"), Ok)
    });
    // The arguments are in local time, where the earlier of two instants can have the later time.
    function!(c, c"coldfront_age", |end: Timestamp, start: Timestamp, is_negative: bool| -> String {
        age(end, start, is_negative).map_or_else(|| unsupported("so distant a timestamp"), Ok)
    });
    Ok(())
}

/// Subtracts the fields of two timestamps, and borrows days from the month of the earlier one.
fn age(end: Timestamp, start: Timestamp, is_negative: bool) -> Option<String> {
    let (later, earlier) = if is_negative { (start.0, end.0) } else { (end.0, start.0) };
    let date = |micros| DateTime::from_timestamp_micros(micros).map(|time| time.date_naive());
    let (to, from) = (date(later)?, date(earlier)?);
    let time = later.rem_euclid(DAY) - earlier.rem_euclid(DAY);
    let mut months = 12 * (to.year() - from.year()) + to.month() as i32 - from.month() as i32;
    let mut days = to.day() as i32 - from.day() as i32 - i32::from(time < 0);
    while days < 0 {
        days += i32::from(from.num_days_in_month());
        months -= 1;
    }
    let sign = if is_negative { -1 } else { 1 };
    Some(format(sign * months, sign * days, i64::from(sign) * time.rem_euclid(DAY)))
}

/// Multiplies by a whole number. With any other factor, the rounding of the fields depends on PostgreSQL's compiler.
fn multiple(text: &str, factor: f64) -> Option<String> {
    let [months, days, micros] = parse(text).filter(|_| factor.fract() == 0.0)?.map(|field| field as f64 * factor);
    let fits = months.abs().max(days.abs()) < f64::from(i32::MAX) && micros.abs() < 9e18;
    fits.then(|| format(months as i32, days as i32, micros as i64))
}

fn supported(value: Option<i64>) -> Result<i64, String> {
    value.map_or_else(|| unsupported("this interval"), Ok)
}

fn micros(text: &str, year: i64) -> Option<i64> {
    let [months, days, micros] = parse(text)?;
    (months / 12).checked_mul(year)?.checked_add((months % 12 * 30 + days).checked_mul(DAY)?)?.checked_add(micros)
}

/// Returns the months, days and microseconds of a text such as `-1 years +2 mons 3 days -04:05:06.7`.
fn parse(text: &str) -> Option<[i64; 3]> {
    let (mut parts, mut words) = ([0; 3], text.split(' '));
    while let Some(word) = words.next() {
        if word.contains(':') {
            parts[2] = time(word)?;
            continue;
        }
        let count = i64::from(word.parse::<i32>().ok()?);
        match words.next()?.trim_end_matches('s') {
            "year" => parts[0] += 12 * count,
            "mon" => parts[0] += count,
            "day" => parts[1] += count,
            _ => return None,
        }
    }
    Some(parts)
}

fn time(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let mut fields = clock.trim_start_matches(['+', '-']).split(':');
    let mut next = || fields.next()?.parse::<u32>().ok().map(i64::from);
    let seconds = next()? * 3600 + next()? * 60 + next()?;
    let fraction = i64::from(fraction.parse::<u32>().ok()?) * 10_i64.pow(6_u32.checked_sub(fraction.len() as u32)?);
    let micros = seconds.checked_mul(SECOND)?.checked_add(fraction)?;
    Some(if text.starts_with('-') { -micros } else { micros })
}

fn format(months: i32, days: i32, micros: i64) -> String {
    let (sign, size) = (if micros < 0 { '-' } else { '+' }, micros.unsigned_abs());
    let (seconds, fraction) = (size / SECOND as u64, size % SECOND as u64);
    let (hours, minutes, seconds) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!("{months:+} mons {days:+} days {sign}{hours:02}:{minutes:02}:{seconds:02}.{fraction:06}")
}
