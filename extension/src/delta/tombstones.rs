//! Checks, row by row, whether a snapshot sees a row in a data file as updated or deleted. A scan that fetches row
//! positions uses this to avoid sending every tombstone to the engine when it needs only a few rows.

use std::{cell::RefCell, collections::BTreeMap, ops::RangeInclusive};

use pgrx::pg_sys;

use super::{
    layout::{FILE, INDEX_COLUMNS, NUMBER, POSITION, attribute, positions_of},
    positions::bitmaps_for,
    search,
};
use crate::{
    engine::{row_set::RowSet, rowid},
    error::{OrRaise, Result},
    pg::{
        handles::{OpenRel, Rel, Snapshot, Tuple},
        index,
        memory::in_temporary_context,
        scans::{Key, KeyScan},
    },
};

/// The positions of a data file are cut into windows of this size.
const WINDOW_ROWS: u64 = 256;
/// After this many searches for single rows of a window, one search reads all of it.
const SEARCHES_PER_WINDOW: u8 = 2;
/// A search of the index costs as much as reading this many further entries, and a page of the delta as the second number
/// of searches.
const ENTRIES_PER_SEARCH: u32 = 8;
const SEARCHES_PER_PAGE: u32 = 4;

/// The delta rows that a [`Lookups`] looks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    Tombstones,
    /// Tombstones, and the stubs that only carry locks.
    Stubs,
}

/// Tells to which rows a delta refers. It reads the index around the rows that are asked for, so that a statement on some
/// hundred rows does not pay for the size of the delta. The whole delta is read once those searches have cost as much.
pub(super) struct Lookups {
    delta: pg_sys::Oid,
    wanted: Wanted,
    found: RowSet,
    /// The number of searches in each window. It exceeds the limit once the window has been read.
    windows: BTreeMap<u64, u8>,
    searches: u32,
    pages: Option<u32>,
    is_complete: bool,
}

impl Lookups {
    pub fn new(delta: pg_sys::Oid, wanted: Wanted) -> Self {
        let (found, windows) = Default::default();
        Self { delta, wanted, found, windows, searches: 0, pages: None, is_complete: false }
    }

    /// The snapshot must see the same delta rows in each call.
    pub fn contains(&mut self, id: u64, snapshot: Snapshot<'_>) -> Result<bool> {
        if !self.is_complete && !self.has_read(id / WINDOW_ROWS) && !self.found.contains(id) {
            // SAFETY: the rows that are found are in Rust's memory.
            unsafe { in_temporary_context(|| self.read(id, snapshot)) }?;
        }
        Ok(self.found.contains(id))
    }

    fn has_read(&self, window: u64) -> bool {
        self.windows.get(&window).is_some_and(|searches| *searches > SEARCHES_PER_WINDOW)
    }

    fn read_all(&mut self, snapshot: Snapshot<'_>) -> Result<()> {
        self.found = match self.wanted {
            Wanted::Tombstones => search::replaced_rows_in(self.delta, snapshot),
            Wanted::Stubs => search::claimed_rows(self.delta, snapshot),
        }?;
        self.is_complete = true;
        Ok(())
    }

    fn read(&mut self, id: u64, snapshot: Snapshot<'_>) -> Result<()> {
        let opened = OpenRel::table(self.delta, pg_sys::AccessShareLock);
        let (delta, paid_pages) = (opened.get(), self.searches / SEARCHES_PER_PAGE);
        let is_paid = paid_pages > 0 && paid_pages > *self.pages.get_or_insert_with(|| delta.blocks());
        let Some(index) = index::valid_unique(delta, &INDEX_COLUMNS).filter(|_| !is_paid) else {
            return self.read_all(snapshot);
        };
        let window = id / WINDOW_ROWS;
        let is_adjacent = self.has_read(window.wrapping_sub(1)) || self.has_read(window + 1);
        let searches = self.windows.entry(window).or_default();
        *searches = if is_adjacent { u8::MAX } else { *searches + 1 };
        let (first, rows) = if *searches > SEARCHES_PER_WINDOW { (window * WINDOW_ROWS, WINDOW_ROWS) } else { (id, 1) };
        rowid::resolve(first, |file, start| {
            let wanted = start..=start + rows as i64 - 1;
            let (ranges, mut entries) = ([bitmaps_for(&wanted), wanted], 0);
            for stored in &ranges {
                // Without a skip scan, the index reads the entries of all files in a range. A key for the file would hide that cost.
                let mut scan = scan(delta, Some(index), snapshot, stored, (rows == 1).then_some(file));
                while let Some(row) = scan.next() {
                    entries += 1;
                    let is_in_file = row.bytes(attribute(FILE)) == Some(file.as_bytes());
                    if is_in_file && (self.wanted == Wanted::Stubs || is_tombstone(row)) {
                        for position in positions_of(row).iter() {
                            self.found.insert(first.strict_add_signed(position - start));
                        }
                    }
                }
            }
            self.searches = self.searches.saturating_add(ranges.len() as u32 + entries / ENTRIES_PER_SEARCH);
        });
        Ok(())
    }
}

/// Lives for one statement. The delta is closed when the statement ends or fails.
pub struct Tombstones {
    delta: Rel<'static>,
    snapshot: Snapshot<'static>,
    /// The delta refers to no row in a data file, so lookups can be skipped.
    is_empty: bool,
    hides_lookups: bool,
    lookups: RefCell<Lookups>,
}

impl Tombstones {
    /// # Safety
    /// `snapshot` is registered for as long as this lives.
    pub unsafe fn open(delta: pg_sys::Oid, snapshot: Snapshot<'_>) -> Self {
        // SAFETY: the relation stays open and the snapshot registered until `close`.
        let (delta, snapshot) = unsafe {
            (Rel::new(pg_sys::table_open(delta, pg_sys::AccessShareLock as i32)), Snapshot::new(snapshot.as_ptr()))
        };
        let lookups = RefCell::new(Lookups::new(delta.oid(), Wanted::Tombstones));
        Self { delta, snapshot, is_empty: !search::may_have_changes(delta), hides_lookups: false, lookups }
    }

    /// Makes [`Self::has`] return false for all rows.
    pub fn ignore(&mut self) {
        self.is_empty = true;
    }

    pub fn close(self) {
        // SAFETY: `open` opened the relation. The lock is held until the transaction ends.
        unsafe { pg_sys::table_close(self.delta.as_ptr(), pg_sys::NoLock as i32) };
    }

    /// Makes [`Self::prepare`] read the whole delta. The statistics of its searches would otherwise depend on the rows that are
    /// looked up, including those that the user must not see.
    pub fn hide_lookups(&mut self) {
        self.hides_lookups = true;
    }

    /// Must be called before the scan asks for a row, whether or not it gets one.
    pub fn prepare(&self) {
        let mut lookups = self.lookups.borrow_mut();
        if self.hides_lookups && !self.is_empty && !lookups.is_complete {
            // SAFETY: the rows that are found are in Rust's memory.
            unsafe { in_temporary_context(|| lookups.read_all(self.snapshot)) }.or_raise();
        }
    }

    /// Whether the delta updates or deletes this row.
    pub fn has(&self, id: u64) -> bool {
        !self.is_empty && self.lookups.borrow_mut().contains(id, self.snapshot).or_raise()
    }
}

/// Returns the number of the tombstone that a snapshot sees for the row at this file and position. No other tombstone of the
/// delta ever has it.
pub fn tombstone_number(delta: pg_sys::Oid, snapshot: Snapshot<'_>, file: &str, position: i64) -> Option<i64> {
    let delta = OpenRel::table(delta, pg_sys::AccessShareLock);
    let index = index::valid_unique(delta.get(), &INDEX_COLUMNS);
    find(delta.get(), index, snapshot, file, position, |row| row.number(attribute(NUMBER)))?.filter(|it| *it != 0)
}

/// Whether a snapshot sees a delta row that replaces the row at this file and position.
pub fn is_replaced(
    delta: Rel<'_>,
    index: Option<pg_sys::Oid>,
    snapshot: Snapshot<'_>,
    file: &str,
    position: i64,
) -> bool {
    find(delta, index, snapshot, file, position, is_tombstone) == Some(true)
}

/// The number zero marks a stub that only carries locks.
pub(super) fn is_tombstone(row: Tuple<'_>) -> bool {
    row.number(attribute(NUMBER)) != Some(0)
}

/// Reads the delta row that a snapshot sees for this file and position. `index` is the delta's unique index.
pub fn find<T>(
    delta: Rel<'_>,
    index: Option<pg_sys::Oid>,
    snapshot: Snapshot<'_>,
    file: &str,
    position: i64,
    read: impl Fn(Tuple<'_>) -> T,
) -> Option<T> {
    // A stub is visible at once, so a snapshot that misses a drain sees both a drained stub and a later one, or a bitmap.
    let (may_see_several, wanted) = (snapshot.is_mvcc(), position..=position);
    let mut found = None;
    for stored in [wanted.clone(), bitmaps_for(&wanted)] {
        let mut scan = scan(delta, index, snapshot, &stored, Some(file));
        while let Some(row) = scan.next() {
            if positions_of(row).contains(position) {
                found = Some(read(row));
                if !may_see_several || is_tombstone(row) {
                    return found;
                }
            }
        }
    }
    found
}

/// Begins a search for the delta rows with these stored positions, in one file or in all.
fn scan<'a>(
    delta: Rel<'a>,
    index: Option<pg_sys::Oid>,
    snapshot: Snapshot<'a>,
    stored: &RangeInclusive<i64>,
    file: Option<&str>,
) -> KeyScan<'a> {
    let (position, (low, high)) = (attribute(POSITION), (*stored.start(), *stored.end()));
    let (low, high, exact) =
        (Key::bigint_at_least(position, low), Key::bigint_at_most(position, high), Key::bigint(position, low));
    let begin = |keys: &[Key]| KeyScan::untracked(delta, index, snapshot, keys);
    match file.map(|file| Key::text(attribute(FILE), file)) {
        Some(file) if stored.start() == stored.end() => begin(&[exact, file]),
        Some(file) => begin(&[low, high, file]),
        None => begin(&[low, high]),
    }
}
