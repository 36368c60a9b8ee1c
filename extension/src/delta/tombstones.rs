//! Checks, row by row, whether a snapshot sees a row in a data file as updated or deleted. A scan that fetches row
//! positions uses this to avoid sending every tombstone to the engine when it needs only a few rows.

use std::{cell::RefCell, collections::BTreeMap};

use pgrx::pg_sys;

use super::{
    layout::{FILE, INDEX_COLUMNS, NUMBER, POSITION, attribute},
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

    fn read(&mut self, id: u64, snapshot: Snapshot<'_>) -> Result<()> {
        let opened = OpenRel::table(self.delta, pg_sys::AccessShareLock);
        let (delta, paid_pages) = (opened.get(), self.searches / SEARCHES_PER_PAGE);
        let is_paid = paid_pages > 0 && paid_pages > *self.pages.get_or_insert_with(|| delta.blocks());
        let Some(index) = index::valid_unique(delta, &INDEX_COLUMNS).filter(|_| !is_paid) else {
            self.found = match self.wanted {
                Wanted::Tombstones => search::replaced_rows_in(self.delta, snapshot),
                Wanted::Stubs => search::claimed_rows(self.delta, snapshot),
            }?;
            self.is_complete = true;
            return Ok(());
        };
        let window = id / WINDOW_ROWS;
        let is_adjacent = self.has_read(window.wrapping_sub(1)) || self.has_read(window + 1);
        let searches = self.windows.entry(window).or_default();
        *searches = if is_adjacent { u8::MAX } else { *searches + 1 };
        let (first, rows) = if *searches > SEARCHES_PER_WINDOW { (window * WINDOW_ROWS, WINDOW_ROWS) } else { (id, 1) };
        rowid::resolve(first, |file, start| {
            let low = Key::bigint_at_least(attribute(POSITION), start);
            let high = Key::bigint_at_most(attribute(POSITION), start + rows as i64 - 1);
            let (exact, name) = (Key::bigint(attribute(POSITION), start), Key::text(attribute(FILE), file));
            // Without a skip scan, the index reads the entries of all files in a window. A key for the file would hide that cost.
            let keys = if rows == 1 { [exact, name] } else { [low, high] };
            let (mut scan, mut entries) = (KeyScan::untracked(delta, Some(index), snapshot, &keys), 0);
            while let Some(row) = scan.next() {
                entries += 1;
                let is_in_file = row.bytes(attribute(FILE)) == Some(file.as_bytes());
                if is_in_file && (self.wanted == Wanted::Stubs || is_tombstone(row)) {
                    let position = row.number(attribute(POSITION)).expect("the index has found the position");
                    self.found.insert(first + (position - start) as u64);
                }
            }
            self.searches = self.searches.saturating_add(1 + entries / ENTRIES_PER_SEARCH);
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
        Self { delta, snapshot, is_empty: !search::may_have_changes(delta), lookups }
    }

    /// Makes [`Self::has`] return false for all rows.
    pub fn ignore(&mut self) {
        self.is_empty = true;
    }

    pub fn close(self) {
        // SAFETY: `open` opened the relation. The lock is held until the transaction ends.
        unsafe { pg_sys::table_close(self.delta.as_ptr(), pg_sys::NoLock as i32) };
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
    let keys = [Key::bigint(attribute(POSITION), position), Key::text(attribute(FILE), file)];
    let mut scan = KeyScan::untracked(delta, index, snapshot, &keys);
    // A stub is visible at once, so a snapshot that misses a drain sees both a drained stub and a later one.
    let may_see_several = snapshot.is_mvcc();
    let mut found = None;
    while let Some(row) = scan.next() {
        found = Some(read(row));
        if !may_see_several || is_tombstone(row) {
            break;
        }
    }
    found
}
