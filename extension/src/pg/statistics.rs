//! Makes the cumulative statistics of a real table count what statements did, wherever the rows are stored.
//!
//! The numbers of live, dead and modified rows keep describing the heap part, because autovacuum depends on them.
//! PostgreSQL derives those from the transaction's counters, so these functions change only the process's totals.

use pgrx::pg_sys::{self, PgStat_TableCounts, PgStat_TableStatus};

use super::{
    compat,
    handles::{OpenRel, Rel},
    locks,
};

#[derive(Clone, Copy)]
pub enum Counter {
    Inserted,
    Updated,
    Deleted,
    Scans,
    RowsScanned,
    RowsFetched,
}

/// Changes the counters that this process has not reported yet. There are none if `track_counts` is off.
fn with_pending(table: Rel<'_>, change: impl FnOnce(&mut PgStat_TableStatus)) {
    // SAFETY: the table is open, and its entry is not flushed before the transaction has ended.
    unsafe {
        if table.read(|entry| entry.pgstat_info.is_null() && entry.pgstat_enabled) {
            pg_sys::pgstat_assoc_relation(table.as_ptr());
        }
        if let Some(pending) = table.read(|entry| entry.pgstat_info).as_mut() {
            change(pending);
        }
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
pub fn count(table: Rel<'_>, counter: Counter, amount: i64) {
    with_pending(table, |pending| *total(&mut pending.counts, counter) += amount);
}

/// Like [`count`], for a table that need not be open. It counts nothing if it would have to wait for a lock.
pub fn count_for(table: pg_sys::Oid, counter: Counter, amount: i64) {
    if locks::try_relation_to_read(table) {
        if let Some(opened) = OpenRel::try_open(table, pg_sys::NoLock) {
            count(opened.get(), counter, amount);
        }
        locks::release_relation(table, pg_sys::AccessShareLock);
    }
}

/// Whether a scan of a relation has been reported since a time, or this process has yet to report one.
pub fn was_scanned_since(relation: pg_sys::Oid, time: pg_sys::TimestampTz) -> bool {
    // SAFETY: both functions accept any OID, and return null or an entry that is valid in the current memory context.
    unsafe {
        pg_sys::find_tabstat_entry(relation).as_ref().is_some_and(|pending| pending.counts.numscans > 0)
            || pg_sys::pgstat_fetch_stat_tabentry(relation).as_ref().is_some_and(|it| it.lastscan >= time)
    }
}

/// Returns a time since which an index has existed and its scans have been counted. Otherwise it notes the current time for
/// later calls. The caller keeps the index from being dropped.
///
/// PostgreSQL records neither fact. The time is kept with the index's own statistics, as that of its last VACUUM, which
/// PostgreSQL neither sets nor shows for an index. Whatever loses the scans, such as a crash, a failover or a reset, loses it too.
pub fn watch_index(index: pg_sys::Oid) -> Option<pg_sys::TimestampTz> {
    // SAFETY: the function accepts any OID, and returns null or an entry that is valid in the current memory context.
    let entry = unsafe { pg_sys::pgstat_fetch_stat_tabentry(index).as_ref() };
    let since = entry.map(|it| it.last_vacuum_time).filter(|time| *time != 0);
    if since.is_none() {
        compat::report_vacuum(index);
    }
    since
}

/// TRUNCATE discards the transaction's counters, so what [`count`] has taken back would leave a negative total.
pub fn before_truncation(table: Rel<'_>) {
    with_pending(table, |pending| {
        let mut level = pending.trans;
        // SAFETY: each entry of the list belongs to a subtransaction that is in progress.
        while let Some(own) = unsafe { level.as_mut() } {
            pending.counts.tuples_inserted += std::mem::take(&mut own.tuples_inserted);
            pending.counts.tuples_updated += std::mem::take(&mut own.tuples_updated);
            pending.counts.tuples_deleted += std::mem::take(&mut own.tuples_deleted);
            level = own.upper;
        }
    });
}
