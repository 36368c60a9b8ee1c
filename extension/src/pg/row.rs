//! Looks up or replaces a row by key in one of the extension's tables, without SQL.
//!
//! Nearly every statement on a cold table does that several times, so the TID at which a row was last found is tried first.

use std::{cell::RefCell, collections::BTreeMap};

use pgrx::{FromDatum, IntoDatum, pg_sys};

use super::{compat, io};

thread_local! {
    /// By relation and by a hash of the key.
    static LAST_TIDS: RefCell<BTreeMap<(u32, u64), (pg_sys::ItemPointerData, pg_sys::Buffer)>> = const { RefCell::new(BTreeMap::new()) };
}

/// A value to look for.
pub struct Lookup<'a> {
    pub relation: pg_sys::Oid,
    /// A unique index of the relation on the columns of the keys.
    pub index: pg_sys::Oid,
    /// The attribute number and the value of each key column, which must have type text.
    pub keys: &'a [(i16, &'a str)],
    /// The attribute number of the text column to return.
    pub column: i16,
}

/// A row that was found.
pub struct Found {
    pub value: Option<String>,
}

/// A row during its lookup.
pub struct Tuple(pg_sys::HeapTuple, pg_sys::TupleDesc);

impl Tuple {
    /// Whether no transaction has begun to replace or delete this version of the row.
    pub fn is_latest(&self) -> bool {
        // SAFETY: the tuple's buffer is pinned. A writer clears the bit before it commits.
        u32::from(unsafe { (*(*self.0).t_data).t_infomask }) & pg_sys::HEAP_XMAX_INVALID != 0
    }

    /// # Safety
    /// The column exists, and its datums have the representation of `T`.
    pub unsafe fn get<T: FromDatum>(&self, column: i16) -> Option<T> {
        let mut is_null = false;
        // SAFETY: the scan that returned the tuple is still open.
        unsafe { T::from_datum(pg_sys::heap_getattr(self.0, i32::from(column), self.1, &mut is_null), is_null) }
    }
}

impl Lookup<'_> {
    /// Returns the latest committed row, including this transaction's changes.
    pub fn newest(&self) -> Option<Found> {
        // SAFETY: no snapshot is passed, and the column has type text.
        unsafe { self.find(None, |row| Found { value: row.get(self.column) }) }
    }

    /// Returns the row that is visible to a snapshot.
    ///
    /// # Safety
    /// `snapshot` is a valid snapshot that stays registered or active.
    pub unsafe fn seen_by(&self, snapshot: pg_sys::Snapshot) -> Option<Found> {
        // SAFETY: the snapshot stays valid, and the column has type text.
        unsafe { self.scan(snapshot, |row| Found { value: row.get(self.column) }) }
    }

    /// Reads the row that is visible to a snapshot, or the latest one.
    ///
    /// # Safety
    /// As for [`Self::seen_by`].
    pub unsafe fn find<T>(&self, snapshot: Option<pg_sys::Snapshot>, read: impl FnOnce(&Tuple) -> T) -> Option<T> {
        // SAFETY: the latest snapshot is registered while it is used.
        unsafe {
            if let Some(snapshot) = snapshot {
                return self.scan(snapshot, read);
            }
            // In parallel mode, only a catalog snapshot can be taken. It is renewed for a relation without a system cache.
            let latest = match pg_sys::IsInParallelMode() {
                true => pg_sys::GetNonHistoricCatalogSnapshot(self.relation),
                false => pg_sys::GetLatestSnapshot(),
            };
            let snapshot = pg_sys::RegisterSnapshot(latest);
            let found = self.scan(snapshot, read);
            pg_sys::UnregisterSnapshot(snapshot);
            found
        }
    }

    /// Inserts, updates or deletes the row. The caller has locked out other writers of it.
    ///
    /// # Safety
    /// The values match the relation's columns, it has no expression index, and a snapshot is active.
    pub unsafe fn replace<const N: usize>(&self, values: Option<[Option<pg_sys::Datum>; N]>) {
        // SAFETY: the relation stays open while it is used, and the arrays have an entry for each column.
        unsafe {
            let relation = pg_sys::table_open(self.relation, pg_sys::RowExclusiveLock as i32);
            let new = values.map(|values| {
                let mut nulls = values.map(|value| value.is_none());
                let mut values = values.map(|value| value.unwrap_or(pg_sys::Datum::null()));
                pg_sys::heap_form_tuple((*relation).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr())
            });
            match (self.find(None, |row| (*row.0).t_self), new) {
                (Some(mut old), Some(new)) => pg_sys::CatalogTupleUpdate(relation, &raw mut old, new),
                (Some(mut old), None) => pg_sys::CatalogTupleDelete(relation, &raw mut old),
                (None, Some(new)) => pg_sys::CatalogTupleInsert(relation, new),
                (None, None) => {}
            }
            pg_sys::table_close(relation, pg_sys::NoLock as i32);
        }
    }

    /// Returns the row at a TID with its pinned buffer, if the snapshot sees it and it has the key.
    unsafe fn fetch(
        &self,
        relation: pg_sys::Relation,
        (t_self, recent): (pg_sys::ItemPointerData, pg_sys::Buffer),
        snapshot: pg_sys::Snapshot,
    ) -> Option<(pg_sys::HeapTupleData, pg_sys::Buffer)> {
        let (mut tuple, mut buffer) = (pg_sys::HeapTupleData { t_self, ..Default::default() }, 0);
        // SAFETY: a block that is still in its buffer exists, and the relation's lock prevents a truncation.
        unsafe {
            let (block, fork) = (pgrx::itemptr::item_pointer_get_both(t_self).0, pg_sys::ForkNumber::MAIN_FORKNUM);
            pg_sys::ReadRecentBuffer((*relation).rd_locator, fork, block, recent).then_some(())?;
            let is_visible = pg_sys::heap_fetch(relation, snapshot, &raw mut tuple, &raw mut buffer, false);
            pg_sys::ReleaseBuffer(recent);
            let row = is_visible.then_some(Tuple(&raw mut tuple, (*relation).rd_att))?;
            if self.keys.iter().all(|(column, value)| row.get::<&[u8]>(*column) == Some(value.as_bytes())) {
                return Some((tuple, buffer));
            }
            pg_sys::ReleaseBuffer(buffer);
            None
        }
    }

    unsafe fn scan<T>(&self, snapshot: pg_sys::Snapshot, read: impl FnOnce(&Tuple) -> T) -> Option<T> {
        // SAFETY: the snapshot is registered or active, the relation is open during the scan, and all scan keys are
        // initialized.
        unsafe {
            let relation = pg_sys::table_open(self.relation, pg_sys::AccessShareLock as i32);
            let descriptor = (*relation).rd_att;
            let hash =
                self.keys.iter().fold(0, |seed: u64, (_, value)| seed.rotate_left(1) ^ io::hash(value.as_bytes()));
            let known = LAST_TIDS.with_borrow(|all| all.get(&(self.relation.to_u32(), hash)).copied());
            if let Some((mut tuple, buffer)) = known.and_then(|location| self.fetch(relation, location, snapshot)) {
                let found = read(&Tuple(&raw mut tuple, descriptor));
                pg_sys::ReleaseBuffer(buffer);
                pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
                return Some(found);
            }
            let mut keys = vec![pg_sys::ScanKeyData::default(); self.keys.len()];
            for (key, (column, value)) in keys.iter_mut().zip(self.keys) {
                pg_sys::ScanKeyInit(
                    key,
                    *column,
                    pg_sys::BTEqualStrategyNumber as u16,
                    pg_sys::Oid::from(pg_sys::F_TEXTEQ),
                    value.into_datum().unwrap_or(pg_sys::Datum::null()),
                );
                // The key must use the collation by which the index is ordered.
                key.sk_collation = (*compat::attribute(descriptor, i32::from(*column) - 1)).attcollation;
            }
            let count = i32::try_from(keys.len()).unwrap_or(0);
            let scan = pg_sys::systable_beginscan(relation, self.index, true, snapshot, count, keys.as_mut_ptr());
            let tuple = pg_sys::systable_getnext(scan);
            if !tuple.is_null() && (*(*scan).slot).tts_ops == &raw const pg_sys::TTSOpsBufferHeapTuple {
                let location = ((*tuple).t_self, (*(*scan).slot.cast::<pg_sys::BufferHeapTupleTableSlot>()).buffer);
                LAST_TIDS.with_borrow_mut(|all| all.insert((self.relation.to_u32(), hash), location));
            }
            let found = (!tuple.is_null()).then(|| read(&Tuple(tuple, descriptor)));
            pg_sys::systable_endscan(scan);
            pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
            found
        }
    }
}
