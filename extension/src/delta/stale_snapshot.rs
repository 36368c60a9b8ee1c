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
    pg::{
        catalog,
        handles::{OpenRel, RegisteredSnapshot, Snapshot},
        interrupts,
        scans::HeapScan,
        xact,
    },
    txn::joint,
};

/// Fails with 40001 if the transaction's snapshot misses a change of a cold table. The caller has locked out writers.
pub fn refuse_stale_snapshot(foreign_table: pg_sys::Oid) -> Result<()> {
    refuse_stale_lake(foreign_table)?;
    let Some(delta) = lookup::of(foreign_table).filter(|_| xact::uses_transaction_snapshot()) else { return Ok(()) };
    xact::see_last_command();
    require(visible_rows(delta, RegisteredSnapshot::of_transaction) == visible_rows(delta, RegisteredSnapshot::latest))
}

/// Like [`refuse_stale_snapshot`], but ignores the delta.
pub fn refuse_stale_lake(foreign_table: pg_sys::Oid) -> Result<()> {
    if !xact::uses_transaction_snapshot() {
        return Ok(());
    }
    let table = catalog::cold_table(foreign_table).table;
    require(Snapshot::of_transaction(|snapshot| joint::version(&table, snapshot))? == Version::Head)
}

/// PostgreSQL validates a foreign key with a snapshot that is newer than the transaction's. Fails with 40001 if such a scan of
/// a real table would miss a change of its cold rows.
pub fn refuse_later_snapshot(foreign_table: pg_sys::Oid, snapshot: Snapshot<'_>) -> Result<()> {
    // Two MVCC snapshots differ in one of these fields once a transaction has ended.
    let running = |snapshot: Snapshot<'_>| snapshot.read(|fields| (fields.xmax, fields.xcnt));
    let is_later = xact::has_transaction_snapshot()
        && xact::can_use_engine()
        && Snapshot::of_transaction(running) != running(snapshot);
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
    OpenRel::open(relation, pg_sys::AccessShareLock).get().is_locked_exactly(pg_sys::AccessExclusiveLock)
}

/// The positions of the rows of a heap table that a snapshot sees.
fn visible_rows(table: pg_sys::Oid, take_snapshot: fn() -> RegisteredSnapshot) -> roaring::RoaringTreemap {
    let (table, snapshot) = (OpenRel::table(table, pg_sys::AccessShareLock), take_snapshot());
    let (mut scan, mut rows) = (HeapScan::begin(table.get(), snapshot.get()), roaring::RoaringTreemap::new());
    while let Some(row) = scan.next() {
        interrupts::serve();
        rows.insert(pgrx::itemptr::item_pointer_to_u64(row.tid()));
    }
    rows
}
