//! The functions that `shim/deferral.hpp` and `shim/fetch.hpp` call, and those with which a scan defers columns.

use std::mem::MaybeUninit;
use std::sync::Arc;

use super::scan::{Cursor, File, Scan};
use super::{Call, Text, slice};
use crate::duckdb::table_scan::{Deferral, DeferredColumn, Fetched, Reduction};

type Shared = Arc<dyn Deferral>;

#[repr(C)]
struct RawValue<'a> {
    output: usize,
    row: usize,
    bytes: Text<'a>,
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_can_defer(scan: &Scan, column: DeferredColumn, reduction: Reduction) -> bool {
    scan.can_defer(column, reduction)
}

#[unsafe(no_mangle)]
extern "C" fn cf_scan_deferral(scan: &Scan, reduction: Reduction) -> Option<Box<Shared>> {
    Some(Box::new(scan.deferral(reduction)))
}

/// # Safety
/// `columns` refers to an array of `count` values.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_cursor_defer(
    cursor: &mut Cursor,
    deferral: &Shared,
    columns: *const DeferredColumn,
    count: usize,
) {
    // SAFETY: the array is a local vector of the calling C++ function.
    cursor.defer(deferral.clone(), unsafe { slice(columns, count) });
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_first_place(file: &File) -> u64 {
    file.first_place().unwrap_or(0)
}

#[unsafe(no_mangle)]
extern "C" fn cf_file_defers(file: &File, field_id: i32) -> bool {
    file.defers(field_id)
}

/// # Safety
/// `places` refers to an array of `count` values.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_deferral_fetch(
    call: &Call<'_>,
    deferral: &Shared,
    places: *const u64,
    count: usize,
) -> Option<Box<Fetched>> {
    // SAFETY: the array is a local vector of the calling C++ function.
    let places = unsafe { slice(places, count) };
    call.run(|caller| deferral.fetch(caller, places).map(Some)).map(Box::new)
}

#[unsafe(no_mangle)]
extern "C" fn cf_deferral_free(_: Option<Box<Shared>>) {}

#[unsafe(no_mangle)]
extern "C" fn cf_fetched_rows(fetched: &Fetched) -> usize {
    fetched.rows
}

#[unsafe(no_mangle)]
extern "C" fn cf_fetched_value<'a>(fetched: &'a Fetched, number: usize, raw: &mut MaybeUninit<RawValue<'a>>) -> bool {
    let Some(value) = fetched.values.get(number) else { return false };
    let bytes = Text::new(&fetched.buffers[value.buffer][value.bytes.clone()]);
    raw.write(RawValue { output: value.output, row: value.row, bytes });
    true
}

#[unsafe(no_mangle)]
extern "C" fn cf_fetched_free(_: Option<Box<Fetched>>) {}
