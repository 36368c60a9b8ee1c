//! The columns of a delta, and what the values in them mean.

use pgrx::{itemptr::item_pointer_get_both, pg_sys};

use super::positions::Positions;
use crate::{
    engine::{row_set::RowSet, rowid},
    error::{Error, Result},
    pg::{
        catalog,
        handles::{Descriptor, Rel, Slot, Tuple},
        io, types,
    },
};

/// Number of internal columns in a delta: the row number, and the file and position of the replaced row, if any.
pub const OWN_COLUMNS: usize = 3;
pub(super) const NUMBER: usize = 0;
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
pub fn column_map(foreign_table: Descriptor<'_>, delta: Descriptor<'_>, own: usize) -> Vec<(usize, usize)> {
    let columns = |descriptor: Descriptor<'_>| -> Vec<_> {
        let live = descriptor.attributes().enumerate().filter(|(_, attribute)| !attribute.attisdropped);
        live.map(|(at, attribute)| (at, attribute.attname.data)).collect()
    };
    let stored = columns(delta);
    let position = |name| stored[own..].iter().find(|(_, other)| *other == name).map(|(at, _)| *at);
    columns(foreign_table).into_iter().filter_map(|(at, name)| Some((at, position(name)?))).collect()
}

/// Fails unless the values of a heap part can be read as those of its foreign table. ALTER TABLE changes the heap part first,
/// and runs the owner's functions before the foreign table has followed.
pub(super) fn require_same_types(foreign_table: Rel<'_>, heap_part: Rel<'_>, columns: &[(usize, usize)]) -> Result<()> {
    let differs = |(read, stored): &(usize, usize)| {
        let (read, stored) = (foreign_table.descriptor().attribute(*read), heap_part.descriptor().attribute(*stored));
        let are_plain = read.attbyval && stored.attbyval && read.attlen == stored.attlen;
        // SAFETY: both types exist.
        let is_coercible = |from, to| unsafe { pg_sys::IsBinaryCoercible(types::base(from), types::base(to)) };
        !(read.atttypid == stored.atttypid
            || are_plain
            || is_coercible(read.atttypid, stored.atttypid)
            || is_coercible(stored.atttypid, read.atttypid))
    };
    match columns.iter().any(differs) {
        false => Ok(()),
        true => Err(Error::value(
            "55006",
            format!(
                "coldfront: cannot read {} while the type of a column is being changed",
                catalog::qualified_name(heap_part.oid())
            ),
        )),
    }
}

/// Returns the attribute number of a column of a delta.
pub(super) const fn attribute(column: usize) -> i16 {
    column as i16 + 1
}

/// Returns the number of a delta row. A stub with the number zero only carries locks.
pub fn number(slot: Slot<'_>) -> i64 {
    slot.value(NUMBER).map_or(0, |number| number.value() as i64)
}

/// Whether a delta row updates or deletes a row in a data file.
pub fn is_change(slot: Slot<'_>) -> bool {
    slot.value(FILE).is_some() && number(slot) != 0
}

/// Returns for how many undrained rows a delta row counts. An update of a real table counts once, for its row in the heap part.
pub fn count(slot: Slot<'_>, counts_heap_part: bool) -> u64 {
    if is_change(slot) && !(counts_heap_part && successor(slot).is_some()) { positions(slot).len() } else { 0 }
}

/// Returns the positions to which a delta row refers in its file.
pub(super) fn positions(slot: Slot<'_>) -> Positions {
    let column = |at| slot.value(at).map(|value| value.value() as i64);
    Positions::decode(column(POSITION), || column(KEY_HASH))
}

/// Like [`positions`], for a row that a search has found.
pub(super) fn positions_of(tuple: Tuple<'_>) -> Positions {
    Positions::decode(tuple.number(attribute(POSITION)), || tuple.number(attribute(KEY_HASH)))
}

pub(super) fn is_bitmap(tuple: Tuple<'_>) -> bool {
    tuple.number(attribute(POSITION)).is_some_and(i64::is_negative)
}

/// Passes the file and the stored position of a delta row to `read`.
pub fn with_location<T>(slot: Slot<'_>, read: impl FnOnce(&str, i64) -> T) -> T {
    let (position, file) = slot.value(POSITION).zip(slot.value(FILE)).expect("the delta row refers to a file");
    assert_eq!(slot.descriptor().attribute(FILE).atttypid, pg_sys::TEXTOID);
    // SAFETY: the type of the value has just been checked.
    unsafe { io::with_text(file, |file| read(file, position.value() as i64)) }
}

/// Returns the ID of the row at a position in the file to which a delta row refers.
pub(super) fn row_at(slot: Slot<'_>, position: i64) -> Result<u64> {
    with_location(slot, |file, _| rowid::of_file(file, position))
}

/// Adds the rows in a data file to which a delta row refers.
pub(super) fn add_rows(slot: Slot<'_>, rows: &mut RowSet) -> Result<()> {
    let file = with_location(slot, |file, _| rowid::number_of(file))?;
    positions(slot).iter().try_for_each(|position| rowid::pack(file, position).map(|id| _ = rows.insert(id)))
}

/// Returns the later version that a stub's row has in the same table.
pub fn successor(slot: Slot<'_>) -> Option<pg_sys::ItemPointerData> {
    slot.value(SUCCESSOR).map(|at| rowid::to_item_pointer(at.value() as u64)).filter(|at| is_in_table(*at))
}

/// Whether a successor is not the mark of a move to another partition.
pub(super) fn is_in_table(successor: pg_sys::ItemPointerData) -> bool {
    item_pointer_get_both(successor).0 != pg_sys::InvalidBlockNumber
}
