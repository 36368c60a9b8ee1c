//! Short locks on rows in data files, which have no tuple header to store a lock in.
//!
//! A cold row is locked through its [stub](super::stubs), which has to be created first. Two transactions could both
//! find that the row has none, and each insert and lock its own. They therefore hold a tuple lock in PostgreSQL's lock
//! manager from that search until the stub exists. A bulk write holds the same lock while it sets the row's bit.

use std::hash::{DefaultHasher, Hash, Hasher};

use pgrx::pg_sys;

use super::{bulk::lock_bitmaps, layout::INDEX_COLUMNS, tombstones};
use crate::pg::{
    handles::{Rel, Snapshot},
    index,
    memory::in_temporary_context,
    xact,
};

/// The lock of one row.
pub struct FileLock<'a> {
    delta: Rel<'a>,
    file: &'a str,
    position: i64,
    hash: u64,
}

impl<'a> FileLock<'a> {
    pub fn new(delta: Rel<'a>, file: &'a str, position: i64) -> Self {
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
        unsafe { pg_sys::LockTuple(self.delta.as_ptr(), &mut self.tag(), pg_sys::ExclusiveLock as i32) };
    }

    /// Returns the other transaction whose bulk write has locked the row.
    pub fn bulk_holder(&self) -> Option<lock_bitmaps::Holder> {
        lock_bitmaps::holder(self.delta.oid(), self.file, self.position)
    }

    /// Waits for the lock. Returns false, without holding it, if a delta row refers to the row in the data file.
    pub fn acquire(&self) -> bool {
        loop {
            self.acquire_unchecked();
            // A bulk write may move its rows to the delta before it commits, so its locks are checked first.
            let find = || self.bulk_holder().map(|holder| holder.xid).or_else(|| self.delta_writer());
            // SAFETY: the result is a transaction ID.
            let writer = unsafe { in_temporary_context(find) };
            let Some(writer) = writer else {
                return true;
            };
            self.release();
            if writer == pg_sys::InvalidTransactionId {
                return false;
            }
            // The transaction that replaced the row may still roll back.
            xact::wait_for(writer);
        }
    }

    /// If a delta row refers to the row, returns the other transaction that is still inserting it, or an invalid ID.
    pub fn delta_writer(&self) -> Option<pg_sys::TransactionId> {
        let index = index::valid_unique(self.delta, &INDEX_COLUMNS);
        Snapshot::with_dirty(|dirty| {
            tombstones::find(self.delta, index, dirty, self.file, self.position, |_| dirty.xmin())
        })
    }

    /// Undoes one successful [`Self::acquire`].
    pub fn release(&self) {
        // SAFETY: the delta is open.
        unsafe { pg_sys::UnlockTuple(self.delta.as_ptr(), &mut self.tag(), pg_sys::ExclusiveLock as i32) };
    }
}
