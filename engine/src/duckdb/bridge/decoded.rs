//! The functions that `shim/decoded.hpp`, `shim/members.hpp` and `shim/constant_keys.hpp` call.

use std::mem::MaybeUninit;
use std::panic::catch_unwind;
use std::sync::Arc;

use super::scan::{Cursor, File, RawScalar};
use super::{Call, Text, slice};
use crate::duckdb::decoded::{Column, Selection};
use crate::duckdb::udf;

/// Keeps the memory of a column, also after its eviction.
struct Held(Arc<Column>);

#[repr(C)]
struct RawCells {
    number: u64,
    values: *const u8,
    count: usize,
    /// This is null if no value is NULL.
    validity: *const u8,
    has_dictionary: bool,
}

#[repr(C)]
struct Use<'a> {
    function: Text<'a>,
    constant: Text<'a>,
}

/// # Safety
/// `uses` refers to an array of `count` values.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_cursor_note_uses(cursor: &mut Cursor, column: usize, uses: *const Use<'_>, count: usize) {
    // SAFETY: the array is a local vector of the calling C++ function.
    let uses = unsafe { slice(uses, count) }.iter();
    let keys: Option<Vec<_>> =
        uses.map(|it| udf::needed_members(&it.function.string(), &it.constant.string())).collect();
    if let Some(keys) = keys {
        cursor.need_only_members(column, keys.concat());
    }
}

/// Returns -1 if the file is left to DuckDB's reader.
#[unsafe(no_mangle)]
extern "C" fn cf_file_decoded_groups(file: &File) -> isize {
    file.decoded().map_or(-1, |(groups, _)| groups as isize)
}

/// Returns -1 for a field that is not among the decoded ones.
#[unsafe(no_mangle)]
extern "C" fn cf_file_decoded_column(file: &File, field_id: i32) -> isize {
    file.decoded().and_then(|(_, fields)| fields.iter().position(|id| *id == field_id)).map_or(-1, |at| at as isize)
}

/// # Safety
/// `boundaries` refers to an array of `count` values.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_file_select(
    call: &Call<'_>,
    file: &File,
    group: usize,
    boundaries: *const RawScalar<'_>,
    count: usize,
) -> Option<Box<Selection>> {
    // SAFETY: the array is a local vector of the calling C++ function.
    let boundaries: Vec<_> = unsafe { slice(boundaries, count) }.iter().map(RawScalar::value).collect();
    call.run(|caller| file.select(caller, group, &boundaries)).map(Box::new)
}

#[unsafe(no_mangle)]
extern "C" fn cf_selection_free(_: Option<Box<Selection>>) {}

#[unsafe(no_mangle)]
extern "C" fn cf_selection_column(selection: &Selection, column: usize) -> Box<Held> {
    Box::new(Held(selection.columns[column].clone()))
}

#[unsafe(no_mangle)]
extern "C" fn cf_column_cells(Held(column): &Held) -> RawCells {
    RawCells {
        number: column.number,
        values: column.values.bytes().as_ptr(),
        count: column.values.count(),
        validity: column.validity.as_ref().map_or(std::ptr::null(), |bits| bits.values().as_ptr()),
        has_dictionary: column.has_dictionary(),
    }
}

#[unsafe(no_mangle)]
extern "C" fn cf_column_free(_: Option<Box<Held>>) {}

/// # Safety
/// `passes` has a value for each entry of the column's dictionary.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_selection_restrict(selection: &mut Selection, column: usize, passes: *const bool) {
    // SAFETY: the array belongs to the calling C++ function, which has sized it by `cf_column_cells`.
    let passes = unsafe { slice(passes, selection.columns[column].values.count()) };
    selection.restrict(column, passes);
}

#[unsafe(no_mangle)]
extern "C" fn cf_selection_advance(selection: &mut Selection) -> usize {
    selection.advance()
}

#[unsafe(no_mangle)]
extern "C" fn cf_selection_has_passed(selection: &Selection, column: usize) -> bool {
    selection.has_passed(column)
}

#[unsafe(no_mangle)]
extern "C" fn cf_selection_shows_codes(selection: &Selection, column: usize) -> bool {
    selection.shows_codes(column)
}

/// # Safety
/// `output` has room for the rows of the chunk.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_selection_codes(selection: &Selection, column: usize, output: *mut u32) {
    // SAFETY: C++ has allocated a selection vector of that size, which is only written.
    selection.codes(column, unsafe { std::slice::from_raw_parts_mut(output, selection.count()) });
}

/// # Safety
/// `output` has room for the rows of the chunk.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_selection_positions(selection: &Selection, output: *mut u64) {
    // SAFETY: a vector has room for a full chunk, and this one is only written.
    let output = unsafe { std::slice::from_raw_parts_mut(output, selection.count()) };
    output.iter_mut().zip(selection.positions()).for_each(|(out, position)| *out = position);
}

/// Returns false, and writes nothing, unless the values of the column have `width` bytes.
///
/// # Safety
/// `output` has room for the rows of the chunk. `validity` has a bit for each, or is null if the column has no NULLs.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_selection_values(
    selection: &mut Selection,
    column: usize,
    output: *mut u8,
    width: usize,
    validity: *mut u64,
) -> bool {
    let (count, fits) = (selection.count(), selection.width(column) == width);
    if fits {
        // SAFETY: both arrays belong to a vector, which has room for a full chunk, and are only written.
        let (output, validity) = unsafe {
            let bits =
                if validity.is_null() { &mut [] } else { std::slice::from_raw_parts_mut(validity, count.div_ceil(64)) };
            (std::slice::from_raw_parts_mut(output, count * width), bits)
        };
        selection.values(column, output, validity);
    }
    fits
}

/// # Safety
/// `times` refers to an array of `count` values.
#[unsafe(no_mangle)]
unsafe extern "C" fn cf_common_bucket(
    times: *const i64,
    count: usize,
    unit: Text<'_>,
    zone: Text<'_>,
    start: &mut MaybeUninit<i64>,
) -> bool {
    // SAFETY: the array belongs to a vector that outlives the call.
    let times = unsafe { slice(times, count) };
    let common = catch_unwind(|| udf::common_bucket(times, &unit.string(), &zone.string()));
    common.ok().flatten().map(|found| start.write(found)).is_some()
}
