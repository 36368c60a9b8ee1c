//! Keeps decoded columns in the memory that running statements leave unused. See `docs/internals/decoded-columns.md`.
//!
//! Decoding a column for the cache costs more than reading it once. It is therefore admitted only on its second use, and only in
//! place of columns that have not been used since its first. Repeated scans of a table that is larger than the cache thus keep
//! one part of it, where they would otherwise evict each column just before they need it.

use std::any::Any;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hashlink::LinkedHashMap;
use metrics::gauge;

use super::Key;
use crate::duckdb::allocator::{self, Borrower};
use crate::duckdb::decoded::Column;
use crate::metrics as names;

/// This many columns are remembered that were wanted and are not cached.
const WISHES_MAX: usize = 1 << 16;
/// The approximate memory that an entry needs in addition to its column.
const ENTRY_BYTES: u64 = 256;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ColumnSettings {
    pub bytes: u64,
    /// Admits every column on its first use, so that tests reach the cache with each statement.
    pub is_eager: bool,
}

/// A column of a row group, or of a block range of a heap.
pub trait Cached: Any + Send + Sync {
    fn memory_bytes(&self) -> u64;
}

impl Cached for Column {
    fn memory_bytes(&self) -> u64 {
        self.memory_bytes()
    }
}

struct Entry {
    column: Arc<dyn Any + Send + Sync>,
    bytes: u64,
    used_at: u64,
}

#[derive(Clone, Copy)]
struct Wish {
    at: u64,
    /// The size of the column, if it has been decoded before.
    bytes: Option<u64>,
}

/// Both maps begin with the entry that was used least recently.
#[derive(Default)]
struct State {
    entries: LinkedHashMap<Key, Entry>,
    wishes: LinkedHashMap<Key, Wish>,
    bytes: u64,
    clock: u64,
    erasures: u64,
}

pub struct Columns {
    settings: ColumnSettings,
    state: Mutex<State>,
    /// The estimated bytes of the columns that are admitted and have not arrived. A scan opens many files ahead.
    expected: Arc<AtomicU64>,
}

/// Allows a scan to add columns until the next erasure, whose rows they might have.
pub struct Admission {
    erasures: u64,
    /// Its own part of [`Columns::expected`], and all of that.
    reserved: AtomicU64,
    expected: Arc<AtomicU64>,
}

impl Admission {
    fn release(&self, bytes: u64) {
        let before = self.reserved.update(Relaxed, Relaxed, |reserved| reserved.saturating_sub(bytes));
        self.expected.fetch_sub(before.min(bytes), Relaxed);
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.release(u64::MAX);
    }
}

impl State {
    fn wish(&mut self, key: Key, wish: Wish) {
        self.wishes.insert(key, wish);
        if self.wishes.len() > WISHES_MAX {
            self.wishes.pop_front();
        }
    }

    fn shrink_to(&mut self, bytes: u64) {
        while self.bytes > bytes
            && let Some((key, entry)) = self.entries.pop_front()
        {
            self.bytes -= entry.bytes;
            self.wish(key, Wish { at: entry.used_at, bytes: Some(entry.bytes) });
        }
        allocator::note_borrowed(self.bytes);
        gauge!(names::COLUMN_CACHE_BYTES).set(self.bytes as f64);
    }
}

impl Columns {
    pub fn new(settings: ColumnSettings) -> Self {
        Self { settings, state: Mutex::default(), expected: Arc::default() }
    }

    pub fn capacity(&self) -> u64 {
        self.settings.bytes.min(allocator::lendable_bytes())
    }

    /// Notes that a scan wants some columns, each with an estimate of its size. Returns `None` if it should read its file
    /// without the cache, and otherwise which of them are missing.
    pub fn admit(&self, wanted: &[(Key, u64)]) -> Option<(Admission, Vec<bool>)> {
        let mut state = self.lock();
        state.clock += 1;
        let (now, mut first_use, mut needed) = (state.clock, Some(u64::MAX), 0_u64);
        let is_missing = Vec::from_iter(wanted.iter().map(|(key, _)| !state.entries.contains_key(key)));
        for ((key, estimate), _) in wanted.iter().zip(&is_missing).filter(|(_, is_missing)| **is_missing) {
            let former = state.wishes.get(key).copied();
            let bytes = former.and_then(|wish| wish.bytes);
            first_use = first_use.zip(former).map(|(at, wish)| at.min(wish.at));
            needed = needed.saturating_add(bytes.unwrap_or(estimate + ENTRY_BYTES));
            state.wish(*key, Wish { at: now, bytes });
        }
        if !self.settings.is_eager && needed > 0 {
            let (first_use, taken) = (first_use?, state.bytes + self.expected.load(Relaxed));
            let stale = state.entries.values().take_while(|entry| entry.used_at < first_use);
            let freed = stale.scan(0, |sum, entry| {
                *sum += entry.bytes;
                Some(*sum)
            });
            let lacking = needed.saturating_add(taken).saturating_sub(self.capacity());
            [0].into_iter().chain(freed).find(|bytes| *bytes >= lacking)?;
        }
        for (key, _) in wanted {
            state.entries.to_back(key).into_iter().for_each(|entry| entry.used_at = now);
        }
        let reserved = needed.min(self.capacity());
        self.expected.fetch_add(reserved, Relaxed);
        Some((
            Admission { erasures: state.erasures, reserved: reserved.into(), expected: self.expected.clone() },
            is_missing,
        ))
    }

    /// Keeps a column that does not suit the cache from being admitted again.
    pub fn refuse(&self, key: Key) {
        self.lock().wish(key, Wish { at: 0, bytes: Some(u64::MAX) });
    }

    pub fn is_refused(&self, key: Key) -> bool {
        self.lock().wishes.get(&key).is_some_and(|wish| wish.bytes == Some(u64::MAX))
    }

    pub fn get<T: Cached>(&self, key: Key) -> Option<Arc<T>> {
        self.lock().entries.get(&key)?.column.clone().downcast().ok()
    }

    pub fn add(&self, admission: &Admission, key: Key, column: &Arc<impl Cached>) {
        let (mut state, bytes) = (self.lock(), column.memory_bytes() + ENTRY_BYTES);
        let used_at = state.clock;
        admission.release(bytes);
        if admission.erasures != state.erasures || state.entries.contains_key(&key) {
            return;
        } else if bytes > self.capacity() {
            return state.wish(key, Wish { at: used_at, bytes: Some(bytes) });
        }
        state.wishes.remove(&key);
        state.entries.insert(key, Entry { column: column.clone(), bytes, used_at });
        state.bytes += bytes;
        state.shrink_to(self.capacity());
    }

    pub fn erase(&self) {
        let mut state = self.lock();
        state.shrink_to(0);
        state.wishes.clear();
        state.erasures += 1;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Borrower for Columns {
    fn shrink_to(&self, bytes: u64) {
        self.lock().shrink_to(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    struct Case(Columns, Arc<Column>);

    impl Case {
        fn with_room_for(columns: u64) -> Self {
            let column = Arc::new(Column::of_integers(1000, 8, |row| Some(row as i64)));
            let bytes = columns * (column.memory_bytes() + ENTRY_BYTES);
            Self(Columns::new(ColumnSettings { bytes, is_eager: false }), column)
        }

        /// Returns how many of the files were found, and how many were decoded for the cache.
        fn scan(&self, files: Range<u64>) -> (u32, u32) {
            let (mut found, mut decoded) = (0, 0);
            for key in files.map(|file| Key::default().block(file)) {
                match self.0.admit(&[(key, self.1.memory_bytes())]) {
                    Some((admission, is_missing)) if is_missing[0] => {
                        self.0.add(&admission, key, &self.1);
                        decoded += 1;
                    }
                    admitted => found += u32::from(admitted.is_some()),
                }
            }
            (found, decoded)
        }
    }

    #[test]
    fn a_table_that_does_not_fit_keeps_one_part() {
        let case = Case::with_room_for(10);
        assert_eq!([(); 4].map(|()| case.scan(0..100)), [(0, 0), (0, 10), (10, 0), (10, 0)]);
    }

    #[test]
    fn files_that_are_opened_ahead_share_the_room() {
        let case = Case::with_room_for(10);
        let open = || {
            Vec::from_iter(
                (0..64).filter_map(|file| case.0.admit(&[(Key::default().block(file), case.1.memory_bytes())])),
            )
        };
        assert_eq!([(); 3].map(|()| open().len()), [0, 10, 10]);
    }

    #[test]
    fn new_columns_replace_those_that_are_no_longer_used() {
        let case = Case::with_room_for(10);
        assert_eq!([0..10, 0..10, 20..26, 6..10, 20..26].map(|files| case.scan(files))[2..], [(0, 0), (4, 0), (0, 6)]);
        assert_eq!([case.scan(6..10), case.scan(20..26)], [(4, 0), (6, 0)]);
    }

    #[test]
    fn nothing_that_was_admitted_before_an_erasure_arrives_after_it() {
        let (case, key) = (Case::with_room_for(10), Key::default());
        let [_, admitted] = [(); 2].map(|()| case.0.admit(&[(key, 0)]));
        case.0.erase();
        case.0.add(&admitted.unwrap().0, key, &case.1);
        assert!(case.0.get::<Column>(key).is_none());
    }
}
