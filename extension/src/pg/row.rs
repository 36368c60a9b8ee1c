//! Looks up or replaces a row by key in one of the extension's tables, without SQL.
//!
//! Nearly every statement on a cold table does that several times, so the TID at which a row was last found is tried first.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use pgrx::pg_sys;

use super::{
    handles::{Field, OpenRel, RegisteredSnapshot, Rel, Snapshot, Tuple},
    inval, io, process,
    scans::{Key, KeyScan},
    xact,
};

thread_local! {
    /// By relation and by a hash of the key.
    static LAST_TIDS: RefCell<BTreeMap<(u32, u64), (pg_sys::ItemPointerData, pg_sys::Buffer)>> = const { RefCell::new(BTreeMap::new()) };
    static HAS_WRITTEN: Cell<bool> = const { Cell::new(false) };
}

/// The latest rows of the tables that hold the state of the lake stay the same for as long as this does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Moment {
    completions: u64,
    relation_changes: u64,
    /// Set once the transaction has written one of those tables. Most never do, and so need not read them for each statement.
    command: Option<u32>,
}

impl Moment {
    pub fn now() -> Self {
        // A subscription writes without an executor.
        let command = (HAS_WRITTEN.get() || xact::is_subscription_worker()).then(xact::current_command);
        Self { completions: xact::completions(), relation_changes: inval::changes(), command }
    }

    /// Records that the transaction writes one of those tables.
    pub fn note_write() {
        HAS_WRITTEN.set(true);
    }

    pub fn end_transaction() {
        HAS_WRITTEN.set(false);
    }
}

/// A value to look for.
pub struct Lookup<'a> {
    pub relation: pg_sys::Oid,
    /// A unique index of the relation on the columns of the keys.
    pub index: pg_sys::Oid,
    /// The attribute number and the value of each key column, which must have type text or varchar.
    pub keys: &'a [(i16, &'a str)],
    /// The attribute number of the text column to return.
    pub column: i16,
}

/// A row that was found.
pub struct Found {
    pub value: Option<String>,
}

impl Lookup<'_> {
    /// Returns the latest committed row, including this transaction's changes.
    pub fn newest(&self) -> Option<Found> {
        self.find(None, |row| Found { value: row.get(self.column) })
    }

    /// Returns the row that is visible to a snapshot.
    pub fn seen_by(&self, snapshot: Snapshot<'_>) -> Option<Found> {
        self.scan(snapshot, |row| Found { value: row.get(self.column) })
    }

    /// Reads the row that is visible to a snapshot, or the latest one.
    pub fn find<T>(&self, snapshot: Option<Snapshot<'_>>, read: impl FnOnce(Tuple<'_>) -> T) -> Option<T> {
        if let Some(snapshot) = snapshot {
            return self.scan(snapshot, read);
        }
        // In parallel mode, only a catalog snapshot can be taken. It is renewed for a relation without a system cache.
        let latest = match process::is_in_parallel_mode() {
            true => RegisteredSnapshot::for_catalog(self.relation),
            false => RegisteredSnapshot::latest(),
        };
        self.scan(latest.get(), read)
    }

    /// Inserts, updates or deletes the row. The caller has locked out other writers of it, and a snapshot is active.
    pub fn replace<const N: usize>(&self, fields: Option<[Field; N]>) {
        Moment::note_write();
        let table = OpenRel::table(self.relation, pg_sys::RowExclusiveLock);
        match (self.find(None, |row| row.tid()), &fields) {
            (Some(old), Some(new)) => table.get().update_row(old, new),
            (Some(old), None) => table.get().delete_row(old),
            (None, Some(new)) => table.get().insert_row(new),
            (None, None) => {}
        }
    }

    /// Returns the row at a TID with its pinned buffer, if the snapshot sees it and it has the key.
    fn fetch(
        &self,
        relation: Rel<'_>,
        (t_self, recent): (pg_sys::ItemPointerData, pg_sys::Buffer),
        snapshot: Snapshot<'_>,
    ) -> Option<(pg_sys::HeapTupleData, pg_sys::Buffer)> {
        let (mut tuple, mut buffer) = (pg_sys::HeapTupleData { t_self, ..Default::default() }, 0);
        // SAFETY: a block that is still in its buffer exists, and the relation's lock prevents a truncation.
        unsafe {
            let (block, fork) = (pgrx::itemptr::item_pointer_get_both(t_self).0, pg_sys::ForkNumber::MAIN_FORKNUM);
            pg_sys::ReadRecentBuffer(relation.read(|entry| entry.rd_locator), fork, block, recent).then_some(())?;
            let is_visible =
                pg_sys::heap_fetch(relation.as_ptr(), snapshot.as_ptr(), &raw mut tuple, &raw mut buffer, false);
            pg_sys::ReleaseBuffer(recent);
            let row = is_visible.then(|| Tuple::new(&raw mut tuple, relation.descriptor()))?;
            if self.keys.iter().all(|(column, value)| row.bytes(*column) == Some(value.as_bytes())) {
                return Some((tuple, buffer));
            }
            pg_sys::ReleaseBuffer(buffer);
            None
        }
    }

    fn scan<T>(&self, snapshot: Snapshot<'_>, read: impl FnOnce(Tuple<'_>) -> T) -> Option<T> {
        let table = OpenRel::briefly(self.relation, pg_sys::AccessShareLock);
        let hash = self.keys.iter().fold(0, |seed: u64, (_, value)| seed.rotate_left(1) ^ io::hash(value.as_bytes()));
        let known = LAST_TIDS.with_borrow(|all| all.get(&(self.relation.to_u32(), hash)).copied());
        if let Some((mut tuple, buffer)) = known.and_then(|location| self.fetch(table.get(), location, snapshot)) {
            // SAFETY: the tuple belongs to the table, and its buffer is pinned until it has been read.
            unsafe {
                let found = read(Tuple::new(&raw mut tuple, table.get().descriptor()));
                pg_sys::ReleaseBuffer(buffer);
                return Some(found);
            }
        }
        let keys: Vec<_> = self.keys.iter().map(|(column, value)| Key::text(*column, value)).collect();
        let mut scan = KeyScan::begin(table.get(), Some(self.index), Some(snapshot), &keys);
        // SAFETY: the slot is only read.
        let (tuple, slot) = unsafe { scan.next_with_slot() }?;
        if let Some((_, buffer)) = slot.in_buffer() {
            LAST_TIDS.with_borrow_mut(|all| all.insert((self.relation.to_u32(), hash), (tuple.tid(), buffer)));
        }
        Some(read(tuple))
    }
}
