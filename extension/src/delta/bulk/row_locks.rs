//! Locks on the rows of data files that a bulk write updates or deletes. Each lock is one bit.
//!
//! A bulk write leaves no stubs, because a DELETE of ten million cold rows would otherwise write ten million tuples. It
//! still needs row locks: without them, a concurrent UPDATE could give a row a new version that survives the DELETE.
//!
//! The bitmaps are rows of the unlogged table `coldfront.bulk_lock`. Their owner inserts and deletes them at once, and
//! then sets their bits in place. A dirty snapshot sees such a row exactly as long as its (sub)transaction is in
//! progress, so the locks need no cleanup, and waiting for one is an ordinary wait for a transaction.
//!
//! A bit is normally set under the row's [`FileLock`]. That step is skipped while a counter in shared memory shows that
//! nobody has asked for such a lock since the transaction was found to be the table's only writer.
//!
//! An UPDATE that keeps the keys admits FOR KEY SHARE, as on a heap. Otherwise a backfill would stop every insert that
//! refers to one of its rows. Such a row can thus get a stub after its bit, so whoever locks a stub checks the bit too.

use std::{collections::BTreeMap, sync::atomic::Ordering::SeqCst};

use coldfront_core::ident::TableRef;
use pgrx::pg_sys;

use super::lock_bitmaps::{ANY_FILE, BITMAP_ROWS, bit, count_writer, empty_bitmap, key, lock_table, requests};
use crate::{
    delta::{
        file_lock::FileLock,
        search,
        tombstones::{Lookups, Wanted},
    },
    engine::{row_set::RowSet, rowid},
    error::Result,
    pg::{
        catalog,
        handles::{Field, Snapshot},
        index, locks,
        memory::in_temporary_context,
    },
};

/// The locks of one statement.
pub struct RowLocks {
    relation: pg_sys::Oid,
    delta: pg_sys::Oid,
    table: String,
    keeps_keys: bool,
    bitmaps: BTreeMap<u64, pg_sys::ItemPointerData>,
    /// The request counter at a moment without other writers, and the rows to which the delta refers. Those stay the same
    /// for as long as the counter does.
    alone: Option<(u64, Lookups)>,
    /// The number of rows for which `alone` was unknown or outdated.
    misses: u64,
}

impl RowLocks {
    pub fn new(table: &TableRef, delta: pg_sys::Oid, keeps_keys: bool) -> Option<Self> {
        let relation = lock_table()?;
        // The lock keeps the bitmaps in place until the transaction ends.
        locks::relation_to_write(relation);
        let table = table.to_string();
        let locks = Self { relation, delta, table, keeps_keys, bitmaps: BTreeMap::new(), alone: None, misses: 0 };
        locks.insert(key(delta, ANY_FILE, None), &[]);
        count_writer(delta);
        Some(locks)
    }

    /// Locks a row, waiting for other writers. Returns false if a delta row refers to it.
    pub fn lock(&mut self, id: u64) -> Result<bool> {
        if self.is_alone()
            && let Some((_, claimed)) = &mut self.alone
            && !claimed.contains(id, Snapshot::including_own_changes())?
        {
            self.set(id, true);
            if self.is_alone() {
                return Ok(true);
            }
            self.set(id, false);
        }
        let (file, position) = rowid::resolve(id, |file, position| (file.to_owned(), position));
        let is_locked = catalog::with_relation(self.delta, pg_sys::RowExclusiveLock, |delta| {
            let lock = FileLock::new(delta, &file, position);
            let is_locked = lock.acquire();
            if is_locked {
                self.set(id, true);
                lock.release();
            }
            is_locked
        });
        self.misses += 1;
        // Each check discards what is known about the delta, so the checks become rarer.
        if self.misses.is_power_of_two() {
            let observe = || (requests(self.delta).load(SeqCst), Lookups::new(self.delta, Wanted::Stubs));
            self.alone = locks::if_only_writer(&self.table, observe);
        }
        Ok(is_locked)
    }

    /// Locks the files of `rows` entirely, and returns the rows to which the delta does not refer. Returns no rows if the
    /// table has other writers.
    pub fn lock_files(&self, mut rows: RowSet) -> Result<RowSet> {
        let lock = || {
            rows.remove_all(&search::claimed_rows(self.delta, Snapshot::including_own_changes())?);
            for file in rows.files() {
                self.insert(rowid::resolve(file, |file, _| key(self.delta, file, None)), &[]);
            }
            Ok(rows)
        };
        locks::if_only_writer(&self.table, lock).transpose().map(Option::unwrap_or_default)
    }

    fn is_alone(&self) -> bool {
        self.alone.as_ref().is_some_and(|(count, _)| requests(self.delta).load(SeqCst) == *count)
    }

    fn set(&mut self, id: u64, is_locked: bool) {
        let t_self = self.bitmaps.get(&(id / BITMAP_ROWS)).copied().unwrap_or_else(|| {
            let key = rowid::resolve(id, |file, position| key(self.delta, file, Some(position)));
            let new = self.insert(key, &empty_bitmap(self.keeps_keys));
            *self.bitmaps.entry(id / BITMAP_ROWS).or_insert(new)
        });
        // SAFETY: the pin keeps the tuple in place, and it is changed under an exclusive content lock, whose release is
        // a memory barrier. An unlogged table needs no WAL record.
        catalog::with_relation(self.relation, pg_sys::NoLock, |relation| unsafe {
            let (mut tuple, mut buffer) = (pg_sys::HeapTupleData { t_self, ..Default::default() }, 0);
            let any = &raw mut pg_sys::SnapshotAnyData;
            let exists = pg_sys::heap_fetch(relation.as_ptr(), any, &raw mut tuple, &raw mut buffer, false);
            let (offset, mask) =
                bit(tuple.t_len, id).filter(|_| exists).expect("a bitmap exists until its transaction ends");
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
            let byte = tuple.t_data.cast::<u8>().add(offset);
            *byte = if is_locked { *byte | mask } else { *byte & !mask };
            pg_sys::MarkBufferDirty(buffer);
            pg_sys::UnlockReleaseBuffer(buffer);
        });
    }

    fn insert(&self, key: i64, bitmap: &[u8]) -> pg_sys::ItemPointerData {
        catalog::with_relation(self.relation, pg_sys::NoLock, |relation| {
            let insert = || {
                // Only a later command can delete a tuple. No snapshot depends on the real command IDs.
                let tuple = relation.insert_tuple(&[Field::number(key), Field::Bytes(bitmap)], 0, 0);
                index::insert(relation, &[0], tuple);
                relation.try_delete_tuple(tuple.tid(), 1, true);
                tuple.tid()
            };
            // SAFETY: the result is a TID.
            unsafe { in_temporary_context(insert) }
        })
    }
}
