//! Reads and writes the tables that say which buckets of a rollup are stale. See `sql/schema/rollups.sql`.

use coldfront_core::{
    ranges::{Range, Ranges},
    rollup::Mark,
};
use pgrx::pg_sys::{self, Datum, Oid, Snapshot};
use serde::{Deserialize, Serialize};

use crate::pg::{
    catalog, io, own_relations,
    tuples::{self, Row},
    xact,
};

/// A row of `coldfront.rollup_change`.
pub struct Change {
    pub buckets: Range,
    pub logged_at: pg_sys::TimestampTz,
    tid: pg_sys::ItemPointerData,
}

/// What a refresh knew about a part. This is a stored format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub relation: u32,
    /// This is `None` if changes may have gone unnoticed.
    pub version: Option<u64>,
    /// The position in the chain of the rollup that reads the part.
    pub level: usize,
    /// The times that the part can hold.
    pub times: Range,
    pub mark: Option<Mark>,
}

fn oid(name: &'static str) -> Oid {
    own_relations::oid("coldfront", name).into()
}

/// Reads the rows of a rollup that the active snapshot sees.
pub fn rows<T>([table, index]: [&'static str; 2], view: Oid, read: impl FnMut(&Row) -> T) -> Vec<T> {
    let snapshot: Snapshot = xact::active_snapshot().expect("rollups are read in a statement");
    // SAFETY: each table and its index begin with the view, and the snapshot is active.
    unsafe { tuples::matching((oid(table), oid(index)), (1, view), snapshot, read) }
}

/// Runs `f` with an active snapshot that sees all committed rows and those of this transaction.
pub fn at_present<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: the snapshot is registered.
    xact::with_newest_snapshot(|snapshot| unsafe { xact::with_active(snapshot, f) })
}

pub fn changes(view: Oid) -> Vec<Change> {
    rows(["rollup_change", "rollup_change_rollup"], view, |row| {
        let [low, high, logged_at] = [2, 3, 4].map(|column| row.number(column).unwrap_or(0));
        Change { buckets: (low, high), logged_at, tid: row.tid() }
    })
}

pub fn buckets_of(changes: &[Change]) -> Ranges {
    changes.iter().map(|change| change.buckets).collect()
}

pub fn records(view: Oid) -> Vec<Record> {
    // SAFETY: the column has type text.
    let parse = |row: &Row| unsafe { io::with_text(row.get(2)?, |json| serde_json::from_str(json).ok()) };
    rows(["rollup_state", "rollup_state_pkey"], view, parse).pop().flatten().unwrap_or_default()
}

pub fn add(view: Oid, buckets: &Ranges, logged_at: pg_sys::TimestampTz) {
    for (low, high) in buckets.iter() {
        let mut values: [Datum; 4] = [view.into(), low.into(), high.into(), logged_at.into()];
        // SAFETY: the values match the table's columns, and its only index is on a plain column.
        catalog::with_relation(oid("rollup_change"), pg_sys::RowExclusiveLock, |table| unsafe {
            let row = pg_sys::heap_form_tuple((*table).rd_att, values.as_mut_ptr(), [false; 4].as_mut_ptr());
            pg_sys::CatalogTupleInsert(table, row);
        });
    }
}

/// Deletes changes, and makes all sessions forget them. The caller holds the lock of a refresh.
pub fn remove(changes: &[Change]) {
    // SAFETY: the table is open, and only the holder of that lock deletes these rows.
    catalog::with_relation(oid("rollup_change"), pg_sys::RowExclusiveLock, |table| unsafe {
        changes.iter().for_each(|change| pg_sys::CatalogTupleDelete(table, &mut { change.tid }));
        pg_sys::CacheInvalidateRelcache(table);
    });
}

/// Keeps VACUUM FULL from moving the changes that are about to be read.
pub fn lock() {
    crate::pg::locks::relation_to_read(oid("rollup_change"));
}
