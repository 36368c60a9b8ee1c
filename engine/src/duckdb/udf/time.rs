//! Functions on timestamps. The statement supplies the rules of a time zone.

use std::cell::RefCell;

use coldfront_core::{epoch::EPOCH_MICROS, zone::Zone};
use libduckdb_sys as ffi;

use super::{
    bucket::{Bucket, Unit},
    checked,
    scalar::{self, Column, SqlType, Timestamp, Timestamptz, Writer, function},
    unsupported,
};
use crate::duckdb::{Connection, Error};

thread_local! {
    /// The most recently used time zone, in serialized and in parsed form.
    static LAST: RefCell<(String, Zone)> = RefCell::default();
}

unsafe extern "C" {
    fn cf_truncate_at_once(function: ffi::duckdb_scalar_function);
}

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    let text = <&str>::logical;
    scalar::add(c, c"coldfront_local", &[Timestamptz::logical, text], Timestamp::logical, local)?;
    scalar::add(c, c"coldfront_moment", &[Timestamp::logical, text], Timestamptz::logical, moment)?;
    let (time, at_once) = (Timestamptz::logical, cf_truncate_at_once);
    scalar::add_adjusted(c, c"coldfront_date_trunc", &[time, text, text], time, truncate, None, &[at_once])?;
    function!(c, c"coldfront_to_timestamp", |seconds: f64| -> Timestamptz { from_seconds(seconds) });
    function!(c, c"coldfront_date_bin", |stride: i64, micros: i64, origin: i64| -> i64 { bin(stride, micros, origin) });
    function!(c, c"coldfront_in_range", |micros: i64| -> i64 { in_range(Some(micros)) });
    Ok(())
}

#[inline]
fn with_zone<T>(text: &str, work: impl FnOnce(&Zone) -> T) -> Result<T, String> {
    LAST.with_borrow_mut(|(known, zone)| {
        if known != text {
            *zone = Zone::parse(text).ok_or("invalid time zone data")?;
            text.clone_into(known);
        }
        Ok(work(zone))
    })
}

/// Returns what `coldfront_date_trunc` gives for all of some instants, if they are in one bucket.
pub fn common_bucket(times: &[i64], unit: &str, zone: &str) -> Option<i64> {
    let (first, last, unit) = (*times.first()?, times.last()?, Unit::named(unit)?);
    let Bucket { instants, start } = with_zone(zone, |zone| Bucket::around(first, unit, zone)).ok()?;
    let (from, length) = (instants.start, instants.end.checked_sub(instants.start)?);
    // The sign is set for a time outside. Unlike comparisons of 64 bits, this is vectorized for any processor.
    let outside = |at: &i64| at.wrapping_sub(from) | (length - 1).wrapping_sub(at.wrapping_sub(from));
    (instants.contains(last) && times.iter().fold(0, |signs, at| signs | outside(at)) >= 0).then_some(start)
}

/// Maps the times in the first argument. The last one is a time zone, which is constant and long, so it is examined once
/// for all rows. `begin` gets the second argument, which is constant too, and returns the mapping.
///
/// # Safety
/// The handles are those of a running callback with such arguments, whose result is a time.
#[inline]
unsafe fn in_zone<F: FnMut(&Zone, i64) -> i64>(
    info: ffi::duckdb_function_info,
    input: ffi::duckdb_data_chunk,
    output: ffi::duckdb_vector,
    begin: impl FnOnce(&str) -> Result<F, String>,
) {
    // SAFETY: DuckDB passes flat vectors of the registered types. Both kinds of timestamp are 64-bit integers.
    unsafe {
        scalar::guarded(info, || {
            let rows = ffi::duckdb_data_chunk_get_size(input) as usize;
            if rows == 0 {
                return Ok(());
            }
            let constant =
                |at| Column::<&str>::new(ffi::duckdb_data_chunk_get_vector(input, at)).get(0).unwrap_or_default();
            let (mut convert, text) =
                (begin(constant(1))?, constant(ffi::duckdb_data_chunk_get_column_count(input) - 1));
            let (times, mut out) =
                (Column::<i64>::new(ffi::duckdb_data_chunk_get_vector(input, 0)), Writer::new(output));
            with_zone(text, |zone| (0..rows).for_each(|row| out.set(row, times.get(row).map(|at| convert(zone, at)))))
        })
    }
}

/// Converts UTC to local time. Files are usually in the order of time, so the last offset is tried first.
unsafe extern "C" fn local(info: ffi::duckdb_function_info, input: ffi::duckdb_data_chunk, out: ffi::duckdb_vector) {
    let (mut offset, mut span) = (0, 0..0);
    let convert = move |zone: &Zone, at: i64| {
        if !span.contains(&at) {
            (offset, span) = zone.span(at);
        }
        at.saturating_add(offset)
    };
    // SAFETY: this is the callback of a function with such arguments.
    unsafe { in_zone(info, input, out, |_| Ok(convert)) }
}

/// Converts local time to UTC.
unsafe extern "C" fn moment(info: ffi::duckdb_function_info, input: ffi::duckdb_data_chunk, out: ffi::duckdb_vector) {
    // SAFETY: this is the callback of a function with such arguments.
    unsafe { in_zone(info, input, out, |_| Ok(Zone::to_utc)) }
}

/// Truncates an instant to a unit, which is constant. The last bucket is tried first.
unsafe extern "C" fn truncate(info: ffi::duckdb_function_info, input: ffi::duckdb_data_chunk, out: ffi::duckdb_vector) {
    let begin = |unit: &str| {
        let Some(unit) = Unit::named(unit) else { return unsupported("this unit of date_trunc") };
        let mut last = Bucket::default();
        Ok(move |zone: &Zone, at: i64| {
            if !last.instants.contains(&at) {
                last = Bucket::around(at, unit, zone);
            }
            last.start
        })
    };
    // SAFETY: this is the callback of a function with such arguments.
    unsafe { in_zone(info, input, out, begin) }
}

/// PostgreSQL moves the value to its own epoch before it rounds to microseconds.
fn from_seconds(seconds: f64) -> Result<Timestamptz, String> {
    checked(seconds.abs() < 2e11, (), "so distant a timestamp")?;
    let micros = ((seconds - (EPOCH_MICROS / 1_000_000) as f64) * 1e6).round_ties_even();
    Ok(Timestamptz(micros as i64 + EPOCH_MICROS))
}

fn bin(stride: i64, micros: i64, origin: i64) -> Result<i64, String> {
    in_range(micros.checked_sub(origin).and_then(|since| micros.checked_sub(since.checked_rem_euclid(stride)?)))
}

/// Accepts a timestamp that is well within the ranges of both systems.
fn in_range(micros: Option<i64>) -> Result<i64, String> {
    let range = -200_000_000_000_000_000..9_000_000_000_000_000_000;
    micros.filter(|micros| range.contains(micros)).map_or_else(|| unsupported("so distant a timestamp"), Ok)
}
