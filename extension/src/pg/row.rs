//! Reads a value of the extension's own tables by its key, without SQL.

use pgrx::{FromDatum, IntoDatum, pg_sys};

use super::compat;

/// A value to look for.
pub struct Lookup<'a> {
    pub relation: pg_sys::Oid,
    /// An index of the relation on the columns of the keys.
    pub index: pg_sys::Oid,
    /// Numbers of text columns, and what stands there.
    pub keys: &'a [(i16, &'a str)],
    /// Number of the text column that is wanted.
    pub column: i16,
}

/// A row that was found.
pub struct Found {
    pub value: Option<String>,
}

impl Lookup<'_> {
    /// The row as committed now, with what this transaction has changed.
    pub fn newest(&self) -> Option<Found> {
        // SAFETY: the snapshot is registered while it is used. In parallel mode none can be taken, and nothing is written.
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

    /// The row as a snapshot sees it.
    ///
    /// # Safety
    /// `snapshot` is a valid snapshot that stays registered or active.
    pub unsafe fn seen_by(&self, snapshot: pg_sys::Snapshot) -> Option<Found> {
        // SAFETY: the caller's promise; the relation stays open while it is read; there is a scan key for each column.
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
                // That of the index, which is in its order.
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
