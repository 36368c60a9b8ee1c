//! A time zone's UTC offsets and transitions according to PostgreSQL. It is sent to the engine as text, so that both
//! use the same rules.

use std::{fmt, ops::Range};

/// Rules of zones repeat after 400 years, as the calendar does.
const PERIOD: i64 = 146_097 * 86_400;
const DAY: i64 = 86_400;
const MICROS: i64 = 1_000_000;

/// A time zone. Times are in seconds since 1970, and offsets in seconds east of UTC.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Zone {
    /// The offset before the first change.
    first: i64,
    /// Each change and the offset from then on, in order.
    changes: Vec<(i64, i64)>,
    /// From this time on, the transitions of the preceding 400 years repeat.
    repeats_from: Option<i64>,
}

/// Offsets around a change.
struct Change {
    before: i64,
    /// The next transition and its offset, if there is one.
    next: Option<(i64, i64)>,
}

impl Zone {
    pub fn new(first: i64, changes: Vec<(i64, i64)>, repeats_from: Option<i64>) -> Self {
        Self { first, changes, repeats_from }
    }

    /// Parses the output of [`fmt::Display`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let first = words.next()?.parse().ok()?;
        let repeats_from = match words.next()? {
            "-" => None,
            time => Some(time.parse().ok()?),
        };
        let change = |word: &str| {
            let (time, offset) = word.split_once(':')?;
            Some((time.parse().ok()?, offset.parse().ok()?))
        };
        Some(Self { first, changes: words.map(change).collect::<Option<_>>()?, repeats_from })
    }

    /// Returns the number of seconds to subtract to bring a time into the range that the transitions cover.
    fn shift(&self, time: i64) -> i64 {
        match self.repeats_from {
            Some(end) if time >= end => (time - end) / PERIOD * PERIOD + PERIOD,
            _ => 0,
        }
    }

    /// Returns the offset at a time, and the next transition.
    fn around(&self, time: i64) -> Change {
        let shift = self.shift(time);
        let next = self.changes.partition_point(|(change, _)| *change <= time - shift);
        let before = if next == 0 { self.first } else { self.changes[next - 1].1 };
        let next = match (self.changes.get(next), self.repeats_from) {
            (Some((change, after)), _) => Some((change + shift, *after)),
            (None, Some(end)) => {
                let first = self.changes.partition_point(|(change, _)| *change < end - PERIOD);
                self.changes.get(first).map(|(change, after)| (change + shift + PERIOD, *after))
            }
            (None, None) => None,
        };
        Change { before, next }
    }

    /// Returns the offset at an instant, and a range around that instant in which it holds, all in microseconds.
    pub fn span(&self, micros: i64) -> (i64, Range<i64>) {
        let time = micros.div_euclid(MICROS);
        let shift = self.shift(time);
        let next = self.changes.partition_point(|(change, _)| *change <= time - shift);
        let (mut from, offset) = next.checked_sub(1).map_or((i64::MIN, self.first), |last| self.changes[last]);
        let mut until = self.changes.get(next).map_or(i64::MAX, |(change, _)| *change);
        if let Some(end) = self.repeats_from {
            (from, until) = (if shift > 0 { from.max(end - PERIOD) } else { from }, until.min(end));
        }
        let instant = |time: i64| time.saturating_add(shift).saturating_mul(MICROS);
        (offset * MICROS, instant(from)..instant(until))
    }

    /// Converts local time to UTC, both in microseconds. A skipped time uses the offset before the transition, and an ambiguous one resolves
    /// to the later instant.
    pub fn to_utc(&self, local: i64) -> i64 {
        let seconds = local.div_euclid(MICROS);
        let Change { before, next } = self.around(seconds - DAY);
        let offset = match next {
            None => before,
            Some((change, after)) => {
                let (earlier, later) = (seconds - before, seconds - after);
                match () {
                    () if earlier < change && later < change => before,
                    () if earlier > change && later >= change => after,
                    () if earlier > later => before,
                    () => after,
                }
            }
        };
        local.saturating_sub(offset * MICROS)
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{} ", self.first)?;
        match self.repeats_from {
            Some(time) => write!(out, "{time}")?,
            None => write!(out, "-")?,
        }
        self.changes.iter().try_for_each(|(time, offset)| write!(out, " {time}:{offset}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two hours in summer, one in winter; the changes of 2025.
    fn berlin() -> Zone {
        Zone::new(3600, vec![(1_743_296_400, 7200), (1_761_440_400, 3600)], None)
    }

    fn micros(seconds: i64) -> i64 {
        seconds * MICROS
    }

    fn to_local(zone: &Zone, at: i64) -> i64 {
        at + zone.span(at).0
    }

    #[test]
    fn a_zone_is_read_as_it_was_written() {
        for zone in [berlin(), Zone::default(), Zone { repeats_from: Some(7), ..berlin() }] {
            assert_eq!(Zone::parse(&zone.to_string()), Some(zone));
        }
        assert_eq!(Zone::parse("3600"), None);
        assert_eq!(Zone::parse("3600 - 5"), None);
    }

    #[test]
    fn a_change_counts_from_its_second_on() {
        let zone = berlin();
        assert_eq!(to_local(&zone, micros(1_743_296_400) - 1), micros(1_743_300_000) - 1);
        assert_eq!(to_local(&zone, micros(1_743_296_400)), micros(1_743_303_600));
    }

    #[test]
    fn local_times_that_are_missing_or_there_twice() {
        let (zone, spring, autumn) = (berlin(), 1_743_296_400, 1_761_440_400);
        // The skipped 02:30 in spring uses the winter offset, and the repeated one in autumn is the second occurrence.
        assert_eq!(zone.to_utc(micros(spring + 3600 + 1800)), micros(spring + 1800));
        assert_eq!(zone.to_utc(micros(autumn + 3600 + 1800)), micros(autumn + 1800));
    }

    #[test]
    fn an_offset_holds_throughout_its_span() {
        let repeating = Zone { repeats_from: Some(1_761_440_401), ..berlin() };
        for zone in [Zone::default(), berlin(), repeating] {
            for time in [0, 1_743_296_399, 1_743_296_400, 1_761_440_400, 1_761_440_401] {
                for at in [micros(time), micros(time + 2 * PERIOD)] {
                    let (offset, span) = zone.span(at);
                    assert!(span.contains(&at));
                    for edge in [span.start.max(-micros(PERIOD)), at, span.end.min(micros(9 * PERIOD)) - 1] {
                        assert_eq!(zone.around(edge.div_euclid(MICROS)).before * MICROS, offset);
                    }
                }
            }
        }
    }

    #[test]
    fn changes_repeat() {
        let zone = Zone { repeats_from: Some(1_761_440_401), ..berlin() };
        for years in [1, 2, 7] {
            let later = years * PERIOD;
            assert_eq!(to_local(&zone, micros(1_750_000_000 + later)), micros(1_750_007_200 + later));
            assert_eq!(zone.to_utc(micros(1_750_007_200 + later)), micros(1_750_000_000 + later));
            let spring = 1_743_296_400 + later;
            assert_eq!(zone.to_utc(micros(spring + 3599)), micros(spring - 1));
            assert_eq!(zone.to_utc(micros(spring + 7200)), micros(spring));
        }
    }
}
