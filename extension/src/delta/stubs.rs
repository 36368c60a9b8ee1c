//! Stubs, which give the cold rows of a real table the tuple header that a Parquet row lacks.
//!
//! PostgreSQL stores a row lock in the row's header. Locks in shared memory are no substitute, because a SELECT FOR
//! UPDATE of a million rows would exhaust the lock table. The first transaction that locks a cold row therefore inserts
//! a *stub* into the delta: a tuple with the row's file and position, and the number zero. Locking the stub locks the
//! row, with all of heap's lock modes.
//!
//! A stub has no meaning by itself, so it is inserted frozen, and may outlive its transaction. If it were visible only
//! after a commit, a second transaction could not share a lock on it.
//!
//! Deleting or updating the row turns the stub into a *tombstone*, which hides the row from the snapshots that see it.
//! The tombstone of an update has the TID and the [identity](super::row_identity) of the new version.

use std::collections::HashMap;

use pgrx::{IntoDatum, itemptr::item_pointer_get_both, pg_sys};

use super::{
    bulk::write_list,
    file_lock::FileLock,
    layout::{COLUMNS, FILE, INDEX_COLUMNS, KEY_HASH, POSITION, SUCCESSOR, is_in_table, timeline_bits},
    row_identity::Identity,
    search, tombstones,
};
use crate::{
    engine::{rowid, session},
    pg::{catalog, index, internals, interrupts, predicate, sequence, xact},
};

/// The TID and the identity of a row's newest version.
pub type Successor = (pg_sys::ItemPointerData, i64);

/// The open delta of a real table. After an error, PostgreSQL closes it.
pub struct Stubs(pg_sys::Relation);

#[derive(Clone, Copy)]
pub struct Stub {
    at: pg_sys::ItemPointerData,
    hash: i64,
    /// What the row's header would have, and whether that is a multixact.
    pub xmax: pg_sys::TransactionId,
    is_multi: bool,
    /// Set if the row was deleted or updated.
    pub tombstone: Option<Tombstone>,
}

impl Stub {
    /// Returns the running transactions that had locked or changed the stub when it was read.
    pub fn holders(&self) -> Vec<pg_sys::TransactionId> {
        // SAFETY: the multixact comes from a tuple header, and its members are returned in an array of that length.
        unsafe {
            let mut members = std::ptr::null_mut();
            let mut holders = match self.is_multi {
                true => (0..pg_sys::GetMultiXactIdMembers(self.xmax, &raw mut members, false, true))
                    .map(|at| (*members.offset(at as isize)).xid)
                    .collect(),
                false => vec![self.xmax],
            };
            holders.retain(|xid| pg_sys::TransactionIdIsNormal(*xid) && pg_sys::TransactionIdIsInProgress(*xid));
            holders
        }
    }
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
        if lock >= pg_sys::RowExclusiveLock {
            super::written::note_stubs(delta);
        }
        catalog::with_relation(delta, lock, |delta| f(&Self(delta)))
    }

    /// A cheap test that the delta has no stub, not even an invisible one.
    pub fn has_no_pages(&self) -> bool {
        // SAFETY: the delta is open.
        unsafe { pg_sys::RelationGetNumberOfBlocksInFork(self.0, pg_sys::ForkNumber::MAIN_FORKNUM) == 0 }
    }

    /// Returns the stub of a row as a snapshot sees it. A dirty snapshot then tells for whom to wait.
    ///
    /// # Safety
    /// The snapshot is registered, static or dirty.
    pub unsafe fn find(&self, id: u64, snapshot: pg_sys::Snapshot) -> Option<Stub> {
        // SAFETY: the tuple belongs to the delta.
        unsafe { self.visit(id, snapshot, |tuple| self.read(tuple)) }
    }

    unsafe fn visit<T>(&self, id: u64, snapshot: pg_sys::Snapshot, read: impl Fn(pg_sys::HeapTuple) -> T) -> Option<T> {
        // SAFETY: the delta is open, and the tuple is read before the scan ends.
        rowid::resolve(id, |file, position| unsafe {
            let index = index::valid_unique(self.0, &INDEX_COLUMNS);
            tombstones::find(self.0, index, snapshot, file, position, read)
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
            let header = &*(*tuple).t_data;
            let is_multi = u32::from(header.t_infomask) & pg_sys::HEAP_XMAX_IS_MULTI != 0;
            let (hash, xmax) = (values[KEY_HASH].value() as i64, header.t_choice.t_heap.t_xmax);
            Stub { at: (*tuple).t_self, hash, xmax, is_multi, tombstone }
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
        if !write_list::begin_change(id) {
            // SAFETY: the bulk write has assigned an ID to this transaction.
            let xid = unsafe { pg_sys::GetTopTransactionId() };
            return Lock::Changed(Tombstone { successor: None, xid, own_command: write_list::replaced_by(id) });
        }
        loop {
            interrupts::serve();
            let Some(stub) = self.newest(id) else {
                match self.create(id, key_hash) {
                    Some(_) if wait != pg_sys::LockWaitPolicy::LockWaitBlock => return Lock::WouldBlock,
                    Some(holder) => xact::wait_for(holder),
                    None => {}
                }
                continue;
            };
            if let Some(tombstone) = stub.tombstone {
                return Lock::Changed(self.first_change(id, tombstone));
            }
            match self.lock_tuple(stub.at, mode, wait) {
                pg_sys::TM_Result::TM_WouldBlock => return Lock::WouldBlock,
                pg_sys::TM_Result::TM_Ok => return Lock::Held(stub),
                _ => {}
            }
        }
    }

    /// Takes a FOR KEY SHARE lock on a row that has changed, which is no conflict if its updates have kept the key. The header
    /// of its former stub tells whether they have, unless a bulk write has created the tombstone.
    ///
    /// # Safety
    /// `snapshot` is the registered snapshot with which the statement has read the row.
    pub unsafe fn lock_kept_key(
        &self,
        (id, identity): (u64, &Identity),
        snapshot: pg_sys::Snapshot,
        wait: pg_sys::LockWaitPolicy::Type,
    ) -> Option<Lock> {
        // SAFETY: the snapshot is registered.
        let former = unsafe { self.find(id, snapshot) }.filter(|stub| stub.tombstone.is_none());
        let keeps_key = |stub: &Stub| {
            stub.tombstone.is_some_and(|it| it.own_command.is_none() && it.successor.is_some_and(is_in_table))
                && (identity.key.is_empty() || stub.hash == identity.hash)
        };
        loop {
            interrupts::serve();
            let stub = former.or_else(|| self.newest(id).filter(keeps_key))?;
            match self.lock_tuple(stub.at, pg_sys::LockTupleMode::LockTupleKeyShare, wait) {
                pg_sys::TM_Result::TM_WouldBlock => return Some(Lock::WouldBlock),
                pg_sys::TM_Result::TM_Ok => return Some(Lock::Held(stub)),
                _ if former.is_some() => return None,
                _ => {}
            }
        }
    }

    /// Describes the first change of a row. This transaction may have [rewritten](Self::update_successor) its tombstone since.
    fn first_change(&self, id: u64, newest: Tombstone) -> Tombstone {
        if newest.own_command.is_none() {
            return newest;
        }
        // A drain of this transaction may have deleted an older stub of the row, which the statement does not see.
        // SAFETY: the active snapshot is read only if there is one.
        let command = unsafe {
            if pg_sys::ActiveSnapshotSet() { (*pg_sys::GetActiveSnapshot()).curcid } else { pg_sys::FirstCommandId }
        };
        // SAFETY: the snapshot is a private copy. It sees the version that was replaced first since the statement began.
        let first = xact::with_newest_snapshot(|snapshot| unsafe {
            (*snapshot).curcid = command;
            self.visit(id, snapshot, |tuple| {
                let own_command = Some(pg_sys::HeapTupleHeaderGetCmax((*tuple).t_data));
                self.read(tuple).tombstone.unwrap_or(Tombstone { own_command, ..newest })
            })
        });
        first.unwrap_or(newest)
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

    /// Inserts the stub of a row, unless another transaction has just done so. Returns the transaction whose bulk write has
    /// locked the row, if any, which then gets no stub.
    fn create(&self, id: u64, key_hash: i64) -> Option<pg_sys::TransactionId> {
        let (file, position) = rowid::resolve(id, |file, position| (file.to_owned(), position));
        // SAFETY: the delta is open.
        unsafe {
            let lock = FileLock::new(self.0, &file, position);
            lock.acquire_unchecked();
            let holder = lock.bulk_holder();
            if holder.is_none() && self.newest(id).is_none() {
                let (tuple, values) = self.form(location(id), 0, key_hash, None);
                // A rollback of this transaction's drain would bring back an earlier stub. Nobody else can lock rows now.
                match session::with(|s| s.txn.drains().iter().any(|drain| drain.relation == (*self.0).rd_id.to_u32())) {
                    true => pg_sys::heap_insert(self.0, tuple, pg_sys::FirstCommandId, 0, std::ptr::null_mut()),
                    false => internals::insert_frozen(self.0, tuple),
                }
                self.add_index_entries(tuple, values);
            }
            lock.release();
            holder
        }
    }

    /// Inserts the tombstone of a row that a bulk write has locked, and that therefore has no stub.
    pub(super) fn add_tombstone(&self, id: u64, successor: Option<Successor>, command: u32) {
        // SAFETY: the location has values of the right types.
        unsafe { self.insert_tombstone(location(id), self.next_number(), successor, command) };
    }

    /// # Safety
    /// The location is a text and a bigint, and has no stub.
    pub(super) unsafe fn insert_tombstone(
        &self,
        location: Location,
        number: i64,
        successor: Option<Successor>,
        command: u32,
    ) {
        // SAFETY: the delta is open.
        unsafe {
            let (tuple, values) = self.form_tombstone(location, number, successor);
            pg_sys::heap_insert(self.0, tuple, command, 0, std::ptr::null_mut());
            self.add_index_entries(tuple, values);
        }
    }

    fn next_number(&self) -> i64 {
        // SAFETY: the delta is open.
        let numbers = sequence::owned_by(unsafe { (*self.0).rd_id }).expect("a delta owns a sequence");
        -(timeline_bits() | sequence::next(numbers))
    }

    /// Turns a stub that [`Self::lock`] has returned into a tombstone.
    pub fn remove_row(&self, id: u64, stub: Stub, successor: Option<Successor>, command: u32) {
        // SAFETY: the delta is open, and the stub is locked.
        unsafe { self.replace(stub, self.form_tombstone(location(id), self.next_number(), successor), command) };
    }

    /// Passes a change of a row in the heap part on to the tombstone of its cold version, if it has one. `rank` gets the
    /// successor of each tombstone with the row's hash. It returns `None` if that is another row, and the lowest rank wins.
    pub fn update_successor(
        &self,
        hash: i64,
        rank: impl Fn(pg_sys::ItemPointerData) -> Option<u8>,
        successor: Option<Successor>,
        command: u32,
    ) {
        let (mode, wait) = (pg_sys::LockTupleMode::LockTupleNoKeyExclusive, pg_sys::LockWaitPolicy::LockWaitSkip);
        // A tombstone that is locked belongs to an equal row, which another transaction is changing.
        let is_free = |(stub, ..): &(Stub, _, _)| self.lock_tuple(stub.at, mode, wait) == pg_sys::TM_Result::TM_Ok;
        let ranked = |found: (Stub, _, _)| Some((rank(found.0.tombstone?.successor?)?, found));
        let mut candidates: Vec<_> = self.updates_with(hash).into_iter().filter_map(ranked).collect();
        candidates.sort_by_key(|(rank, _)| *rank);
        if let Some((stub, location, number)) = candidates.into_iter().map(|(_, found)| found).find(is_free) {
            // SAFETY: the delta is open, and the stub is locked.
            unsafe { self.replace(stub, self.form_tombstone(location, number, successor), command) };
        }
    }

    /// Records that this session writes on the current timeline. See `_take_earlier_rows()`.
    pub fn mark_timeline(&self) {
        let mut values = [0, 0, timeline_bits(), 0, xact::current_id()].map(pg_sys::Datum::from);
        let mut nulls: [bool; COLUMNS] = std::array::from_fn(|at| at == FILE);
        // SAFETY: the arrays have an entry of the right type for each column of the open delta.
        unsafe {
            let tuple = pg_sys::heap_form_tuple((*self.0).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
            internals::insert_frozen(self.0, tuple);
        }
    }

    unsafe fn replace(&self, stub: Stub, (tuple, values): (pg_sys::HeapTuple, [pg_sys::Datum; COLUMNS]), command: u32) {
        // SAFETY: the delta is open, and the lock on the stub excludes other writers of it.
        unsafe {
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

    /// Returns the tombstones that carry the FOR KEY SHARE locks on the cold version of a row in the heap part. An UPDATE that
    /// keeps the key does not wait for those, so whoever removes the key later has to. `is_own` gets each successor.
    pub fn with_key_locks(&self, hash: i64, is_own: impl Fn(pg_sys::ItemPointerData) -> bool) -> Vec<Stub> {
        let stubs = self.updates_with(hash).into_iter().map(|(stub, ..)| stub);
        stubs.filter(|stub| stub.tombstone.and_then(|tombstone| tombstone.successor).is_some_and(&is_own)).collect()
    }

    /// Locks such a tombstone exclusively. Returns false instead of blocking if `wait` says so.
    pub fn exclude_key_locks(&self, stub: Stub, wait: pg_sys::LockWaitPolicy::Type) -> bool {
        self.lock_tuple(stub.at, pg_sys::LockTupleMode::LockTupleExclusive, wait) != pg_sys::TM_Result::TM_WouldBlock
    }

    /// Returns the tombstones whose successors have an identity, with their locations and numbers.
    fn updates_with(&self, key_hash: i64) -> Vec<(Stub, Location, i64)> {
        // SAFETY: the delta is open and the snapshot registered during the scan.
        xact::with_newest_snapshot(|snapshot| unsafe {
            let scan = self.begin_scan(Some(key_hash), predicate::untracked(snapshot));
            let update = |tuple| {
                let value = |at: usize| pg_sys::heap_getattr(tuple, at as i32 + 1, (*self.0).rd_att, &mut false);
                let stub =
                    Some(self.read(tuple)).filter(|stub| stub.tombstone.is_some_and(|t| t.successor.is_some()))?;
                let file = pg_sys::pg_detoast_datum_copy(value(FILE).cast_mut_ptr()).into();
                Some((stub, (file, value(POSITION)), value(0).value() as i64))
            };
            let found = std::iter::from_fn(|| predicate::next_tuple(scan, snapshot)).filter_map(update).collect();
            pg_sys::systable_endscan(scan);
            found
        })
    }

    /// At SERIALIZABLE, records a conflict with each concurrent transaction that has changed a cold row with an identity, or
    /// any cold row.
    ///
    /// # Safety
    /// The snapshot is valid.
    pub(super) unsafe fn miss_changes(&self, identity: Option<i64>, snapshot: pg_sys::Snapshot) {
        // SAFETY: the delta is open, and its first column is a bigint that is never NULL.
        unsafe {
            if !search::may_have_changes(self.0) {
                return;
            }
            let scan = self.begin_scan(identity, &raw mut pg_sys::SnapshotAnyData);
            while let Some(tuple) = pg_sys::systable_getnext(scan).as_mut() {
                if pg_sys::heap_getattr(tuple, 1, (*self.0).rd_att, &mut false).value() == 0 {
                    predicate::miss_change(self.0, (*scan).slot, snapshot);
                }
            }
            pg_sys::systable_endscan(scan);
        }
    }

    /// Returns the identities of the cold rows that committed transactions have changed since a snapshot, and whether a change
    /// has removed the identity. Drained changes count too, because the snapshot keeps their stubs from being vacuumed.
    ///
    /// # Safety
    /// The snapshot is registered.
    pub unsafe fn changes_since(&self, snapshot: pg_sys::Snapshot) -> HashMap<i64, bool> {
        let (mut replaced, mut missed) = (Vec::new(), HashMap::new());
        // SAFETY: the delta is open, and each tuple is read before the scan continues.
        unsafe {
            let scan = self.begin_scan(None, &raw mut pg_sys::SnapshotAnyData);
            while let Some(tuple) = pg_sys::systable_getnext(scan).as_mut() {
                interrupts::serve();
                let (stub, next) = (self.read(tuple), item_pointer_get_both((*tuple.t_data).t_ctid));
                let at = item_pointer_get_both(stub.at);
                replaced.extend((next != at).then_some((stub.hash, next)));
                let is_missed = |xid| {
                    pg_sys::XidInMVCCSnapshot(xid, snapshot)
                        && !pg_sys::TransactionIdIsInProgress(xid)
                        && pg_sys::TransactionIdDidCommit(xid)
                };
                if let Some(tombstone) = stub.tombstone.filter(|tombstone| is_missed(tombstone.xid)) {
                    missed.insert(at, tombstone.successor.map(|_| stub.hash));
                }
            }
            pg_sys::systable_endscan(scan);
        }
        let mut changes = HashMap::new();
        for (before, next) in replaced {
            if let Some(after) = missed.get(&next) {
                *changes.entry(before).or_default() |= *after != Some(before);
            }
        }
        changes
    }

    /// Begins a scan of the stubs with a hash, or of all.
    unsafe fn begin_scan(&self, key_hash: Option<i64>, snapshot: pg_sys::Snapshot) -> pg_sys::SysScanDesc {
        // SAFETY: the delta is open, and the scan copies the key.
        unsafe {
            let (mut key, hash) = (pg_sys::ScanKeyData::default(), key_hash.unwrap_or(0).into());
            let (column, is_equal) = (KEY_HASH as i16 + 1, pg_sys::BTEqualStrategyNumber as u16);
            pg_sys::ScanKeyInit(&raw mut key, column, is_equal, pg_sys::F_INT8EQ.into(), hash);
            let (index, count) = (key_hash.and_then(|_| index::valid(self.0, &[KEY_HASH])), key_hash.is_some().into());
            pg_sys::systable_beginscan(
                self.0,
                index.unwrap_or_default(),
                index.is_some(),
                snapshot,
                count,
                &raw mut key,
            )
        }
    }

    unsafe fn form_tombstone(
        &self,
        location: Location,
        number: i64,
        successor: Option<Successor>,
    ) -> (pg_sys::HeapTuple, [pg_sys::Datum; COLUMNS]) {
        // SAFETY: the delta is open.
        unsafe { self.form(location, number, successor.map_or(0, |(_, hash)| hash), successor.map(|(at, _)| at)) }
    }

    unsafe fn form(
        &self,
        location: Location,
        number: i64,
        key_hash: i64,
        successor: Option<pg_sys::ItemPointerData>,
    ) -> (pg_sys::HeapTuple, [pg_sys::Datum; COLUMNS]) {
        let (mut values, mut nulls) = ([number.into(); COLUMNS], [false; COLUMNS]);
        (values[FILE], values[POSITION]) = location;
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

/// The values of a stub's file and position.
type Location = (pg_sys::Datum, pg_sys::Datum);

fn location(id: u64) -> Location {
    rowid::resolve(id, |file, position| (file.into_datum().unwrap_or(pg_sys::Datum::null()), position.into()))
}
