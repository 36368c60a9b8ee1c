//! Cron expressions with seconds, in a time zone.

use std::str::FromStr;

use chrono::{DateTime, Utc};
pub use chrono_tz::Tz;
pub use cron::Schedule;

use crate::error::ProgramError;

/// Parses a schedule. Numeric days of the week are rejected, because the crate numbers them differently from cron.
pub fn parse(text: &str) -> Result<Schedule, ProgramError> {
    let days = text.split_whitespace().nth(5).unwrap_or_default();
    if days.split(',').filter_map(|part| part.split('/').next()).any(|part| part.contains(|c: char| c.is_ascii_digit()))
    {
        return Err(ProgramError::Usage(format!(
            "schedule \"{text}\" has numbers for days of the week: write them by name, such as Mon or Mon-Fri"
        )));
    }
    // cron runs a job if either day field matches, but the crate requires both.
    let is_restricted = |at| text.split_whitespace().nth(at).is_some_and(|field| !field.starts_with(['*', '?']));
    if is_restricted(3) && is_restricted(5) {
        return Err(ProgramError::Usage(format!(
            "schedule \"{text}\" restricts the day of the month and the day of the week: leave one of them as *"
        )));
    }
    Schedule::from_str(text).map_err(|error| {
        ProgramError::Usage(format!(
            "schedule \"{text}\" is not a cron expression with seconds, such as \"0 15 * * * *\": {error}"
        ))
    })
}

pub fn time_zone(name: &str) -> Result<Tz, ProgramError> {
    Tz::from_str(name).map_err(|_| ProgramError::Usage(format!("\"{name}\" is not a time zone, such as Europe/Prague")))
}

/// Returns the first scheduled time after `after`, if there is one.
pub fn next(schedule: &Schedule, zone: Tz, after: DateTime<Utc>) -> Option<DateTime<Tz>> {
    // In the hour that repeats when daylight saving time ends, the iterator starts with the first occurrence, which may
    // have passed.
    schedule.after(&after.with_timezone(&zone)).find(|next| *next > after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_follows_its_time_zone_through_a_change_of_clocks() {
        let zone = time_zone("Europe/Prague").unwrap();
        for (schedule, now, expected) in [
            ("0 30 3 * * *", "2026-03-28T12:00:00Z", "2026-03-29T01:30:00Z"),
            ("0 30 3 * * *", "2026-03-27T12:00:00Z", "2026-03-28T02:30:00Z"),
            // From 02:00 to 03:00 for the second time.
            ("0 */15 * * * *", "2026-10-25T01:20:00Z", "2026-10-25T01:30:00Z"),
            ("0 10 * * * *", "2026-10-25T01:20:00Z", "2026-10-25T02:10:00Z"),
        ] {
            let (now, expected): (DateTime<Utc>, DateTime<Utc>) = (now.parse().unwrap(), expected.parse().unwrap());
            assert_eq!(next(&parse(schedule).unwrap(), zone, now).unwrap(), expected, "{schedule} after {now}");
        }
    }

    #[test]
    fn what_is_wrong_is_named() {
        assert!(parse("every day").unwrap_err().to_string().contains("every day"));
        assert!(parse("0 0 4 * * 1").unwrap_err().to_string().contains("Mon"));
        assert!(parse("0 0 4 1,15 * Mon").unwrap_err().to_string().contains("day of the week"));
        assert!(parse("0 0 4 * * Mon-Fri,Sun").is_ok() && parse("0 0 4 */2 * */2 2030").is_ok());
        assert!(time_zone("Mars/Phobos").unwrap_err().to_string().contains("Mars/Phobos"));
    }
}
