//! Keeps DDL at REPEATABLE READ and SERIALIZABLE from missing cold rows.
//!
//! On a heap, DDL checks or rewrites all committed rows, whatever its transaction's snapshot sees. Cold rows can be
//! read only with that snapshot. If another transaction has added a cold row since, a new constraint would be accepted
//! without a check of that row. The statement therefore fails with 40001 if the table has changed since the snapshot
//! was taken.

use pgrx::pg_sys;

use super::lookup;
use crate::{
    catalog::table::Table,
    engine::version::Version,
    error::Result,
    pg::{catalog, interrupts, xact},
    txn::joint,
};

/// Fails with 40001 if the transaction's snapshot misses a change of a cold table. The caller has locked out writers.
pub fn refuse_stale_snapshot(foreign_table: pg_sys::Oid) -> Result<()> {
    refuse_stale_lake(foreign_table)?;
    let Some(delta) = lookup::of(foreign_table).filter(|_| xact::uses_transaction_snapshot()) else { return Ok(()) };
    xact::see_last_command();
    // SAFETY: both functions return an MVCC snapshot, which is registered before another one is taken.
    require(unsafe {
        visible_rows(delta, || pg_sys::GetTransactionSnapshot()) == visible_rows(delta, || pg_sys::GetLatestSnapshot())
    })
}

/// Like [`refuse_stale_snapshot`], but ignores the delta.
pub fn refuse_stale_lake(foreign_table: pg_sys::Oid) -> Result<()> {
    if !xact::uses_transaction_snapshot() {
        return Ok(());
    }
    let table = catalog::cold_table(foreign_table).table;
    // SAFETY: at these isolation levels the transaction's snapshot stays valid until the transaction ends.
    require(unsafe { joint::version(&table, pg_sys::GetTransactionSnapshot()) }? == Version::Head)
}

/// PostgreSQL validates a foreign key with a snapshot that is newer than the transaction's. Fails with 40001 if such a scan of
/// a real table would miss a change of its cold rows.
///
/// # Safety
/// `snapshot` is a valid MVCC snapshot.
pub unsafe fn refuse_later_snapshot(foreign_table: pg_sys::Oid, snapshot: pg_sys::Snapshot) -> Result<()> {
    // SAFETY: the transaction's snapshot is valid. Two snapshots differ in one of these fields once a transaction has ended.
    let is_later = xact::has_transaction_snapshot()
        && xact::can_use_engine()
        && unsafe {
            let first = &*pg_sys::GetTransactionSnapshot();
            (first.xmax, first.xcnt) != ((*snapshot).xmax, (*snapshot).xcnt)
        };
    match is_later && Table::real_table_of(foreign_table).is_some() {
        true => refuse_stale_lake(foreign_table),
        false => Ok(()),
    }
}

fn require(is_current: bool) -> Result<()> {
    if is_current { Ok(()) } else { Err(joint::serialization_failure("This statement needs all rows of the table.")) }
}

/// Whether this transaction holds an ACCESS EXCLUSIVE lock on a relation.
pub fn is_locked_exclusively(relation: pg_sys::Oid) -> bool {
    // SAFETY: the relation is open while the local lock table is searched.
    unsafe {
        let relation = pg_sys::relation_open(relation, pg_sys::AccessShareLock as i32);
        let is_locked = pg_sys::CheckRelationLockedByMe(relation, pg_sys::AccessExclusiveLock as i32, false);
        pg_sys::relation_close(relation, pg_sys::NoLock as i32);
        is_locked
    }
}

/// The positions of the rows of a heap table that a snapshot sees.
unsafe fn visible_rows(table: pg_sys::Oid, snapshot: impl FnOnce() -> pg_sys::Snapshot) -> roaring::RoaringTreemap {
    // SAFETY: the table is open and the snapshot registered for as long as the scan lasts.
    unsafe {
        let relation = pg_sys::table_open(table, pg_sys::AccessShareLock as i32);
        let snapshot = pg_sys::RegisterSnapshot(snapshot());
        let scan = pg_sys::table_beginscan(relation, snapshot, 0, std::ptr::null_mut());
        let mut rows = roaring::RoaringTreemap::new();
        while let Some(row) = pg_sys::heap_getnext(scan, pg_sys::ScanDirection::ForwardScanDirection).as_ref() {
            interrupts::serve();
            rows.insert(pgrx::itemptr::item_pointer_to_u64(row.t_self));
        }
        pg_sys::table_endscan(scan);
        pg_sys::UnregisterSnapshot(snapshot);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        rows
    }
}
