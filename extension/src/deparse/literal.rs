//! Renders datums as engine SQL literals.

use coldfront_core::{
    epoch::{EPOCH_DAYS, EPOCH_MICROS},
    numeric, quote,
    types::ColumnType,
};
use pgrx::pg_sys::{self, Datum, Oid};

use crate::{
    error::{Error, Result},
    pg::{io, types},
};

// The lake stores no infinite dates or timestamps, and the engine cannot search for one in a table that is partitioned
// by time. They are therefore sent as finite values outside the stored range, which begins in 4714 BC.
const DAYS_BEFORE_ALL: i64 = -3_000_000;
const DAYS_AFTER_ALL: i64 = i32::MAX as i64 - 1;
const MICROS_BEFORE_ALL: i64 = -300_000_000_000_000_000;
const MICROS_AFTER_ALL: i64 = i64::MAX - 1;

/// The engine rejects a larger LIMIT, and no table has so many rows.
pub const LIMIT_MAX: i64 = 1 << 62;

/// A longer list is sent as one literal, because the engine binds and optimizes each element of a list separately.
pub const LIST_MAX: usize = 1000;

/// Renders a value as a literal that the engine reads as the same value. Returns `None` if there is no such literal.
///
/// # Safety
/// `datum` is a valid, non-null value of the PostgreSQL type that `ty` stands for.
pub unsafe fn render(ty: ColumnType, datum: Datum) -> Option<String> {
    // SAFETY: `datum` is a non-null value of type `ty`, and each arm reads it as that type.
    unsafe {
        Some(match ty {
            ColumnType::Bool => if datum.value() & 0xff != 0 { "TRUE" } else { "FALSE" }.to_owned(),
            ColumnType::Int2 => integer(i64::from(datum.value() as i16)),
            ColumnType::Int4 => integer(i64::from(datum.value() as i32)),
            ColumnType::Int8 => integer(datum.value() as i64),
            // Adding zero normalizes -0. The engine takes the two zeros for the same constant.
            ColumnType::Float4 => format!("CAST('{:e}' AS FLOAT)", f32::from_bits(datum.value() as u32) + 0.0),
            ColumnType::Float8 => format!("CAST('{:e}' AS DOUBLE)", f64::from_bits(datum.value() as u64) + 0.0),
            ColumnType::Numeric { precision, scale } => {
                let value = io::with_varlena(datum, |body| numeric::decode(body, scale as u8)).ok()?;
                format!(
                    "CAST({} AS DECIMAL({precision},{scale}))",
                    quote::literal(&numeric::to_text(value, scale as u8))
                )
            }
            ColumnType::Text => io::with_text(datum, quote::literal),
            ColumnType::Bpchar => io::with_text(datum, |text| quote::literal(text.trim_end_matches(' '))),
            ColumnType::Uuid => format!("CAST({} AS UUID)", quote::literal(&uuid(datum))),
            ColumnType::Bytea => io::with_varlena(datum, quote::blob),
            ColumnType::Date => format!("(DATE '1970-01-01' + ({}))", unix_days(datum)),
            ColumnType::Timestamp => format!("make_timestamp(CAST({} AS BIGINT))", unix_micros(datum)),
            ColumnType::Timestamptz => format!("make_timestamptz(CAST({} AS BIGINT))", unix_micros(datum)),
            ColumnType::Jsonb => quote::literal(&io::jsonb_to_text(datum)),
            ColumnType::Interval => quote::literal(&io::interval_to_text(datum)),
            ColumnType::Time
            | ColumnType::Json
            | ColumnType::Nested
            | ColumnType::Float4Array
            | ColumnType::Vector { .. } => {
                return None;
            }
            ColumnType::AsText { type_oid } => quote::literal(&io::output_stored(datum, type_oid.into())),
        })
    }
}

/// Returns a query that unpacks a single literal into one row per value, or `None` if the type is unsupported.
///
/// # Safety
/// Each datum is a valid value of the PostgreSQL type that `ty` stands for.
pub unsafe fn as_rows(ty: ColumnType, values: &[Option<Datum>]) -> Option<String> {
    // SAFETY: each arm reads the datum as the type that it matches.
    let (element, value, encode): (_, _, fn(Datum) -> serde_json::Value) = unsafe {
        match ty {
            ColumnType::Int2 => ("INTEGER", "v", |datum| (datum.value() as i16).into()),
            ColumnType::Int4 => ("INTEGER", "v", |datum| (datum.value() as i32).into()),
            ColumnType::Int8 => ("BIGINT", "v", |datum| (datum.value() as i64).into()),
            ColumnType::Text => ("VARCHAR", "v", |datum| io::with_text(datum, |text| text.into())),
            ColumnType::Bpchar => {
                ("VARCHAR", "v", |datum| io::with_text(datum, |text| text.trim_end_matches(' ').into()))
            }
            ColumnType::Uuid => ("VARCHAR", "CAST(v AS UUID)", |datum| uuid(datum).into()),
            ColumnType::Date => ("INTEGER", "DATE '1970-01-01' + v", |datum| unix_days(datum).into()),
            ColumnType::Timestamp => ("BIGINT", "make_timestamp(v)", |datum| unix_micros(datum).into()),
            ColumnType::Timestamptz => ("BIGINT", "make_timestamptz(v)", |datum| unix_micros(datum).into()),
            _ => return None,
        }
    };
    let json: serde_json::Value = values.iter().map(|value| value.map(encode)).collect();
    let json = quote::literal(&json.to_string());
    Some(format!("SELECT {value} FROM (SELECT unnest(from_json_strict({json}, '[\"{element}\"]')) AS v)"))
}

/// Whether [`render`] produces the value itself rather than a substitute that compares in the same way.
pub fn is_exact(ty: ColumnType, value: Datum) -> bool {
    match ty {
        ColumnType::Date => !matches!(value.value() as i32, i32::MIN | i32::MAX),
        ColumnType::Timestamp | ColumnType::Timestamptz => {
            let micros = value.value() as i64;
            micros != i64::MIN && micros.checked_add(EPOCH_MICROS).is_some()
        }
        ColumnType::Float4 => value.value() as u32 != (-0.0_f32).to_bits(),
        ColumnType::Float8 => value.value() as u64 != (-0.0_f64).to_bits(),
        _ => true,
    }
}

/// Whether a value is a date or timestamp that is sent as a finite substitute, or an array with one. Raw engine SQL can return
/// infinite values, which do not equal that substitute.
///
/// # Safety
/// The value has this type.
pub unsafe fn has_infinity(type_oid: Oid, value: Datum) -> bool {
    let element = Some(types::element(types::base(type_oid))).filter(|element| *element != Oid::INVALID);
    let ty = match types::base(element.unwrap_or(type_oid)) {
        pg_sys::DATEOID => ColumnType::Date,
        pg_sys::TIMESTAMPOID => ColumnType::Timestamp,
        pg_sys::TIMESTAMPTZOID => ColumnType::Timestamptz,
        _ => return false,
    };
    // SAFETY: only an array has a time as its element type.
    let values = if element.is_some() { unsafe { io::array_elements(value) } } else { vec![Some(value)] };
    values.into_iter().flatten().any(|value| !is_exact(ty, value))
}

/// Whether [`is_exact`] holds for all values of a type.
pub fn is_always_exact(ty: ColumnType) -> bool {
    use ColumnType::*;
    !matches!(ty, Date | Timestamp | Timestamptz | Float4 | Float8)
}

fn integer(value: i64) -> String {
    if value < 0 { format!("({value})") } else { value.to_string() }
}

unsafe fn uuid(datum: Datum) -> String {
    // SAFETY: both callers pass a value of type uuid.
    hex::encode(unsafe { io::uuid_bytes(datum) })
}

fn unix_days(date: Datum) -> i64 {
    match date.value() as i32 {
        i32::MAX => DAYS_AFTER_ALL,
        i32::MIN => DAYS_BEFORE_ALL,
        days => i64::from(days) + i64::from(EPOCH_DAYS),
    }
}

/// A timestamp after the last one that the lake can hold compares like infinity.
fn unix_micros(timestamp: Datum) -> i64 {
    match timestamp.value() as i64 {
        i64::MIN => MICROS_BEFORE_ALL,
        i64::MAX => MICROS_AFTER_ALL,
        micros => micros.checked_add(EPOCH_MICROS).unwrap_or(MICROS_AFTER_ALL),
    }
}

/// The LIMIT clause that returns the rows of a LIMIT together with those that its OFFSET skips.
pub fn limit(count: Option<i64>, offset: Option<i64>) -> Result<String> {
    match (count, offset.unwrap_or(0)) {
        (_, ..0) => Err(Error::value("2201X", "OFFSET must not be negative")),
        (Some(..0), _) => Err(Error::value("2201W", "LIMIT must not be negative")),
        (Some(count), offset) if count.saturating_add(offset) < LIMIT_MAX => Ok(format!(" LIMIT {}", count + offset)),
        _ => Ok(String::new()),
    }
}
