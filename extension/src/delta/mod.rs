//! The recent changes of a real table, which PostgreSQL holds until a drain moves them to the lake.
//!
//! * **Layout.** A real table keeps its undrained rows in its own storage ([`heap_part`]). The delta of the foreign table
//!   `coldfront_cold.x` is `coldfront_delta.x`, which identifies the changed rows of data files by file and position
//!   ([`stubs`]).
//! * **Writes** touch only those two, so PostgreSQL provides transactions, savepoints and concurrency. Every row is
//!   converted to its Iceberg types when it is written, so that an invalid value cannot block a drain.
//! * **Large statements** write data files instead, which COMMIT adds to the table ([`bulk`]).
//! * **Reads** scan the data files that match their snapshot, skip the rows that the delta replaces, and add the
//!   delta's rows. These are returned last ([`read`]), or sent with the query if the engine aggregates ([`overlay`]). A
//!   scan for UPDATE or DELETE instead looks up each row that it finds in the delta ([`tombstones`]).
//! * **Positions** must remain valid while they are in use. A statement that changes or locks rows first takes a shared
//!   lock until the end of the transaction ([`crate::txn::lock_rows`]), which a drain takes exclusively. Other programs
//!   do not take that lock, so each read verifies that the positions are still valid ([`read_check`]).
//! * **A drain** ([`drain`]) deletes the delta's rows in one transaction and applies them in one Iceberg commit. It is an
//!   ordinary joint commit ([`crate::txn::commit`]).
//! * **In a mesh** ([`crate::mesh`]), each server has its own delta. Inserted rows are buffered as usual. A transaction
//!   that updates or deletes rows takes the mesh-wide write lock and drains at COMMIT, so that no delta refers to rows
//!   that another server could change.
//! * **Scheduling** depends on the age of the rows and on the state in [`shmem`]. A drain starts early if the delta is
//!   large or a COMMIT is waiting for it ([`commit_wait`]).

pub mod backlog;
pub mod base_snapshots;
pub mod bulk;
pub mod commit_wait;
mod completion;
mod conflicts;
pub mod dependencies;
pub mod drain;
mod drain_failures;
pub mod epochs;
mod file_lock;
pub mod heap_drain;
pub mod heap_part;
pub mod hot_rows;
pub mod layout;
mod lookup;
mod overlay;
mod positions;
pub mod read;
pub mod read_check;
mod report;
pub mod row_copies;
pub mod row_identity;
pub mod row_versions;
pub mod search;
pub mod shmem;
pub mod stale_snapshot;
pub mod stand_ins;
pub mod stubs;
pub mod successors;
pub mod tokens;
mod tombstones;
pub mod unverified;
pub mod written;

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::pg_sys;

use crate::{
    catalog::{row_cutoff::RowCutoff, table::Table},
    engine::{
        session,
        transaction::{Amount, Drain, Transaction},
    },
    error::{Error, OrRaise, Result},
    pg::{
        catalog,
        handles::{OpenRel, Slot, Snapshot},
    },
};
use lookup::SCHEMA;
use search::has_stored_rows;

pub use completion::drain_after_ddl;
pub use drain::drain_shared;
pub use layout::{first_row_number, is_after_failover};
pub use lookup::of;
pub use overlay::{Content, Overlay, Source};
pub use read::Rows;
pub use read_check::ReadCheck;
pub use report::{collect_metrics, send_metrics};
pub use tombstones::{Tombstones, tombstone_number};

/// Publishes the writes and drains of a committed transaction in shared memory. Cannot fail. `unpublished`
/// says why the catalog does not have the commit yet.
pub fn committed(transaction: &Transaction, unpublished: Option<&str>) {
    let mut ordinal = 0;
    if !transaction.delta_writes().is_empty() {
        ordinal = shmem::committed(transaction.delta_writes());
        commit_wait::committed(transaction.delta_writes().iter().map(|(delta, _)| *delta));
    }
    tokens::committed(transaction, ordinal, unpublished.is_some());
    match unpublished {
        None => transaction.drains().iter().for_each(shmem::end),
        Some(cause) => {
            for drain in transaction.drains() {
                // Sessions that wait for the lake must keep waiting.
                shmem::end(&Drain { wanted: 0, ..*drain });
                shmem::fail(drain, cause, true);
            }
        }
    }
    backlog::committed(transaction);
}

/// Clears the drain requests of deltas that are empty or have been dropped, which releases their waiters.
pub fn forget_empty() {
    for delta in shmem::urgent_here().into_iter().filter(|delta| written::try_to_lock(*delta)) {
        // Capture the pending requests before checking for rows.
        let begun = shmem::begin(delta);
        if catalog::relation_kind(delta) == 0 || !(shmem::owes_mark(delta) || search::awaits_drain(delta)) {
            match shmem::recovery_request().and(shmem::failing(delta)) {
                // The last drain has not been published yet.
                Some(failing) => drop(shmem::fail(&begun, &failing.cause(), true)),
                None => shmem::end(&begun),
            }
        }
    }
}

/// Rejects a statement that changes or locks rows through a foreign table, which would bypass the indexes and the delta of
/// its real table. A restore and the archiver bypass them on purpose, to write where no query reads.
pub fn refuse_direct_write(foreign_table: pg_sys::Oid, table: &TableRef, relation: &str) {
    if session::with(|s| s.txn.bypasses_delta(table)) {
        return;
    }
    Table::of(foreign_table).iter().for_each(|table| table.require_converted().or_raise());
    if of(foreign_table).is_some() {
        let message = format!("coldfront: cannot change or lock rows of {relation} through its foreign table");
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Use the table itself.").raise();
    }
}

/// Whether a scan has to skip a row of a heap part that its snapshot sees. It lets errors pass.
pub fn hides_row(row: Slot<'_>, snapshot: Snapshot<'_>) -> bool {
    stand_ins::hide(row, snapshot) || bulk::hides(row, snapshot)
}

/// Whether [`hides_row`] can be true for any row.
pub fn may_hide_rows() -> bool {
    stand_ins::exist() || bulk::has_any()
}

/// Whether a drain in this transaction would find anything.
pub fn has_rows(delta: pg_sys::Oid) -> bool {
    bulk::rows(delta) > 0 || has_stored_rows(delta)
}

/// Like [`has_rows`], without the stubs of rows that were only locked.
pub fn has_changes(delta: pg_sys::Oid) -> bool {
    let is_change = |row: Slot<'_>| layout::number(row) != 0;
    match heap_part::of_delta(delta) {
        Some(table) => bulk::rows(delta) > 0 || search::has(table, |_| true) || search::has(delta, is_change),
        None => has_rows(delta),
    }
}

/// Whether a real table has tombstones or pending bulk writes.
pub fn changes_cold_rows(delta: pg_sys::Oid) -> bool {
    bulk::rows(delta) > 0 || search::has(delta, layout::is_change)
}

/// Rejects dropping a delta that is not empty, because it holds the only copy of its rows.
pub fn refuse_drop(relation: pg_sys::Oid) {
    if catalog::relation_kind(relation) != b'r' {
        return;
    }
    let (schema, name) = catalog::schema_and_name(relation);
    if schema == SCHEMA && heap_part::of_delta(relation).is_some() {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot drop the delta of {name}"),
            "Drop the table first, with DROP TABLE or coldfront.drop_iceberg_table().",
        )
        .raise();
    }
    if schema == SCHEMA && has_rows(relation) {
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!("coldfront: {name} has rows in PostgreSQL that are not in the lake yet"),
            "Run SELECT coldfront.drain('…') first.",
        )
        .raise();
    }
}

/// Estimates the number of rows in a delta.
pub fn rows(delta: pg_sys::Oid) -> f64 {
    let relation = OpenRel::table(heap_part::undrained(delta).unwrap_or(delta), pg_sys::AccessShareLock);
    let (mut pages, mut rows, mut visible) = (0, 0.0, 0.0);
    // PostgreSQL assumes ten pages for a table that has never been vacuumed, but this one may well stay empty.
    if relation.get().blocks() > 0 {
        let (relation, no_widths) = (relation.get().as_ptr(), std::ptr::null_mut());
        // SAFETY: the relation is open, and the out-pointers are valid.
        unsafe { pg_sys::estimate_rel_size(relation, no_widths, &raw mut pages, &raw mut rows, &raw mut visible) };
    }
    rows + bulk::rows(delta) as f64
}

/// Like [`drain::run`], but first settles the transaction's bulk writes.
pub fn drain_with_bulk_writes(foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<u64> {
    Ok(bulk::before_drain(delta)? + drain::run(foreign_table, delta)?)
}

/// Like [`drain_with_bulk_writes`], and also moves all due rows of a table that is tiered by rows.
pub fn drain_hot_tier(table: pg_sys::Oid, foreign_table: pg_sys::Oid, cutoff: &RowCutoff) -> Result<u64> {
    let delta = of(foreign_table).expect("a real table has a delta");
    let (settled, mut rows, mut next) = (bulk::before_drain(delta)?, Vec::new(), Some(0));
    while let Some(first) = next {
        let (due, following) = hot_rows::find_due(table, cutoff, first, usize::MAX)?;
        rows.extend(due);
        next = following;
    }
    Ok(settled + drain::run_with_batch(foreign_table, delta, &mut rows.into_iter())?)
}

/// Schedules the drain of rows that were written while the table had no delta, or another one.
pub fn count_heap_part(table: pg_sys::Oid) -> Option<()> {
    let delta = of(Table::foreign_table_of(table)?).filter(|delta| has_rows(*delta) || search::awaits_drain(*delta))?;
    let rows = rows(delta).max(1.0) as u64;
    session::with(|s| s.txn.add_delta_write(delta, Amount { rows, bytes: 0 }));
    Some(())
}
