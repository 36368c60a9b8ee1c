//! Looks up a value by key in one of the extension's tables, without SQL.

use pgrx::{FromDatum, IntoDatum, pg_sys};

use super::compat;

/// A value to look for.
pub struct Lookup<'a> {
    pub relation: pg_sys::Oid,
    /// An index of the relation on the columns of the keys.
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

impl Lookup<'_> {
    /// Returns the latest committed row, including this transaction's changes.
    pub fn newest(&self) -> Option<Found> {
        // SAFETY: the snapshot is registered while it is used. In parallel mode none can be taken, and nothing is
        // written.
        unsafe {
            if pg_sys::IsInParallelMode() && pg_sys::ActiveSnapshotSet() {
                return self.seen_by(pg_sys::GetActiveSnapshot());
            }
            let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
            let found = self.seen_by(snapshot);
            pg_sys::UnregisterSnapshot(snapshot);
            found
        }
    }

    /// Returns the row that is visible to a snapshot.
    ///
    /// # Safety
    /// `snapshot` is a valid snapshot that stays registered or active.
    pub unsafe fn seen_by(&self, snapshot: pg_sys::Snapshot) -> Option<Found> {
        // SAFETY: the snapshot is registered or active, the relation is open during the scan, and all scan keys are
        // initialized.
        unsafe {
            let relation = pg_sys::table_open(self.relation, pg_sys::AccessShareLock as i32);
            let descriptor = (*relation).rd_att;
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
            let found = (!tuple.is_null()).then(|| {
                let mut is_null = false;
                let value = pg_sys::heap_getattr(tuple, i32::from(self.column), descriptor, &mut is_null);
                Found { value: String::from_datum(value, is_null) }
            });
            pg_sys::systable_endscan(scan);
            pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
            found
        }
    }
}
