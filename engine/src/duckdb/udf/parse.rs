//! Casts from text to UUIDs, dates and timestamps. Only the usual spellings are accepted, on which no setting has an effect.

use chrono::NaiveDate;

use super::{
    checked,
    scalar::{Timestamp, Timestamptz, function},
    unsupported,
};
use crate::duckdb::{Connection, Error};

const SECOND: i64 = 1_000_000;
/// The largest number of hours that PostgreSQL accepts in a UTC offset.
const OFFSET_HOURS_MAX: u32 = 15;

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_parse_uuid", |text: &str| -> &str {
        checked(text.len() == 36 && uuid::Uuid::try_parse(text).is_ok(), text, "this form of a UUID")
    });
    function!(c, c"coldfront_parse_timestamp", |text: &str| -> Timestamp {
        supported(text).map(|(local, _)| Timestamp(local))
    });
    // The result is NULL if the text has no UTC offset.
    function!(c, c"coldfront_parse_instant", |text: &str| -> Timestamptz {
        supported(text).map(|(local, offset)| offset.map(|offset| Timestamptz(local - offset)))
    });
    // PostgreSQL has no year 0, and counts the years before it from -1.
    function!(c, c"coldfront_year", |year: i32| -> i32 {
        checked(year != 0 && (-4712..=9999).contains(&year), year + i32::from(year < 0), "this year")
    });
    Ok(())
}

fn supported(text: &str) -> Result<(i64, Option<i64>), String> {
    timestamp(text).map_or_else(|| unsupported("this form of a date or timestamp"), Ok)
}

/// Parses `YYYY-MM-DD[ HH:MM[:SS[.FFFFFF]][Z|+HH[:MM]]]` into the local time and the UTC offset, both in microseconds.
fn timestamp(text: &str) -> Option<(i64, Option<i64>)> {
    let mut rest = Cursor(text);
    let year = rest.number("", 4).filter(|year| *year > 0)?;
    let date = NaiveDate::from_ymd_opt(year.cast_signed(), rest.number("-", 2)?, rest.number("-", 2)?)?;
    if rest.0.is_empty() {
        return Some((date.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros(), None));
    }
    let (hour, minute) = (rest.number(" ", 2).or_else(|| rest.number("T", 2))?, rest.number(":", 2)?);
    let second = rest.number(":", 2);
    let fraction =
        second.and_then(|_| (1..=6).rev().find_map(|digits| Some(rest.number(".", digits)? * 10_u32.pow(6 - digits))));
    let time = date.and_hms_micro_opt(hour, minute, second.unwrap_or(0), fraction.unwrap_or(0))?;
    let offset = match rest.0 {
        "" => None,
        "Z" => Some(0),
        _ => {
            let (sign, hours) =
                rest.number("+", 2).map(|hours| (1, hours)).or_else(|| Some((-1, rest.number("-", 2)?)))?;
            let minutes = rest.number(":", 2).unwrap_or(0);
            (rest.0.is_empty() && hours <= OFFSET_HOURS_MAX && minutes < 60).then_some(())?;
            Some(sign * i64::from(hours * 60 + minutes) * 60 * SECOND)
        }
    };
    Some((time.and_utc().timestamp_micros(), offset))
}

struct Cursor<'a>(&'a str);

impl Cursor<'_> {
    /// Consumes a prefix and a fixed number of digits, or nothing.
    fn number(&mut self, prefix: &str, digits: u32) -> Option<u32> {
        let (number, rest) = self.0.strip_prefix(prefix)?.split_at_checked(digits as usize)?;
        let number = number.bytes().all(|digit| digit.is_ascii_digit()).then(|| number.parse().ok())??;
        self.0 = rest;
        Some(number)
    }
}
