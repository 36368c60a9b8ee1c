//! `date_trunc` of a `timestamptz`, together with the other instants that have the same result.

use std::ops::Range;

use chrono::{Datelike, NaiveDate};
use coldfront_core::{epoch::DAY_MICROS, zone::Zone};

/// The Gregorian calendar repeats every 400 years.
const CYCLE_DAYS: i64 = 146_097;
/// The days of a common year before each month.
const DAYS_BEFORE: [u32; 13] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334, 365];

#[derive(Clone, Copy)]
pub enum Unit {
    /// A part of a day.
    Micros(i64),
    Day,
    Week,
    /// A part of a year.
    Months(u32),
}

impl Unit {
    pub fn named(name: &str) -> Option<Self> {
        Some(match name {
            "second" => Self::Micros(1_000_000),
            "minute" => Self::Micros(60_000_000),
            "hour" => Self::Micros(3_600_000_000),
            "day" => Self::Day,
            "week" => Self::Week,
            "month" => Self::Months(1),
            "quarter" => Self::Months(3),
            "year" => Self::Months(12),
            _ => return None,
        })
    }

    /// Returns how far a local time is into its unit, and the length of that unit.
    #[inline]
    fn position(self, local: i64) -> (i64, i64) {
        let day = local.div_euclid(DAY_MICROS);
        let (days_into, days) = match self {
            Self::Micros(length) => return (local.rem_euclid(length), length),
            Self::Day => (0, 1),
            // Day 0 was a Thursday.
            Self::Week => ((day + 3).rem_euclid(7), 7),
            Self::Months(months) => {
                let date = NaiveDate::from_epoch_days(day.rem_euclid(CYCLE_DAYS) as i32).unwrap_or_default();
                let before = |month: u32| DAYS_BEFORE[month as usize] + u32::from(month > 1 && date.leap_year());
                let first = date.month0() / months * months;
                ((date.ordinal0() - before(first)).into(), (before(first + months) - before(first)).into())
            }
        };
        (days_into * DAY_MICROS + local.rem_euclid(DAY_MICROS), days * DAY_MICROS)
    }
}

/// Instants, in microseconds since 1970, that are all truncated to `start`.
#[derive(Default)]
pub struct Bucket {
    pub instants: Range<i64>,
    pub start: i64,
}

impl Bucket {
    /// The bucket ends where the zone's offset changes, even if its unit goes on.
    #[inline]
    pub fn around(at: i64, unit: Unit, zone: &Zone) -> Self {
        // These are the infinities.
        if at.unsigned_abs() >= i64::MAX as u64 {
            return Self { instants: at..at, start: at };
        }
        let (offset, span) = zone.span(at);
        let local = at.saturating_add(offset);
        let (into, length) = unit.position(local);
        let from = at.saturating_sub(into);
        // PostgreSQL keeps the offset of the instant, unless the unit is a day or longer.
        let start = if let Unit::Micros(_) = unit { from } else { zone.to_utc(local.saturating_sub(into)) };
        Self { instants: from.max(span.start)..from.saturating_add(length).min(span.end), start }
    }
}
