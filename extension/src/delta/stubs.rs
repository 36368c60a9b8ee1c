//! Stubs, which give the cold rows of a real table the tuple header that a Parquet row lacks.
//!
//! The delta of a real table has no rows of its own. The first transaction that locks a cold row inserts a stub for its
//! file and position, with the number zero. Such a stub has no meaning by itself, so it is visible at once and may outlive
//! its transaction. Locking the stub locks the row. Deleting or updating the row turns the stub into a tombstone.

use pgrx::{IntoDatum, pg_sys};

use super::{FILE, INDEX_COLUMNS, POSITION, tombstones, writer};
use crate::{
    engine::{rowid, session},
    pg::{index, internals, interrupts, sequence, xact},
};

const KEY_HASH: usize = 3;
const SUCCESSOR: usize = 4;
const COLUMNS: usize = 5;

/// The open delta of a real table. After an error, PostgreSQL closes it.
pub struct Stubs(pg_sys::Relation);

#[derive(Clone, Copy)]
pub struct Stub {
    at: pg_sys::ItemPointerData,
    /// Set if the row was deleted or updated.
    pub tombstone: Option<Tombstone>,
}

#[derive(Clone, Copy)]
pub struct Tombstone {
    /// What a heap tuple would have in `t_ctid`, or `None` if that is its own position.
    pub successor: Option<pg_sys::ItemPointerData>,
    pub xid: pg_sys::TransactionId,
    /// The command that made the change, if this transaction made it.
    pub own_command: Option<u32>,
}

/// The outcome of locking a cold row.
pub enum Lock {
    Held(Stub),
    WouldBlock,
    Changed(Tombstone),
}

impl Stubs {
    /// Opens a delta for `f`. `lock` is a relation lock mode.
    pub fn with<T>(delta: pg_sys::Oid, lock: u32, f: impl FnOnce(&Self) -> T) -> T {
        // SAFETY: the relation is open while `f` runs, and its lock is held until the transaction ends.
        unsafe {
            let stubs = Self(pg_sys::table_open(delta, lock as i32));
            let result = f(&stubs);
            pg_sys::table_close(stubs.0, pg_sys::NoLock as i32);
            result
        }
    }

    /// Returns the stub of a row as a snapshot sees it. A dirty snapshot then tells for whom to wait.
    ///
    /// # Safety
    /// The snapshot is registered, static or dirty.
    pub unsafe fn find(&self, id: u64, snapshot: pg_sys::Snapshot) -> Option<Stub> {
        // SAFETY: the delta is open, and each tuple is read before the scan ends.
        rowid::resolve(id, |file, position| unsafe {
            let index = index::valid_unique(self.0, &INDEX_COLUMNS);
            tombstones::find(self.0, index, snapshot, file, position, |tuple| self.read(tuple))
        })
    }

    unsafe fn read(&self, tuple: pg_sys::HeapTuple) -> Stub {
        let (mut values, mut nulls) = ([pg_sys::Datum::null(); COLUMNS], [true; COLUMNS]);
        // SAFETY: the tuple belongs to the delta, whose number and successor are bigints.
        unsafe {
            pg_sys::heap_deform_tuple(tuple, (*self.0).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
            let tombstone = (values[0].value() != 0).then(|| {
                let xid = (*(*tuple).t_data).t_choice.t_heap.t_xmin;
                Tombstone {
                    successor: (!nulls[SUCCESSOR]).then(|| rowid::to_item_pointer(values[SUCCESSOR].value() as u64)),
                    xid,
                    own_command: pg_sys::TransactionIdIsCurrentTransactionId(xid)
                        .then(|| pg_sys::HeapTupleHeaderGetCmin((*tuple).t_data)),
                }
            });
            Stub { at: (*tuple).t_self, tombstone }
        }
    }

    fn newest(&self, id: u64) -> Option<Stub> {
        // SAFETY: the snapshot is registered during the call.
        xact::with_newest_snapshot(|snapshot| unsafe { self.find(id, snapshot) })
    }

    /// Locks a cold row until the end of the transaction, as `heap_lock_tuple` locks a heap tuple.
    pub fn lock(
        &self,
        id: u64,
        key_hash: i64,
        mode: pg_sys::LockTupleMode::Type,
        wait: pg_sys::LockWaitPolicy::Type,
    ) -> Lock {
        loop {
            interrupts::serve();
            let Some(stub) = self.newest(id) else {
                self.create(id, key_hash);
                continue;
            };
            if let Some(tombstone) = stub.tombstone {
                return Lock::Changed(tombstone);
            }
            match self.lock_tuple(stub.at, mode, wait) {
                pg_sys::TM_Result::TM_WouldBlock => return Lock::WouldBlock,
                // FOR KEY SHARE also succeeds on a stub whose change has just been committed.
                pg_sys::TM_Result::TM_Ok
                    if mode != pg_sys::LockTupleMode::LockTupleKeyShare
                        || self.newest(id).is_some_and(|now| now.tombstone.is_none()) =>
                {
                    return Lock::Held(stub);
                }
                _ => {}
            }
        }
    }

    fn lock_tuple(
        &self,
        at: pg_sys::ItemPointerData,
        mode: pg_sys::LockTupleMode::Type,
        wait: pg_sys::LockWaitPolicy::Type,
    ) -> pg_sys::TM_Result::Type {
        let mut tuple = pg_sys::HeapTupleData { t_self: at, ..Default::default() };
        let (mut buffer, mut failure) = (0, pg_sys::TM_FailureData::default());
        // SAFETY: `at` is a stub that the statement's snapshot keeps from being removed. The call returns a pinned buffer.
        unsafe {
            let (tuple, every_command) = (&raw mut tuple, xact::LAST_COMMAND);
            let result = pg_sys::heap_lock_tuple(
                self.0,
                tuple,
                every_command,
                mode,
                wait,
                true,
                &raw mut buffer,
                &raw mut failure,
            );
            pg_sys::ReleaseBuffer(buffer);
            result
        }
    }

    /// Inserts the stub of a row, unless another transaction has just done so.
    fn create(&self, id: u64, key_hash: i64) {
        // SAFETY: the delta is open. The page lock stands for the row's place, and no other code locks pages of a heap.
        unsafe {
            let place =
                rowid::resolve(id, |file, position| crate::pg::io::hash(file.as_bytes()) as u32 ^ position as u32);
            pg_sys::LockPage(self.0, place, pg_sys::ExclusiveLock as i32);
            if self.newest(id).is_none() {
                let (tuple, values) = self.form(id, 0, key_hash, None);
                // A rollback of this transaction's drain would bring back an earlier stub. Nobody else can lock rows now.
                match session::with(|s| s.txn.drains().iter().any(|drain| drain.relation == (*self.0).rd_id.to_u32())) {
                    true => pg_sys::heap_insert(self.0, tuple, pg_sys::FirstCommandId, 0, std::ptr::null_mut()),
                    false => internals::insert_frozen(self.0, tuple),
                }
                self.add_index_entries(tuple, values);
            }
            pg_sys::UnlockPage(self.0, place, pg_sys::ExclusiveLock as i32);
        }
    }

    /// Turns a stub that [`Self::lock`] has returned into a tombstone.
    pub fn remove_row(
        &self,
        id: u64,
        key_hash: i64,
        stub: Stub,
        successor: Option<pg_sys::ItemPointerData>,
        command: u32,
    ) {
        // SAFETY: the delta is open, and the lock on the stub excludes other writers of it.
        unsafe {
            let numbers = crate::pg::node::oids(pg_sys::getOwnedSequences((*self.0).rd_id))[0];
            let number = -(writer::timeline_bits() | sequence::next(numbers));
            let (tuple, values) = self.form(id, number, key_hash, successor);
            let (mut old, mut failure, mut mode, mut entries) = (stub.at, pg_sys::TM_FailureData::default(), 0, 0);
            let (old, failure, no_check) = (&raw mut old, &raw mut failure, std::ptr::null_mut());
            let result = pg_sys::heap_update(
                self.0,
                old,
                tuple,
                command,
                no_check,
                true,
                failure,
                &raw mut mode,
                &raw mut entries,
            );
            assert_eq!(result, pg_sys::TM_Result::TM_Ok, "a locked stub cannot change");
            if entries == pg_sys::TU_UpdateIndexes::TU_All {
                self.add_index_entries(tuple, values);
            }
        }
    }

    /// Waits for the holders of FOR KEY SHARE locks on cold rows that had a key. An UPDATE that keeps the key does not
    /// wait for them, so whoever removes the key from the heap part later has to. Returns false instead of blocking if
    /// `wait` says so.
    pub fn await_key_sharers(&self, key_hash: i64, wait: pg_sys::LockWaitPolicy::Type) -> bool {
        // SAFETY: the delta is open and the snapshot registered during the scan, which the key outlives.
        let tombstones = xact::with_newest_snapshot(|snapshot| unsafe {
            let mut key = pg_sys::ScanKeyData::default();
            let (column, is_equal) = (KEY_HASH as i16 + 1, pg_sys::BTEqualStrategyNumber as u16);
            pg_sys::ScanKeyInit(&raw mut key, column, is_equal, pg_sys::F_INT8EQ.into(), key_hash.into());
            let index = index::valid(self.0, &[KEY_HASH]);
            let scan = pg_sys::systable_beginscan(
                self.0,
                index.unwrap_or_default(),
                index.is_some(),
                snapshot,
                1,
                &raw mut key,
            );
            let stubs = std::iter::from_fn(|| Some(pg_sys::systable_getnext(scan)).filter(|tuple| !tuple.is_null()));
            let found: Vec<Stub> =
                stubs.map(|tuple| self.read(tuple)).filter(|stub| stub.tombstone.is_some()).collect();
            pg_sys::systable_endscan(scan);
            found
        });
        tombstones.iter().all(|stub| {
            self.lock_tuple(stub.at, pg_sys::LockTupleMode::LockTupleExclusive, wait)
                != pg_sys::TM_Result::TM_WouldBlock
        })
    }

    unsafe fn form(
        &self,
        id: u64,
        number: i64,
        key_hash: i64,
        successor: Option<pg_sys::ItemPointerData>,
    ) -> (pg_sys::HeapTuple, [pg_sys::Datum; COLUMNS]) {
        let (mut values, mut nulls) = ([number.into(); COLUMNS], [false; COLUMNS]);
        (values[FILE], values[POSITION]) =
            rowid::resolve(id, |file, position| (file.into_datum().unwrap_or(pg_sys::Datum::null()), position.into()));
        values[KEY_HASH] = key_hash.into();
        // SAFETY: the arrays have an entry of the right type for each column of the open delta.
        unsafe {
            match successor {
                Some(at) => values[SUCCESSOR] = rowid::from_item_pointer(&raw const at).into(),
                None => nulls[SUCCESSOR] = true,
            }
            (pg_sys::heap_form_tuple((*self.0).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr()), values)
        }
    }

    unsafe fn add_index_entries(&self, tuple: pg_sys::HeapTuple, values: [pg_sys::Datum; COLUMNS]) {
        // SAFETY: the tuple has just been stored with these values. A stub can be found once it has the second entry.
        unsafe {
            let at = &raw mut (*tuple).t_self;
            index::insert(self.0, &[KEY_HASH], &mut [values[KEY_HASH]], at);
            index::insert(self.0, &INDEX_COLUMNS, &mut INDEX_COLUMNS.map(|column| values[column]), at);
        }
    }
}
