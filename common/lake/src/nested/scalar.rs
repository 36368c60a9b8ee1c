//! The text of dates, times and binary strings, in PostgreSQL's ISO and hexadecimal styles. A parser returns `None` for a
//! value that Iceberg cannot store.

use std::fmt::Write;

use chrono::{Datelike, NaiveDate};
use coldfront_core::epoch::{DAY_MICROS, LAST_HOUR_MICROS};

/// The calendar repeats after 400 years. PostgreSQL's dates exceed the range of `chrono`, which gets one cycle only.
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

/// Returns the days since 1970.
pub fn parse_date(text: &str) -> Option<i32> {
    let (date, is_bc) = split_era(text);
    i32::try_from(days(date, is_bc)?).ok()
}

/// Returns the microseconds since midnight.
pub fn parse_time(text: &str) -> Option<i64> {
    clock_micros(text).filter(|micros| *micros < DAY_MICROS)
}

/// Returns the microseconds since 1970, in UTC if the text has an offset.
pub fn parse_timestamp(text: &str) -> Option<i64> {
    let (text, is_bc) = split_era(text);
    let (date, time) = text.split_once(' ')?;
    let (time, offset) = time.split_at(time.find(['+', '-']).unwrap_or(time.len()));
    let offset = match offset.split_at_checked(1) {
        Some(("-", offset)) => -clock_micros(offset)?,
        Some((_, offset)) => clock_micros(offset)?,
        None => 0,
    };
    let micros = days(date, is_bc)?.checked_mul(DAY_MICROS)?.checked_add(clock_micros(time)? - offset)?;
    (micros <= LAST_HOUR_MICROS).then_some(micros)
}

pub fn parse_bytes(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("\\x")?).ok()
}

fn split_era(text: &str) -> (&str, bool) {
    text.strip_suffix(" BC").map_or((text, false), |rest| (rest, true))
}

fn days(date: &str, is_bc: bool) -> Option<i64> {
    let mut parts = date.split('-').map(|part| part.parse::<u32>().ok());
    let (year, month, day) = (i64::from(parts.next()??), parts.next()??, parts.next()??);
    let year = if is_bc { 1 - year } else { year };
    let in_cycle = NaiveDate::from_ymd_opt(year.rem_euclid(CYCLE_YEARS) as i32, month, day)?;
    Some(i64::from(in_cycle.to_epoch_days()) + year.div_euclid(CYCLE_YEARS) * CYCLE_DAYS)
}

/// Parses `hh[:mm[:ss[.ffffff]]]`.
fn clock_micros(text: &str) -> Option<i64> {
    let (clock, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let unit = 10i64.pow(6u32.checked_sub(u32::try_from(fraction.len()).ok()?)?);
    let parts =
        clock.split(':').zip([3600, 60, 1]).map(|(part, seconds)| Some(i64::from(part.parse::<u8>().ok()?) * seconds));
    Some(parts.sum::<Option<i64>>()? * 1_000_000 + fraction.parse::<i64>().ok()? * unit)
}

// Writing to a string cannot fail, so the functions below ignore the result.

pub fn write_date(out: &mut String, days: i32) {
    let era = write_day(out, i64::from(days));
    out.push_str(era);
}

pub fn write_time(out: &mut String, micros: i64) {
    let seconds = micros / 1_000_000;
    let _ = write!(out, "{:02}:{:02}:{:02}.{:06}", seconds / 3600, seconds / 60 % 60, seconds % 60, micros % 1_000_000);
}

/// The offset is ignored by a timestamp without time zone.
pub fn write_timestamp(out: &mut String, micros: i64) {
    let era = write_day(out, micros.div_euclid(DAY_MICROS));
    out.push(' ');
    write_time(out, micros.rem_euclid(DAY_MICROS));
    out.push_str("+00");
    out.push_str(era);
}

pub fn write_bytes(out: &mut String, bytes: &[u8]) {
    out.push_str("\\x");
    out.push_str(&hex::encode(bytes));
}

/// Appends a date, and returns the suffix of its era.
fn write_day(out: &mut String, days: i64) -> &'static str {
    let in_cycle = NaiveDate::from_epoch_days(days.rem_euclid(CYCLE_DAYS) as i32).unwrap_or_default();
    let year = i64::from(in_cycle.year()) + days.div_euclid(CYCLE_DAYS) * CYCLE_YEARS;
    let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
    let _ = write!(out, "{year:04}-{:02}-{:02}", in_cycle.month(), in_cycle.day());
    era
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps() {
        assert_eq!(parse_timestamp("1970-01-01 05:30:15.25+05:30:15"), Some(250_000));
        assert_eq!(parse_timestamp("1969-12-31 23:00:00-01"), Some(0));
        assert_eq!(parse_timestamp("294276-12-31 23:59:59"), None);
        assert_eq!(parse_timestamp("-infinity"), None);
        let mut out = String::new();
        write_timestamp(&mut out, parse_timestamp("0001-12-31 23:59:59.5 BC").unwrap());
        assert_eq!(out, "0001-12-31 23:59:59.500000+00 BC");
    }

    #[test]
    fn midnight_is_not_a_time() {
        assert_eq!(parse_time("23:59:59.999999"), Some(DAY_MICROS - 1));
        assert_eq!(parse_time("24:00:00"), None);
    }
}
