//! Scalar functions that convert between UTC and local time. The statement supplies the time zone's rules.

use std::cell::RefCell;
use std::ffi::CStr;

use coldfront_core::zone::Zone;
use libduckdb_sys as ffi;

use super::text;
use crate::duckdb::connection::Connection;
use crate::duckdb::error::Error;

const TIMESTAMPTZ: ffi::DUCKDB_TYPE = ffi::DUCKDB_TYPE_DUCKDB_TYPE_TIMESTAMP_TZ;
const TIMESTAMP: ffi::DUCKDB_TYPE = ffi::DUCKDB_TYPE_DUCKDB_TYPE_TIMESTAMP;
const TEXT: ffi::DUCKDB_TYPE = ffi::DUCKDB_TYPE_DUCKDB_TYPE_VARCHAR;

thread_local! {
    /// The most recently used time zone, in serialized and in parsed form.
    static LAST: RefCell<(String, Zone)> = RefCell::default();
}

/// Registers the functions in the connection's database.
pub(super) fn register(connection: &Connection) -> Result<(), Error> {
    let add = |name: &CStr, from, to, callback| text::add(connection, name, &[from, TEXT], to, callback);
    add(c"coldfront_local", TIMESTAMPTZ, TIMESTAMP, to_local)?;
    add(c"coldfront_moment", TIMESTAMP, TIMESTAMPTZ, to_utc)
}

unsafe extern "C" fn to_local(
    info: ffi::duckdb_function_info,
    input: ffi::duckdb_data_chunk,
    output: ffi::duckdb_vector,
) {
    // SAFETY: DuckDB passes handles that are valid during the callback and match the registered signature.
    unsafe { text::guarded(info, || convert(input, output, Zone::to_local)) }
}

unsafe extern "C" fn to_utc(
    info: ffi::duckdb_function_info,
    input: ffi::duckdb_data_chunk,
    output: ffi::duckdb_vector,
) {
    // SAFETY: DuckDB passes handles that are valid during the callback and match the registered signature.
    unsafe { text::guarded(info, || convert(input, output, Zone::to_utc)) }
}

/// # Safety
/// The arguments must come from the callback of a function that takes a timestamp and a constant, serialized time zone.
unsafe fn convert(
    input: ffi::duckdb_data_chunk,
    output: ffi::duckdb_vector,
    function: fn(&Zone, i64) -> i64,
) -> Result<(), String> {
    // SAFETY: the columns are flat vectors of 64-bit integers and of strings, with as many rows as the chunk. NULL rows
    // hold arbitrary integers, whose results are ignored.
    unsafe {
        let rows = ffi::duckdb_data_chunk_get_size(input) as usize;
        if rows == 0 {
            return Ok(());
        }
        let data = |vector| ffi::duckdb_vector_get_data(vector);
        let times = std::slice::from_raw_parts(data(ffi::duckdb_data_chunk_get_vector(input, 0)).cast::<i64>(), rows);
        let out = std::slice::from_raw_parts_mut(data(output).cast::<i64>(), rows);
        let text = text::text(data(ffi::duckdb_data_chunk_get_vector(input, 1)).cast()).unwrap_or_default();
        let given = ffi::duckdb_vector_get_validity(ffi::duckdb_data_chunk_get_vector(input, 0));
        if !given.is_null() {
            ffi::duckdb_vector_ensure_validity_writable(output);
            let words = rows.div_ceil(64);
            let validity = ffi::duckdb_vector_get_validity(output);
            std::slice::from_raw_parts_mut(validity, words).copy_from_slice(std::slice::from_raw_parts(given, words));
        }
        LAST.with_borrow_mut(|(known, zone)| {
            if known != text {
                *zone = Zone::parse(text).ok_or("invalid time zone data")?;
                text.clone_into(known);
            }
            for (time, result) in times.iter().zip(out) {
                *result = function(zone, *time);
            }
            Ok(())
        })
    }
}
