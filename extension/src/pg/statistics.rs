//! Makes the cumulative statistics of a real table count what statements did, wherever the rows are stored.
//!
//! The numbers of live, dead and modified rows keep describing the heap part, because autovacuum depends on them.
//! PostgreSQL derives those from the transaction's counters, so these functions change only the process's totals.

use pgrx::pg_sys::{self, PgStat_TableCounts, PgStat_TableStatus, Relation};

use super::locks;

#[derive(Clone, Copy)]
pub enum Counter {
    Inserted,
    Updated,
    Deleted,
    Scans,
    RowsScanned,
    RowsFetched,
}

/// Returns `None` if `track_counts` is off.
unsafe fn pending<'a>(table: Relation) -> Option<&'a mut PgStat_TableStatus> {
    // SAFETY: the table is open, and its entry is not flushed before the transaction has ended.
    unsafe {
        if (*table).pgstat_info.is_null() && (*table).pgstat_enabled {
            pg_sys::pgstat_assoc_relation(table);
        }
        (*table).pgstat_info.as_mut()
    }
}

fn total(counts: &mut PgStat_TableCounts, counter: Counter) -> &mut i64 {
    match counter {
        Counter::Inserted => &mut counts.tuples_inserted,
        Counter::Updated => &mut counts.tuples_updated,
        Counter::Deleted => &mut counts.tuples_deleted,
        Counter::Scans => &mut counts.numscans,
        Counter::RowsScanned => &mut counts.tuples_returned,
        Counter::RowsFetched => &mut counts.tuples_fetched,
    }
}

/// Counts work that heap has not counted. A negative amount takes back what heap has counted in this transaction.
///
/// # Safety
/// The table is open.
pub unsafe fn count(table: Relation, counter: Counter, amount: i64) {
    // SAFETY: the table is open.
    if let Some(pending) = unsafe { pending(table) } {
        *total(&mut pending.counts, counter) += amount;
    }
}

/// Like [`count`], for a table that need not be open. It counts nothing if it would have to wait for a lock.
pub fn count_for(table: pg_sys::Oid, counter: Counter, amount: i64) {
    if !locks::try_relation_to_read(table) {
        return;
    }
    // SAFETY: the table is locked while it is open.
    unsafe {
        if let Some(opened) = pg_sys::try_relation_open(table, pg_sys::NoLock as i32).as_mut() {
            count(opened, counter, amount);
            pg_sys::relation_close(opened, pg_sys::NoLock as i32);
        }
        pg_sys::UnlockRelationOid(table, pg_sys::AccessShareLock as i32);
    }
}

/// TRUNCATE discards the transaction's counters, so what [`count`] has taken back would leave a negative total.
///
/// # Safety
/// The table is open.
pub unsafe fn before_truncation(table: Relation) {
    // SAFETY: each entry of the list belongs to a subtransaction that is in progress.
    unsafe {
        let Some(pending) = pending(table) else { return };
        let mut level = pending.trans;
        while let Some(own) = level.as_mut() {
            pending.counts.tuples_inserted += std::mem::take(&mut own.tuples_inserted);
            pending.counts.tuples_updated += std::mem::take(&mut own.tuples_updated);
            pending.counts.tuples_deleted += std::mem::take(&mut own.tuples_deleted);
            level = own.upper;
        }
    }
}
