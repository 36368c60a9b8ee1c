//! Open tables and indexes.

use std::{ffi::CStr, marker::PhantomData, ptr::NonNull};

use pgrx::{
    PgList,
    pg_sys::{self, Oid},
};

use super::descriptor::Descriptor;

/// An open table or index.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub struct Rel<'a>(NonNull<pg_sys::RelationData>, PhantomData<&'a ()>);

impl<'a> Rel<'a> {
    /// # Safety
    /// The relation stays open during `'a`, and its columns do not change while its descriptor is in use.
    pub unsafe fn new(pointer: *mut pg_sys::RelationData) -> Self {
        debug_assert!(!pointer.is_null());
        // SAFETY: a valid pointer is not null.
        Self(unsafe { NonNull::new_unchecked(pointer) }, PhantomData)
    }

    /// # Safety
    /// The pointer is null, or satisfies the conditions of [`Self::new`].
    pub unsafe fn optional(pointer: *mut pg_sys::RelationData) -> Option<Self> {
        NonNull::new(pointer).map(|pointer| Self(pointer, PhantomData))
    }

    pub fn as_ptr(self) -> *mut pg_sys::RelationData {
        self.0.as_ptr()
    }

    /// Reads fields of the entry in the relation cache. No reference is returned, because any catalog lookup can rebuild
    /// the entry in place.
    pub fn read<T>(self, fields: fn(&pg_sys::RelationData) -> T) -> T {
        // SAFETY: the entry of an open relation is neither freed nor moved.
        fields(unsafe { self.0.as_ref() })
    }

    pub fn oid(self) -> Oid {
        self.read(|entry| entry.rd_id)
    }

    /// Returns a copy of the relation's row in `pg_class`.
    pub fn class(self) -> pg_sys::FormData_pg_class {
        // SAFETY: every entry has that row.
        unsafe { *self.read(|entry| entry.rd_rel) }
    }

    pub fn descriptor(self) -> Descriptor<'a> {
        // SAFETY: if a rebuild of the entry replaces the descriptor, the former one lasts until the transaction ends.
        unsafe { Descriptor::new(self.read(|entry| entry.rd_att)) }
    }

    /// Returns the current size of the main fork in blocks. The relation must have storage.
    pub fn blocks(self) -> pg_sys::BlockNumber {
        // SAFETY: the relation is open.
        unsafe { pg_sys::RelationGetNumberOfBlocksInFork(self.as_ptr(), pg_sys::ForkNumber::MAIN_FORKNUM) }
    }

    /// Returns the indexes of a table, including invalid ones.
    pub fn indexes(self) -> Vec<Oid> {
        // SAFETY: the relation is open, and the result is a new list of OIDs.
        unsafe {
            let list = pg_sys::RelationGetIndexList(self.as_ptr());
            let indexes = PgList::<Oid>::from_pg(list).iter_oid().collect();
            pg_sys::list_free(list);
            indexes
        }
    }

    /// Whether an index with an entry for each row uses a column, even if only in an expression or in its predicate.
    pub fn has_index_on(self, column: i16) -> bool {
        let kind = pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_HOT_BLOCKING;
        let member = i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber;
        // SAFETY: the relation is open, and the set is a copy.
        unsafe { pg_sys::bms_is_member(member, pg_sys::RelationGetIndexAttrBitmap(self.as_ptr(), kind)) }
    }

    /// Whether the table has objects of CREATE STATISTICS.
    pub fn has_extended_statistics(self) -> bool {
        // SAFETY: the relation is open.
        !unsafe { pg_sys::RelationGetStatExtList(self.as_ptr()) }.is_null()
    }

    /// Refuses a command if a query or a pending trigger of this session uses the table.
    pub fn check_not_in_use(self, command: &CStr) {
        // SAFETY: the relation is open, and the name is only used in the message.
        unsafe { pg_sys::CheckTableNotInUse(self.as_ptr(), command.as_ptr()) };
    }

    /// Whether this session has locked the relation in this mode or a stronger one.
    pub fn is_locked(self, mode: u32) -> bool {
        self.holds(mode, true)
    }

    pub fn is_locked_exactly(self, mode: u32) -> bool {
        self.holds(mode, false)
    }

    fn holds(self, mode: u32, or_stronger: bool) -> bool {
        // SAFETY: the relation is open.
        unsafe { pg_sys::CheckRelationLockedByMe(self.as_ptr(), mode as i32, or_stronger) }
    }

    /// Makes all sessions reload the relation and discard the plans that use it.
    pub fn invalidate(self) {
        // SAFETY: the relation is open.
        unsafe { pg_sys::CacheInvalidateRelcache(self.as_ptr()) };
    }
}

/// A relation that stays open until this value is dropped. Its lock is held until the transaction ends.
pub struct OpenRel {
    relation: Rel<'static>,
    /// The lock that closing releases, or `NoLock`.
    released_lock: u32,
}

impl OpenRel {
    /// Locks and opens a relation, or raises an error if it does not exist. With `NoLock`, the caller must hold a lock.
    pub fn open(relation: Oid, lock: u32) -> Self {
        // SAFETY: the relation stays open as long as its handle can be borrowed from the result.
        let relation = unsafe { Rel::new(pg_sys::relation_open(relation, lock as i32)) };
        Self { relation, released_lock: pg_sys::NoLock }
    }

    /// Like [`Self::open`], but returns `None` if the relation does not exist.
    pub fn try_open(relation: Oid, lock: u32) -> Option<Self> {
        // SAFETY: the relation stays open as long as its handle can be borrowed from the result.
        let relation = unsafe { Rel::optional(pg_sys::try_relation_open(relation, lock as i32)) }?;
        Some(Self { relation, released_lock: pg_sys::NoLock })
    }

    /// Like [`Self::open`], but raises an error for an index or a composite type.
    pub fn table(table: Oid, lock: u32) -> Self {
        // SAFETY: the relation stays open as long as its handle can be borrowed from the result.
        let relation = unsafe { Rel::new(pg_sys::table_open(table, lock as i32)) };
        Self { relation, released_lock: pg_sys::NoLock }
    }

    /// Like [`Self::table`], but releases the lock when the table is closed, as is usual for system catalogs.
    pub fn briefly(table: Oid, lock: u32) -> Self {
        Self::table(table, lock).releasing(lock)
    }

    /// Opens the entry in the relation cache without taking or requiring a lock, so the definition may change at any time.
    pub fn without_lock(relation: Oid) -> Option<Self> {
        // SAFETY: the relation stays open as long as its handle can be borrowed from the result.
        let relation = unsafe { Rel::optional(pg_sys::RelationIdGetRelation(relation)) }?;
        Some(Self { relation, released_lock: pg_sys::NoLock })
    }

    /// Makes closing the relation release a lock that this transaction has taken.
    pub fn releasing(mut self, lock: u32) -> Self {
        self.released_lock = lock;
        self
    }

    pub fn get(&self) -> Rel<'_> {
        self.relation
    }
}

impl Drop for OpenRel {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // SAFETY: this value has opened the relation, and no borrowed handle remains.
            unsafe { pg_sys::relation_close(self.relation.as_ptr(), self.released_lock as i32) };
        }
    }
}
