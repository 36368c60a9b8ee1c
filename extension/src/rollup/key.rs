//! Converts times and buckets to the keys of [`coldfront_core::ranges`]. A key is the integer inside the datum.

use coldfront_core::ranges::{HIGHEST, LOWEST, NULL, Range};
use pgrx::pg_sys::{self, DATEOID, Datum, INT2OID, INT4OID, INT8OID, Oid, TIMESTAMPOID, TIMESTAMPTZOID};

use crate::pg::io;

pub const DAY_US: i64 = 86_400_000_000;
/// From 1970 to 2000.
pub const EPOCH_DAYS: i64 = 10_957;
/// About 3500 BC to 190,000 AD, in which no bucket function overflows.
const ORDINARY_DAYS: Range = (-2_000_000, 70_000_000);

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct KeyType(pub Oid);

impl KeyType {
    pub fn of(ty: Oid) -> Option<Self> {
        matches!(ty, INT2OID | INT4OID | INT8OID | DATEOID | TIMESTAMPOID | TIMESTAMPTZOID).then_some(Self(ty))
    }

    pub fn is_integer(self) -> bool {
        matches!(self.0, INT2OID | INT4OID | INT8OID)
    }

    pub fn length(self) -> i32 {
        match self.0 {
            INT2OID => 2,
            INT4OID | DATEOID => 4,
            _ => 8,
        }
    }

    pub fn key(self, value: Option<Datum>) -> i64 {
        value.map_or(NULL, |value| match self.length() {
            2 => (value.value() as i16).into(),
            4 => (value.value() as i32).into(),
            _ => LOWEST.max(value.value() as i64),
        })
    }

    /// The keys that can serve as bounds. Those beyond either end, such as infinity, are not told apart.
    pub fn ordinary(self) -> Range {
        match self.0 {
            INT2OID => (i16::MIN.into(), i16::MAX.into()),
            INT4OID => (i32::MIN.into(), i32::MAX.into()),
            INT8OID => (LOWEST + 1, HIGHEST - 1),
            DATEOID => ORDINARY_DAYS,
            _ => (ORDINARY_DAYS.0 * DAY_US, ORDINARY_DAYS.1 * DAY_US),
        }
    }

    /// Returns ordinary bounds that enclose a range of values. `None` means that there is no such bound.
    pub fn bounds(self, (low, high): Range) -> (Option<i64>, Option<i64>) {
        let (least, greatest) = self.ordinary();
        ((low >= least).then_some(low.min(greatest)), (high <= greatest).then_some(high.max(least)))
    }

    /// Returns the keys that can equal a key of a comparable type, whatever the session's time zone is.
    pub fn near(self, other: Self, key: i64) -> Range {
        /// No offset from UTC is as large.
        const MARGIN_DAYS: i64 = 8;
        if self == other || self.is_integer() {
            return (key, key);
        }
        let per_day = |ty: Self| if ty.0 == DATEOID { 1 } else { DAY_US };
        let moved = |key: i64, days| (key / per_day(other) + days) * per_day(self);
        let (low, high) = other.bounds((key, key));
        (low.map_or(LOWEST, |low| moved(low, -MARGIN_DAYS)), high.map_or(HIGHEST, |high| moved(high, MARGIN_DAYS)))
    }

    /// Converts a key that counts from 1970, as in Iceberg.
    pub fn of_lake(self, key: i64) -> i64 {
        let shift = if self.0 == DATEOID { EPOCH_DAYS } else { EPOCH_DAYS * DAY_US };
        if self.is_integer() || key == NULL { key } else { key.saturating_sub(shift).max(LOWEST) }
    }

    /// Returns the text of an ordinary key.
    pub fn text(self, key: i64) -> Option<String> {
        (self.bounds((key, key)) == (Some(key), Some(key))).then(|| io::output_number(key.into(), self.0))
    }

    pub fn constant(self, key: i64) -> *mut pg_sys::Node {
        // SAFETY: the type is passed by value and has this length.
        unsafe { pg_sys::makeConst(self.0, -1, Oid::INVALID, self.length(), key.into(), false, true).cast() }
    }
}
