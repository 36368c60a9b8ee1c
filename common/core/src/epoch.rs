//! Converts dates and timestamps from the Unix epoch (used by the engine and Arrow) to PostgreSQL's.

pub const DAY_MICROS: i64 = 86_400_000_000;

/// Days from 1970-01-01 to 2000-01-01.
pub const EPOCH_DAYS: i32 = 10_957;
/// The same in microseconds.
pub const EPOCH_MICROS: i64 = EPOCH_DAYS as i64 * DAY_MICROS;

/// The last hour whose number fits the 32 bits of Iceberg's `hour` transform, in Unix microseconds (year 246953).
pub const LAST_HOUR_MICROS: i64 = i32::MAX as i64 * 3_600_000_000;

/// Converts Unix days to PostgreSQL days. The engine's infinities are `i32::MAX` and its negation. The conversion
/// saturates, because NULL slots contain arbitrary values.
pub fn postgres_days(unix: i32) -> i32 {
    match unix {
        i32::MAX => i32::MAX,
        unix if unix <= -i32::MAX => i32::MIN,
        unix => unix.saturating_sub(EPOCH_DAYS),
    }
}

/// Unix microseconds to PostgreSQL's; as [`postgres_days`].
pub fn postgres_micros(unix: i64) -> i64 {
    match unix {
        i64::MAX => i64::MAX,
        unix if unix <= -i64::MAX => i64::MIN,
        unix => unix.saturating_sub(EPOCH_MICROS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_and_infinities() {
        assert_eq!(postgres_days(EPOCH_DAYS), 0);
        assert_eq!(postgres_days(0), -EPOCH_DAYS);
        assert_eq!(postgres_days(i32::MAX), i32::MAX);
        assert_eq!(postgres_days(-i32::MAX), i32::MIN);
        assert_eq!(postgres_micros(EPOCH_MICROS + 1), 1);
        assert_eq!(postgres_micros(i64::MAX), i64::MAX);
        assert_eq!(postgres_micros(-i64::MAX), i64::MIN);
    }

    #[test]
    fn anything_may_stand_under_a_null() {
        for unix in [i32::MIN, i32::MIN + 2, i32::MIN + EPOCH_DAYS - 1, i32::MAX - 1] {
            postgres_days(unix);
        }
        for unix in [i64::MIN, i64::MIN + 2, i64::MIN + EPOCH_MICROS - 1, i64::MAX - 1] {
            postgres_micros(unix);
        }
    }
}
