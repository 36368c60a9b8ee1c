//! Short locks on rows in data files, which have no tuple header to store a lock in.
//!
//! A cold row is locked through its [stub](super::stubs), which has to be created first. Two transactions could both
//! find that the row has none, and each insert and lock its own. They therefore hold a tuple lock in PostgreSQL's lock
//! manager from that search until the stub exists. A bulk write holds the same lock while it sets the row's bit.

use std::hash::{DefaultHasher, Hash, Hasher};

use pgrx::{PgMemoryContexts, pg_sys};

use super::{bulk::lock_bitmaps, layout::INDEX_COLUMNS, tombstones};
use crate::pg::index;

/// The lock of one row.
pub struct FileLock<'a> {
    delta: pg_sys::Relation,
    file: &'a str,
    position: i64,
    hash: u64,
}

impl<'a> FileLock<'a> {
    /// # Safety
    /// `delta` stays open for as long as the value is used.
    pub unsafe fn new(delta: pg_sys::Relation, file: &'a str, position: i64) -> Self {
        // All backends of a server run the same library, so they compute the same hash.
        let mut hasher = DefaultHasher::new();
        (file, position).hash(&mut hasher);
        Self { delta, file, position, hash: hasher.finish() }
    }

    /// No real tuple has an offset this high.
    fn tag(&self) -> pg_sys::ItemPointerData {
        let ip_blkid = pg_sys::BlockIdData { bi_hi: (self.hash >> 32) as u16, bi_lo: (self.hash >> 16) as u16 };
        pg_sys::ItemPointerData { ip_blkid, ip_posid: self.hash as u16 | 0x8000 }
    }

    /// Waits for the lock, whatever has happened to the row.
    pub fn acquire_unchecked(&self) {
        // SAFETY: the delta is open.
        unsafe { pg_sys::LockTuple(self.delta, &mut self.tag(), pg_sys::ExclusiveLock as i32) };
    }

    /// Returns the other transaction whose bulk write has locked the row.
    pub fn bulk_holder(&self) -> Option<pg_sys::TransactionId> {
        // SAFETY: the delta is open.
        lock_bitmaps::holder(unsafe { (*self.delta).rd_id }, self.file, self.position)
    }

    /// Waits for the lock. Returns false, without holding it, if a delta row refers to the row in the data file.
    pub fn acquire(&self) -> bool {
        // SAFETY: the delta is open. A zeroed snapshot with its type set is what InitDirtySnapshot creates.
        unsafe {
            loop {
                self.acquire_unchecked();
                let mut dirty: pg_sys::SnapshotData = std::mem::zeroed();
                dirty.snapshot_type = pg_sys::SnapshotType::SNAPSHOT_DIRTY;
                let is_replaced = PgMemoryContexts::new("coldfront row lock").switch_to(|_| {
                    // A bulk write may move its rows to the delta before it commits, so its locks are checked first.
                    if let Some(holder) = self.bulk_holder() {
                        dirty.xmin = holder;
                        return true;
                    }
                    let index = index::valid_unique(self.delta, &INDEX_COLUMNS);
                    tombstones::find(self.delta, index, &raw mut dirty, self.file, self.position, drop).is_some()
                });
                if !is_replaced {
                    return true;
                }
                self.release();
                if dirty.xmin == pg_sys::InvalidTransactionId {
                    return false;
                }
                // The transaction that replaced the row may still roll back.
                pg_sys::XactLockTableWait(dirty.xmin, self.delta, std::ptr::null_mut(), pg_sys::XLTW_Oper::XLTW_None);
            }
        }
    }

    /// Undoes one successful [`Self::acquire`].
    pub fn release(&self) {
        // SAFETY: the delta is open.
        unsafe { pg_sys::UnlockTuple(self.delta, &mut self.tag(), pg_sys::ExclusiveLock as i32) };
    }
}
