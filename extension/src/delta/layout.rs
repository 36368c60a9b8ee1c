//! The columns of a delta, and what the values in them mean.

use pgrx::{itemptr::item_pointer_get_both, pg_sys};

use crate::{engine::rowid, error::Result, pg::io};

/// Number of internal columns in a delta: the row number, and the file and position of the replaced row, if any.
pub(super) const OWN_COLUMNS: usize = 3;
pub(super) const FILE: usize = 1;
pub(super) const POSITION: usize = 2;
const TIMELINE_SHIFT: u32 = 47;
/// Columns of a delta's unique index.
pub(super) const INDEX_COLUMNS: [usize; 2] = [POSITION, FILE];

pub(super) const KEY_HASH: usize = 3;
pub(super) const SUCCESSOR: usize = 4;
pub(super) const COLUMNS: usize = 5;

/// Returns the lowest number of a delta row that is inserted on a timeline. After a failover, the number tells the
/// rows that the former primary may have drained from those that it never had.
pub fn first_row_number(timeline: u32) -> i64 {
    i64::from(timeline.saturating_sub(1).min(u16::MAX.into())) << TIMELINE_SHIFT
}

/// Whether this primary is on a later timeline than the first.
pub fn is_after_failover() -> bool {
    timeline_bits() != 0
}

pub(super) fn timeline_bits() -> i64 {
    // SAFETY: rows are written only outside recovery, when the timeline is constant.
    first_row_number(unsafe { pg_sys::GetWALInsertionTimeLine() })
}

/// Returns each column's zero-based attribute index in the foreign table and in the delta or heap part, which begins with
/// `own` columns of its own.
///
/// # Safety
/// The arguments are the tuple descriptors of a foreign table and its delta.
pub(super) unsafe fn column_map(
    foreign_table: pg_sys::TupleDesc,
    delta: pg_sys::TupleDesc,
    own: usize,
) -> Vec<(usize, usize)> {
    // SAFETY: both descriptors are valid, and every index is below `natts`.
    unsafe {
        let columns = |descriptor: pg_sys::TupleDesc| {
            (0..(*descriptor).natts)
                .map(|at| (at as usize, crate::pg::compat::attribute(descriptor, at)))
                .filter(|(_, attribute)| !(**attribute).attisdropped)
                .map(|(at, attribute)| (at, (*attribute).attname.data))
                .collect::<Vec<_>>()
        };
        let stored = columns(delta);
        let position = |name| stored[own..].iter().find(|(_, other)| *other == name).map(|(at, _)| *at);
        columns(foreign_table).into_iter().filter_map(|(at, name)| Some((at, position(name)?))).collect()
    }
}

/// Whether a delta row is a live row rather than a tombstone.
///
/// # Safety
/// The slot holds a deformed delta row.
pub unsafe fn is_row(slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the row is deformed, and its first column is a bigint that is never NULL.
    unsafe { (*(*slot).tts_values).value() as i64 > 0 }
}

/// Whether a delta row updates or deletes a row in a data file.
///
/// # Safety
/// As for [`is_row`].
pub unsafe fn is_change(slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the row is deformed, and every delta has both columns. A stub with the number zero only carries locks.
    unsafe { !*(*slot).tts_isnull.add(FILE) && (*(*slot).tts_values).value() != 0 }
}

/// Whether a delta row counts as an undrained row. An update of a real table counts once, for its row in the heap part.
///
/// # Safety
/// As for [`is_row`].
pub unsafe fn counts(slot: *mut pg_sys::TupleTableSlot, is_stub: bool) -> bool {
    // SAFETY: the row is deformed, and `is_stub` tells its layout.
    unsafe { is_row(slot) || (is_change(slot) && !(is_stub && successor(slot).is_some())) }
}

/// Returns the ID of the row in a data file that a delta row replaces.
///
/// # Safety
/// The internal columns of the row are deformed, and it refers to a file.
pub unsafe fn replaced_row(slot: *mut pg_sys::TupleTableSlot) -> Result<u64> {
    // SAFETY: the file is a text and the position a bigint, and neither is NULL.
    unsafe {
        let position = (*(*slot).tts_values.add(POSITION)).value() as i64;
        io::with_text(*(*slot).tts_values.add(FILE), |file| rowid::of_file(file, position))
    }
}

/// Returns the later version that a stub's row has in the same table.
///
/// # Safety
/// The slot holds a deformed stub.
pub unsafe fn successor(slot: *mut pg_sys::TupleTableSlot) -> Option<pg_sys::ItemPointerData> {
    // SAFETY: the column is a bigint.
    let (is_null, at) = unsafe { (*(*slot).tts_isnull.add(SUCCESSOR), (*(*slot).tts_values.add(SUCCESSOR)).value()) };
    let at = (!is_null).then(|| rowid::to_item_pointer(at as u64));
    at.filter(|at| is_in_table(*at))
}

/// Whether a successor is not the mark of a move to another partition.
pub(super) fn is_in_table(successor: pg_sys::ItemPointerData) -> bool {
    item_pointer_get_both(successor).0 != pg_sys::InvalidBlockNumber
}

/// Whether a one-based attribute number of a delta is that of the file or position column.
pub fn is_identity(attribute: i32) -> bool {
    [FILE, POSITION].contains(&(attribute as usize - 1))
}
