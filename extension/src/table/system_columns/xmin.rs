//! The `xmin` of cold rows, which applications use as a row version.
//!
//! Optimistic locking runs `UPDATE … WHERE id = $1 AND xmin = $2`, but a Parquet row has no `xmin`. If all cold rows
//! had the same one, the statement would miss a concurrent change that had been drained since. If a drain changed the
//! value, the application would see a conflict where there is none.
//!
//! A row that has moved recently keeps the `xmin` that it had in the heap ([`row_versions`]). Any other row gets a number that
//! derives from the name of its data file. Files are immutable, so each new version of such a row has another number.

use std::cell::{Cell, RefCell};

use pgrx::pg_sys;

use crate::{
    delta::{
        row_identity,
        row_versions::{self, Entry},
    },
    engine::{row_set, rowid},
    pg::{handles::Slot, io},
    table::per_snapshot::PerSnapshot,
};

/// The numbers of files range from this one to its double. They look like future transactions to a young cluster, so a
/// program that copies the rows above its last position does not skip a row whose transaction is unknown.
const FILE_VERSIONS: u32 = 1 << 30;
/// Sorting the entries costs as much as this many searches of all of them.
const UNSORTED_SEARCHES: u32 = 32;

struct Recorded {
    entries: Vec<Entry>,
    searches: u32,
}

thread_local! {
    static IS_USED: Cell<bool> = const { Cell::new(false) };
    static RECORDED: RefCell<PerSnapshot<Recorded>> = RefCell::default();
    /// The ID of the first row of a file, and the file's number.
    static LAST_FILE: Cell<Option<(u64, u32)>> = const { Cell::new(None) };
}

/// Notes that a plan uses `xmin`. Plans are cached, so this holds for the rest of the session. Other sessions hash no rows.
pub fn note_use() {
    IS_USED.set(true);
}

pub fn forget() {
    RECORDED.take();
    LAST_FILE.take();
}

pub fn of_file(id: u64) -> pg_sys::TransactionId {
    let file = row_set::split(id).0;
    let known = LAST_FILE.get().filter(|(last, _)| *last == file).map(|(_, version)| version);
    let hash = || rowid::resolve(file, |name, _| io::hash(name.as_bytes())) as u32;
    let version = known.unwrap_or_else(|| FILE_VERSIONS + hash() % FILE_VERSIONS);
    LAST_FILE.set(Some((file, version)));
    version.into()
}

/// Returns the `xmin` that a row had in the heap, if it is known and needed. The slot must have all its columns.
pub fn recorded(table: pg_sys::Oid, row: Slot<'_>) -> Option<pg_sys::TransactionId> {
    if !IS_USED.get() {
        return None;
    }
    if RECORDED.with_borrow_mut(|all| all.get(table).is_none()) {
        let entries = row_versions::entries(table);
        RECORDED.with_borrow_mut(|all| all.set(table, Recorded { entries, searches: 0 }));
    }
    let hash = row_identity::of_values(row);
    RECORDED.with_borrow_mut(|all| all.get(table)?.newest(hash)).map(Into::into)
}

impl Recorded {
    fn newest(&mut self, hash: u64) -> Option<u32> {
        if self.searches == UNSORTED_SEARCHES {
            self.entries.sort_unstable();
        }
        self.searches = self.searches.saturating_add(1);
        let mut candidates = &self.entries[..];
        if self.searches > UNSORTED_SEARCHES {
            candidates = &candidates[candidates.partition_point(|entry| entry.0 < hash)..];
            candidates = &candidates[..candidates.partition_point(|entry| entry.0 == hash)];
        }
        let later = |one: u32, other: u32| if one.wrapping_sub(other) as i32 > 0 { one } else { other };
        candidates.iter().filter(|entry| entry.0 == hash).map(|entry| entry.1).reduce(later)
    }
}
