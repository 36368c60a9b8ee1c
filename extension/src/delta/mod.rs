//! The write path `wal`: a cold relation is its Iceberg files and a delta, a small heap table with the rows that were
//! written lately.
//!
//! * **Where.** The delta of the foreign table `coldfront_cold.x` is `coldfront_delta.x`; a relation is on this path as long
//!   as it has one. It has three columns of its own in front (`rowid`, `filename`, `file_row_number`, names that no cold
//!   relation may use), then those of the foreign table, found by name.
//! * **Writes** are rows of the delta and nothing else ([`writer`]): PostgreSQL's own transaction, with savepoints and many
//!   writers at once. A row of the files is changed or deleted by a row of the delta that names it by file and position. Each
//!   row is converted as if it went to the lake, so that none can block a drain.
//! * **Reads** take the files in the state that belongs to their snapshot, without the rows that the delta names, and the rows
//!   of the delta: behind those of the files ([`read`]), or with the query where the engine aggregates ([`overlay`]). Who looks
//!   for rows to change them asks about each one that the files have ([`tombstones`]).
//! * **Positions** have to stay as long as somebody may use them. Who changes or locks rows shares a lock from the beginning
//!   of the statement to the end of the transaction ([`crate::txn::lock_rows`]); a drain has it to itself.
//!   Other programs do not take that lock, so each read verifies that the positions are still valid ([`read_check`]).
//! * **A drain** ([`drain`]) moves what has gathered, in one transaction: the rows leave the delta, and one Iceberg commit
//!   brings them to the files, with their numbers in a property of the table. If PostgreSQL fails after the lake has
//!   committed, a row of `coldfront.joint_commit` stands that says so ([`crate::txn::joint`]): readers stay with the state
//!   before, and the next drain takes out of the delta what the lake says it has.
//! * **Copies** of the database, and servers that were restored to an older state, have rows that the original has drained
//!   since, and are refused the relation until somebody decides ([`divergence`]).
//! * **Several servers** ([`crate::mesh`]) have a delta each. Added rows wait in it as ever; who changes rows has its turn among
//!   the writers of all servers, and drains with its COMMIT, so that no delta names rows that another server may change.
//! * **When** to drain follows from the age of the rows, and from what has [`shmem`]: many rows, or somebody who waits for
//!   the lake in COMMIT ([`commit_wait`]).

pub mod base_snapshots;
pub mod commit_wait;
mod conflicts;
mod divergence;
pub mod drain;
mod drain_failures;
mod file_lock;
mod lock;
mod overlay;
pub mod read;
mod read_check;
mod report;
pub mod shmem;
pub mod stale_snapshot;
mod tombstones;
mod writer;

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::pg_sys;

use crate::{
    engine::{session, transaction::Transaction},
    error::Error,
    pg::catalog,
    watermark,
};

pub use drain::drain_shared;
pub use lock::Locker;
pub use overlay::{Overlay, Source};
pub use read::Rows;
pub use read_check::ReadCheck;
pub use report::{state, tell};
pub use tombstones::Tombstones;
pub use writer::{Found, Writer};

const SCHEMA: &str = "coldfront_delta";
/// Columns of a delta that are not the relation's: the row's number, and the row of the files that it stands for, if any.
const OWN_COLUMNS: usize = 3;
const FILE: usize = 1;
const POSITION: usize = 2;
/// Columns of a delta's unique index.
const INDEX_COLUMNS: [usize; 2] = [POSITION, FILE];

/// A transaction has committed what it wrote and drained. Cannot fail.
pub fn committed(transaction: &Transaction) {
    if !transaction.delta_writes().is_empty() {
        shmem::committed(transaction.delta_writes());
        watermark::left_lake_behind();
        commit_wait::committed(transaction.delta_writes().iter().map(|(delta, _)| *delta));
    }
    transaction.drains().iter().for_each(shmem::end);
}

/// Nothing is urgent about deltas that have no rows, or are gone, and nobody waits for them any more.
pub fn forget_empty() {
    for delta in shmem::urgent_here() {
        // Before the rows are looked at.
        let begun = shmem::begin(delta);
        if catalog::relation_kind(delta) == 0 || !read::has(delta, |_| true) {
            shmem::end(&begun);
        }
    }
}

/// The delta of a cold foreign table; none if its rows are written to the lake at once.
pub fn of(foreign_table: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let (_, name) = catalog::schema_and_name(foreign_table);
    match catalog::relation_oid(SCHEMA, &name) {
        0 => None,
        delta => Some(delta.into()),
    }
}

/// The same for a statement that changes or locks rows. None where the transaction writes to the lake itself: beyond the cutoff,
/// where nobody reads, and what is new in all rows of a relation that it has to itself.
pub fn to_change(foreign_table: pg_sys::Oid, table: &TableRef) -> Option<pg_sys::Oid> {
    match session::with(|s| s.txn.bypasses_delta(table)) {
        true => None,
        false => of(foreign_table),
    }
}

/// Keeps a delta that has rows: nobody else has them.
pub fn refuse_drop(relation: pg_sys::Oid) {
    if catalog::relation_kind(relation) != b'r' {
        return;
    }
    let (schema, name) = catalog::schema_and_name(relation);
    if schema == SCHEMA && read::has(relation, |_| true) {
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!("coldfront: {name} has rows in PostgreSQL that are not in the lake yet"),
            "SELECT coldfront.drain('…') brings them there.",
        )
        .raise();
    }
}

/// About how many rows a delta has.
pub fn rows(delta: pg_sys::Oid) -> f64 {
    // SAFETY: the relation is open while it is measured; the pointers are valid.
    unsafe {
        let relation = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
        let (mut pages, mut rows, mut visible) = (0, 0.0, 0.0);
        pg_sys::estimate_rel_size(relation, std::ptr::null_mut(), &raw mut pages, &raw mut rows, &raw mut visible);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        rows
    }
}

/// For each column of the relation its place among the foreign table's attributes and among the delta's, from zero.
///
/// # Safety
/// Descriptors of a foreign table and its delta.
unsafe fn places(foreign_table: pg_sys::TupleDesc, delta: pg_sys::TupleDesc) -> Vec<(usize, usize)> {
    // SAFETY: the caller's promise.
    unsafe {
        let columns = |descriptor: pg_sys::TupleDesc| {
            (0..(*descriptor).natts)
                .map(|at| (at as usize, crate::pg::compat::attribute(descriptor, at)))
                .filter(|(_, attribute)| !(**attribute).attisdropped)
                .map(|(at, attribute)| (at, (*attribute).attname.data))
                .collect::<Vec<_>>()
        };
        let stored = columns(delta);
        let place = |name| stored[OWN_COLUMNS..].iter().find(|(_, other)| *other == name).map(|(at, _)| *at);
        columns(foreign_table).into_iter().filter_map(|(at, name)| Some((at, place(name)?))).collect()
    }
}
