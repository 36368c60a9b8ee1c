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
//!
//! A deletion shares its lock with nobody, so a row without a stub gets its tombstone at once. Other transactions wait for
//! the one that is inserting it.

use std::collections::{HashMap, HashSet};

use pgrx::{itemptr::item_pointer_get_both, pg_sys};

use super::{
    bulk::{lock_bitmaps, write_list},
    file_lock::FileLock,
    layout::{
        COLUMNS, FILE, INDEX_COLUMNS, KEY_HASH, NUMBER, POSITION, SUCCESSOR, attribute, is_bitmap, is_in_table,
        timeline_bits,
    },
    positions::Positions,
    row_identity::Identity,
    search,
    successors::{self, Group, HeapRow, Link},
    tombstones,
};
use crate::{
    engine::{row_set, rowid, session},
    error::OrRaise,
    pg::{
        catalog,
        handles::{Field, Rel, Snapshot, Tuple},
        index::{self, Inserter},
        internals, interrupts, locks, predicate,
        scans::{Key, KeyScan},
        sequence, xact,
    },
};

/// The columns of the indexes. A stub can be found once it has the second entry.
const INDEXES: [&[usize]; 2] = [&[KEY_HASH], &INDEX_COLUMNS];

/// Stands for the identity of a row that was deleted without being read.
pub const UNKNOWN_IDENTITY: i64 = 0;

/// The TID and the identity of a row's newest version.
pub type Successor = (pg_sys::ItemPointerData, i64);

/// The open delta of a real table, and its indexes if it is about to get many rows.
pub struct Stubs<'a>(Rel<'a>, Option<[Inserter; 2]>);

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
    fn read(tuple: Tuple<'_>) -> Self {
        let header = tuple.header();
        let tombstone = tombstones::is_tombstone(tuple).then(|| Tombstone {
            successor: tuple.number(attribute(SUCCESSOR)).map(|at| rowid::to_item_pointer(at as u64)),
            xid: header.xmin,
            // SAFETY: this transaction has inserted the tuple, so it knows any combo command ID in the header.
            own_command: xact::is_own(header.xmin)
                .then(|| unsafe { pg_sys::HeapTupleHeaderGetCmin((*tuple.as_ptr()).t_data) }),
        });
        let hash = tuple.number(attribute(KEY_HASH)).filter(|_| !is_bitmap(tuple)).unwrap_or(0);
        let is_multi = header.has(pg_sys::HEAP_XMAX_IS_MULTI);
        Self { at: tuple.tid(), hash, xmax: header.xmax, is_multi, tombstone }
    }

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
            holders.retain(|xid| xact::is_normal(*xid) && pg_sys::TransactionIdIsInProgress(*xid));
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

/// The tombstone of an UPDATE.
struct Update {
    stub: Stub,
    location: Location,
    number: i64,
    successor: pg_sys::ItemPointerData,
}

impl Update {
    fn read(tuple: Tuple<'_>) -> Option<Self> {
        let stub = Stub::read(tuple);
        let successor = stub.tombstone?.successor?;
        let location = Location::new(tuple.text(attribute(FILE))?, tuple.number(attribute(POSITION))?);
        Some(Self { stub, location, number: tuple.number(attribute(NUMBER))?, successor })
    }

    fn link(&self) -> Link {
        self.location.link(self.successor)
    }
}

/// The outcome of locking a cold row.
pub enum Lock {
    Held(Stub),
    WouldBlock,
    Changed(Tombstone),
}

impl Stubs<'_> {
    /// Opens a delta for `f`. `lock` is a relation lock mode.
    pub fn with<T>(delta: pg_sys::Oid, lock: u32, f: impl FnOnce(&Stubs<'_>) -> T) -> T {
        if lock >= pg_sys::RowExclusiveLock {
            super::written::note_stubs(delta);
        }
        catalog::with_relation(delta, lock, |delta| f(&Stubs(delta, None)))
    }

    /// Like [`Self::with`], for writing many rows.
    ///
    /// # Safety
    /// `f` does not reset the current memory context.
    pub(super) unsafe fn with_indexes<T>(delta: pg_sys::Oid, f: impl FnOnce(&Stubs<'_>) -> T) -> T {
        Self::with(delta, pg_sys::RowExclusiveLock, |stubs| {
            // SAFETY: the indexes are closed when `f` returns.
            f(&Stubs(stubs.0, Some(INDEXES.map(|columns| unsafe { Inserter::open(stubs.0, columns) }))))
        })
    }

    /// A cheap test that the delta has no stub, not even an invisible one.
    pub fn has_no_pages(&self) -> bool {
        self.0.blocks() == 0
    }

    /// Returns the stub of a row as a snapshot sees it. A dirty snapshot then tells for whom to wait.
    pub fn find(&self, id: u64, snapshot: Snapshot<'_>) -> Option<Stub> {
        self.visit(id, snapshot, Stub::read)
    }

    fn visit<T>(&self, id: u64, snapshot: Snapshot<'_>, read: impl Fn(Tuple<'_>) -> T) -> Option<T> {
        rowid::resolve(id, |file, position| {
            let index = index::valid_unique(self.0, &INDEX_COLUMNS);
            tombstones::find(self.0, index, snapshot, file, position, read)
        })
    }

    fn newest(&self, id: u64) -> Option<Stub> {
        xact::with_newest_snapshot(|snapshot| self.find(id, snapshot))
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
            let xid = pg_sys::TransactionId::from(xact::current_id() as u32);
            return Lock::Changed(Tombstone { successor: None, xid, own_command: write_list::replaced_by(id) });
        }
        self.lock_stub(id, key_hash, mode, wait)
    }

    /// Like [`Self::lock`], whatever the bulk writes of this transaction have done to the row.
    fn lock_stub(
        &self,
        id: u64,
        key_hash: i64,
        mode: pg_sys::LockTupleMode::Type,
        wait: pg_sys::LockWaitPolicy::Type,
    ) -> Lock {
        // A bulk write cannot lock a row that has a stub, so its bit has to be checked only once.
        let (mut is_checked, mut created) = (false, None);
        loop {
            interrupts::serve();
            let holder = match created.take().or_else(|| self.newest(id)) {
                None => self.create(id, key_hash, mode).map(|stub| created = stub).err(),
                Some(Stub { tombstone: Some(tombstone), .. }) => {
                    return Lock::Changed(self.first_change(id, tombstone));
                }
                Some(_) if !is_checked => {
                    let holder =
                        rowid::resolve(id, |file, position| lock_bitmaps::holder(self.0.oid(), file, position));
                    holder.filter(|holder| holder.conflicts_with(mode)).map(|holder| holder.xid)
                }
                Some(stub) => match self.lock_tuple(stub.at, mode, wait) {
                    pg_sys::TM_Result::TM_WouldBlock => return Lock::WouldBlock,
                    pg_sys::TM_Result::TM_Ok => return Lock::Held(stub),
                    _ => continue,
                },
            };
            is_checked = holder.is_none();
            match holder {
                Some(_) if wait != pg_sys::LockWaitPolicy::LockWaitBlock => return Lock::WouldBlock,
                Some(holder) => xact::wait_for(holder),
                None => {}
            }
        }
    }

    /// Takes a FOR KEY SHARE lock on a row that has changed, which is no conflict if its updates have kept the key. The header
    /// of its former stub tells whether they have, unless a bulk write has created the tombstone. `snapshot` is the one
    /// with which the statement has read the row.
    pub fn lock_kept_key(
        &self,
        (id, identity): (u64, &Identity),
        snapshot: Snapshot<'_>,
        wait: pg_sys::LockWaitPolicy::Type,
    ) -> Option<Lock> {
        let former = self.find(id, snapshot).filter(|stub| stub.tombstone.is_none());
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
        let command = Snapshot::with_active(|active| active.map_or(pg_sys::FirstCommandId, Snapshot::command));
        // This snapshot sees the version that was replaced first since the statement began.
        let first = xact::with_snapshot_before(command, |snapshot| {
            self.visit(id, snapshot, |tuple| {
                // SAFETY: this transaction has written or replaced the tuple, so it knows any combo command ID in the header.
                let own_command = Some(unsafe { pg_sys::HeapTupleHeaderGetCmax((*tuple.as_ptr()).t_data) });
                Stub::read(tuple).tombstone.unwrap_or(Tombstone { own_command, ..newest })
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
        // The statement's snapshot keeps the stub from being removed.
        self.0.lock_tuple(at, xact::LAST_COMMAND, mode, wait, true)
    }

    /// Inserts and returns the stub of a row, unless another transaction has just done so. Fails with the transaction that
    /// has a conflicting lock without a stub, if any. The row then gets none.
    fn create(
        &self,
        id: u64,
        key_hash: i64,
        mode: pg_sys::LockTupleMode::Type,
    ) -> Result<Option<Stub>, pg_sys::TransactionId> {
        let (file, position) = rowid::resolve(id, |file, position| (file.to_owned(), position));
        let lock = FileLock::new(self.0, &file, position);
        lock.acquire_unchecked();
        // A bulk write may move its rows to the delta before it commits, so its locks are checked first.
        let holder = lock.bulk_holder().filter(|holder| holder.conflicts_with(mode)).map(|holder| holder.xid);
        let writer = holder.or_else(|| lock.delta_writer());
        let created = writer.is_none().then(|| {
            let location = Location::new(&file, position);
            let fields = location.stub(key_hash);
            // A rollback of this transaction's drain would bring back an earlier stub. Nobody else can lock rows now.
            let has_drained =
                session::with(|s| s.txn.drains().iter().any(|drain| drain.relation == self.0.oid().to_u32()));
            let stored = match has_drained {
                true => self.0.insert_tuple(&fields, pg_sys::FirstCommandId, 0),
                false => internals::insert_frozen(self.0, &fields),
            };
            self.add_index_entries(stored);
            Stub::read(stored)
        });
        lock.release();
        writer.filter(|xid| *xid != pg_sys::InvalidTransactionId).map_or(Ok(created), Err)
    }

    /// Deletes a row with this identity, unless it has a stub or a lock. That takes three WAL records instead of seven.
    pub fn delete_if_unlocked(&self, id: u64, key_hash: i64, command: u32) -> bool {
        let location = Location::of(id);
        let lock = FileLock::new(self.0, &location.file, location.position);
        lock.acquire_unchecked();
        let is_unlocked = write_list::begin_change(id) && lock.bulk_holder().is_none() && lock.delta_writer().is_none();
        if is_unlocked {
            let mut fields = location.stub(key_hash);
            fields[NUMBER] = Field::number(self.next_number());
            self.add_index_entries(self.0.insert_tuple(&fields, command, 0));
        }
        lock.release();
        is_unlocked
    }

    /// Inserts the tombstone of a row that a bulk write has locked, and that therefore has no stub.
    pub(super) fn add_tombstone(&self, id: u64, successor: Option<Successor>, command: u32) {
        self.insert_tombstone(Location::of(id), self.next_number(), successor, command);
    }

    /// Like [`Self::add_tombstone`], for the deletion of rows that fit [one bitmap](super::positions).
    pub(super) fn add_bitmap(&self, ids: &[u64], command: u32) {
        let (position, bits) = Positions::of(ids.iter().map(|id| row_set::split(*id).1.into())).encode();
        let location = Location { position, ..Location::of(ids[0]) };
        let mut fields = location.stub(bits);
        fields[NUMBER] = Field::number(self.next_number());
        self.add_index_entries(self.0.insert_tuple(&fields, command, 0));
    }

    /// Like [`Self::add_tombstone`], for an update that keeps the keys. Other transactions may hold FOR KEY SHARE locks on the
    /// row, or take them before this one ends, so it needs a stub.
    pub(super) fn add_update(&self, id: u64, successor: Successor, command: u32) {
        let (mode, wait) = (pg_sys::LockTupleMode::LockTupleNoKeyExclusive, pg_sys::LockWaitPolicy::LockWaitBlock);
        let Lock::Held(stub) = self.lock_stub(id, successor.1, mode, wait) else {
            unreachable!("no other transaction can change a row that a bulk write has locked")
        };
        self.remove_row(id, stub, Some(successor), command);
    }

    /// Inserts a tombstone for a location that has no stub.
    pub fn insert_tombstone(&self, location: Location, number: i64, successor: Option<Successor>, command: u32) {
        self.add_index_entries(self.0.insert_tuple(&location.tombstone(number, successor), command, 0));
        self.note_successor(&location, successor);
    }

    fn note_successor(&self, location: &Location, successor: Option<Successor>) {
        if let Some((at, hash)) = successor {
            successors::add(self.0.oid(), hash, || location.link(at));
        }
    }

    fn next_number(&self) -> i64 {
        let numbers = sequence::owned_by(self.0.oid()).expect("a delta owns a sequence");
        // PostgreSQL locks a sequence only once in a transaction, and a rollback to a savepoint may have released that lock.
        locks::relation_in(numbers, pg_sys::RowExclusiveLock);
        -(timeline_bits() | sequence::next(numbers))
    }

    /// Turns a stub that [`Self::lock`] has returned into a tombstone.
    pub fn remove_row(&self, id: u64, stub: Stub, successor: Option<Successor>, command: u32) {
        self.replace(stub, (&Location::of(id), self.next_number()), successor, command);
    }

    /// Passes a change of a row in the heap part on to the tombstone of its cold version, if it has one. If no tombstone
    /// names the row, any with its identity will do whose successor `is_stale`.
    pub fn update_successor(
        &self,
        row: HeapRow,
        is_stale: impl Fn(pg_sys::ItemPointerData) -> bool,
        successor: Option<Successor>,
        command: u32,
    ) {
        let (mode, wait) = (pg_sys::LockTupleMode::LockTupleNoKeyExclusive, pg_sys::LockWaitPolicy::LockWaitSkip);
        // A tombstone that is locked belongs to an equal row, which another transaction is changing.
        let is_free = |update: &Update| self.lock_tuple(update.stub.at, mode, wait) == pg_sys::TM_Result::TM_Ok;
        let find_stale = |group: &mut Group| {
            let (mut locked, mut found) = (Vec::new(), None);
            while found.is_none()
                && let Some(link) = group.doubtful.pop()
            {
                interrupts::serve();
                match self.update_of(row.hash, link).filter(|update| is_stale(update.successor)) {
                    Some(update) if is_free(&update) => found = Some(update),
                    Some(_) => locked.push(link),
                    None => {}
                }
            }
            group.doubtful.extend(locked);
            found
        };
        let own = self.updates_to(row).into_iter().find(is_free);
        if let Some(update) = own.or_else(|| (!row.is_unique).then(|| self.with_group(row, find_stale)).flatten()) {
            successors::remove(self.0.oid(), row.hash, || update.link());
            self.replace(update.stub, (&update.location, update.number), successor, command);
        }
    }

    /// Records that this session writes on the current timeline. See `_take_earlier_rows()`.
    pub fn mark_timeline(&self) {
        let mut fields = [0, 0, timeline_bits(), 0, xact::current_id()].map(Field::number);
        fields[FILE] = Field::Null;
        internals::insert_frozen(self.0, &fields);
    }

    /// Updates a stub that this transaction has locked.
    fn replace(&self, stub: Stub, (location, number): (&Location, i64), successor: Option<Successor>, command: u32) {
        let tuple = Tuple::form(self.0.descriptor(), &location.tombstone(number, successor));
        let (mut old, mut failure, mut mode, mut entries) = (stub.at, pg_sys::TM_FailureData::default(), 0, 0);
        let (delta, old, new) = (self.0.as_ptr(), &raw mut old, tuple.as_ptr());
        let (failure, no_check) = (&raw mut failure, std::ptr::null_mut());
        // SAFETY: the delta is open and has the stub, and the new tuple has its row type.
        let result = unsafe {
            pg_sys::heap_update(delta, old, new, command, no_check, true, failure, &raw mut mode, &raw mut entries)
        };
        assert_eq!(result, pg_sys::TM_Result::TM_Ok, "a locked stub cannot change");
        if entries == pg_sys::TU_UpdateIndexes::TU_All {
            self.add_index_entries(tuple);
        }
        self.note_successor(location, successor);
    }

    /// Returns the tombstones that carry the FOR KEY SHARE locks on the cold version of a row in the heap part. An UPDATE that
    /// keeps the key does not wait for those, so whoever removes the key later has to.
    pub fn with_key_locks(&self, row: HeapRow) -> Vec<Stub> {
        self.updates_to(row).into_iter().map(|update| update.stub).collect()
    }

    /// Whether a row in the heap part, or an equal one, may be the successor of a tombstone.
    pub fn may_refer_to(&self, row: HeapRow) -> bool {
        if row.is_unique { !self.updates_to(row).is_empty() } else { !self.with_group(row, |group| group.is_empty()) }
    }

    /// Locks such a tombstone exclusively. Returns false instead of blocking if `wait` says so.
    pub fn exclude_key_locks(&self, stub: Stub, wait: pg_sys::LockWaitPolicy::Type) -> bool {
        self.lock_tuple(stub.at, pg_sys::LockTupleMode::LockTupleExclusive, wait) != pg_sys::TM_Result::TM_WouldBlock
    }

    /// Returns the tombstones whose successor is a row in the heap part.
    fn updates_to(&self, row: HeapRow) -> Vec<Update> {
        if row.is_unique {
            return xact::with_newest_snapshot(|snapshot| self.updates_with(row.hash, snapshot));
        }
        let links = self.with_group(row, |group| group.links_to(row));
        links.into_iter().filter_map(|link| self.update_of(row.hash, link)).collect()
    }

    /// Returns the tombstones whose successors have an identity.
    fn updates_with(&self, key_hash: i64, snapshot: Snapshot<'_>) -> Vec<Update> {
        self.scan(Some(key_hash), snapshot).collect(Update::read).into_iter().flatten().collect()
    }

    fn with_group<T>(&self, row: HeapRow, f: impl FnOnce(&mut Group) -> T) -> T {
        let read = |snapshot: Snapshot<'_>| self.updates_with(row.hash, snapshot).iter().map(Update::link).collect();
        successors::with_group(self.0.oid(), row, read, f)
    }

    /// Returns the tombstone of a link, unless it has been changed or drained since.
    fn update_of(&self, hash: i64, (successor, id): Link) -> Option<Update> {
        let update = xact::with_newest_snapshot(|snapshot| self.visit(id, snapshot, Update::read))??;
        (update.stub.hash == hash && rowid::from_item_pointer(update.successor) == successor).then_some(update)
    }

    /// At SERIALIZABLE, records a conflict with each concurrent transaction that has changed a cold row with an identity, or
    /// any cold row.
    pub(super) fn miss_changes(&self, identity: Option<i64>, snapshot: Snapshot<'_>) {
        if !search::may_have_changes(self.0) {
            return;
        }
        let mut scan = self.scan(identity, Snapshot::any());
        // SAFETY: the slot is only read.
        while let Some((tuple, slot)) = unsafe { scan.next_with_slot() } {
            if !tombstones::is_tombstone(tuple) {
                predicate::miss_change(self.0, slot, snapshot);
            }
        }
    }

    /// Returns the identities of the cold rows that committed transactions have changed since a snapshot, and whether a change
    /// has removed the identity. Drained changes count too, because the snapshot keeps their stubs from being vacuumed.
    /// The deletions of a bulk write count as removals of [`UNKNOWN_IDENTITY`].
    pub fn changes_since(&self, snapshot: Snapshot<'_>) -> HashMap<i64, bool> {
        let (mut replaced, mut missed) = (Vec::new(), HashMap::new());
        // SAFETY: this is asked only of a transaction that the snapshot misses, which is still in the commit log.
        let has_committed =
            |xid| unsafe { !pg_sys::TransactionIdIsInProgress(xid) && pg_sys::TransactionIdDidCommit(xid) };
        let is_missed = |xid| snapshot.misses(xid) && has_committed(xid);
        let mut scan = self.scan(None, Snapshot::any());
        while let Some(tuple) = scan.next() {
            interrupts::serve();
            let (stub, next) = (Stub::read(tuple), item_pointer_get_both(tuple.header().next_version));
            let at = item_pointer_get_both(stub.at);
            replaced.extend((next != at).then_some((stub.hash, next)));
            if let Some(tombstone) = stub.tombstone.filter(|tombstone| is_missed(tombstone.xid)) {
                missed.insert(at, tombstone.successor.map(|_| stub.hash));
                // The tombstone of a deletion that has replaced no stub has the row's identity itself.
                replaced.extend((tombstone.successor.is_none() && stub.hash != 0).then_some((stub.hash, at)));
            }
        }
        let (mut changes, named) = (HashMap::new(), replaced.iter().map(|(_, next)| *next).collect::<HashSet<_>>());
        if missed.iter().any(|(at, after)| after.is_none() && !named.contains(at)) {
            changes.insert(UNKNOWN_IDENTITY, true);
        }
        for (before, next) in replaced {
            if let Some(after) = missed.get(&next) {
                *changes.entry(before).or_default() |= *after != Some(before);
            }
        }
        changes
    }

    /// Begins a scan of the stubs with a hash, or of all.
    fn scan<'s>(&'s self, key_hash: Option<i64>, snapshot: Snapshot<'s>) -> KeyScan<'s> {
        let key = key_hash.map(|hash| Key::bigint(attribute(KEY_HASH), hash));
        KeyScan::untracked(self.0, key.and_then(|_| index::valid(self.0, &[KEY_HASH])), snapshot, key.as_slice())
    }

    fn add_index_entries(&self, stored: Tuple<'_>) {
        match &self.1 {
            Some(open) => open.iter().for_each(|inserter| inserter.add(self.0, stored)),
            None => INDEXES.into_iter().for_each(|columns| index::insert(self.0, columns, stored)),
        }
    }
}

/// A stub's file and position.
pub struct Location {
    file: String,
    position: i64,
}

impl Location {
    pub fn new(file: &str, position: i64) -> Self {
        Self { file: file.to_owned(), position }
    }

    fn of(id: u64) -> Self {
        rowid::resolve(id, Self::new)
    }

    fn link(&self, successor: pg_sys::ItemPointerData) -> Link {
        (rowid::from_item_pointer(successor), rowid::of_file(&self.file, self.position).or_raise())
    }

    /// Returns the columns of a stub that only carries locks.
    fn stub(&self, key_hash: i64) -> [Field<'_>; COLUMNS] {
        [
            Field::number(0_i64),
            Field::Text(&self.file),
            Field::number(self.position),
            Field::number(key_hash),
            Field::Null,
        ]
    }

    fn tombstone(&self, number: i64, successor: Option<Successor>) -> [Field<'_>; COLUMNS] {
        let mut fields = self.stub(successor.map_or(0, |(_, hash)| hash));
        fields[NUMBER] = Field::number(number);
        fields[SUCCESSOR] = successor.map_or(Field::Null, |(at, _)| Field::number(rowid::from_item_pointer(at)));
        fields
    }
}
