//! Real tables: the table access method `iceberg`. `docs/internals/real-tables.md` describes the mechanisms.
//!
//! A real table keeps rows in two places. Its own storage, the *heap part*, has the undrained rows and any hot rows,
//! with ordinary indexes. The *cold rows* are in data files, which never change. The table's *delta* has a *stub* for
//! each cold row that was locked or changed since the last drain ([`crate::delta`]), and its *foreign table* returns
//! all rows.
//!
//! The access method is heap's with some callbacks replaced ([`access::method`]). They answer for a cold row when the
//! executor locks, changes or looks for it. Constraints, triggers and row security are therefore PostgreSQL's own.
//!
//! # Invariants
//!
//! * **No plan reads only the heap part.** PostgreSQL's indexes lack the cold rows, so `DELETE … WHERE id = 7` with an
//!   index scan would do nothing once that row had been drained. A table that is only read usually becomes a subquery
//!   on its foreign table, to which pushdown applies ([`plan::reads`]). For any other, a custom scan of both parts
//!   replaces every path ([`plan::paths`], [`scan::custom_scan`]).
//! * **Code that bypasses the planner is slow but correct**, because the sequential scan of the access method returns
//!   both parts too ([`access::sequential`]). Index builds, VACUUM, CLUSTER and ANALYZE work on stored tuples, and see
//!   only the heap part. So does everything in the few cases that [`lake::Lake::of`] lists, such as a dump of the
//!   parts.
//! * **A TID tells which part has the row**, because the callbacks receive nothing else. That of a cold row has the top
//!   bit of its block number set, and is never stored ([`tid`]).
//! * **A cold row is locked before it is changed.** Its stub is the tuple header that a Parquet row lacks, so heap
//!   provides the lock modes and wait policies. A change turns the stub into a *tombstone*, which hides the row and
//!   leads a waiting writer to the new version. Two concurrent updates would otherwise leave the row twice
//!   ([`access::writes`]). A [bulk write](crate::delta::bulk) locks with bitmaps instead.
//! * **Rows do not move under a writer.** A stub names its row by file and position, so a statement that changes or
//!   locks rows first [excludes drains and compaction](crate::txn::lock_rows) for the rest of its transaction. A drain
//!   between the snapshot and that lock is no change by a user, and should not fail the transaction
//!   ([`access::overtaken`]).
//! * **A key is unique across both parts.** An insertion probes the newest state of the lake, inserts into the B-tree,
//!   and probes again if the lake has changed. A drain in between could otherwise move a duplicate past both checks
//!   ([`indexes::keys`]).
//! * **The summary of a cold tier commits with its rows.** Scans and key checks skip the lake by its bounds, so a late
//!   summary would hide a row and admit its duplicate ([`summary`]).
//! * **No answer depends on the engine's indexes.** The engine may decline any lookup, so every caller can also scan
//!   ([`indexes`]).
//! * **SERIALIZABLE locks what identifies a row**, because PostgreSQL's predicate locks need a tuple or a page, and a
//!   cold row has neither ([`serializable`]).
//!
//! State that belongs to a transaction is kept in thread-local variables, which [`end_transaction`] and
//! [`abort_subtransaction`] must reset.
//!
//! # Where to look
//!
//! | Job | Module |
//! |---|---|
//! | Choosing and costing a scan; running it | [`plan`]; [`scan`] |
//! | INSERT, UPDATE, DELETE and row locks | [`access`] |
//! | Lookups and unique keys | [`indexes`] |
//! | Checking existing rows for DDL | [`validation`] |
//! | `ctid`, `xmin` and CURRENT OF | [`system_columns`] |
//! | Loads by CREATE TABLE AS; by COPY from Parquet | [`create_as`]; [`load`] |
//! | The first pass over a large table; moving cold rows back to the heap part | [`first_pass`]; [`restore`] |

pub mod access;
pub mod cold_reader;
pub mod create_as;
pub mod first_pass;
mod index_key;
pub mod indexes;
pub mod lake;
mod lake_queries;
pub mod load;
mod originals;
mod per_snapshot;
pub mod plan;
pub mod restore;
pub mod scan;
pub mod serializable;
pub mod summary;
pub mod system_columns;
mod tid;
pub mod validation;

pub use indexes::keys::lake_state::LakeState;
pub use lake::is_loading_dump;

use crate::{
    catalog::{real_tables, table_changes},
    delta::{base_snapshots, heap_part, read_check, stand_ins, successors},
};

/// Forgets the state of a transaction. Cannot fail.
pub fn end_transaction() {
    heap_part::set_in_dump(false);
    table_changes::forget_from(0);
    access::statement::forget_from(0);
    serializable::reset();
    read_check::forget_from(0);
    if real_tables::may_be_open() {
        indexes::keys::lake_state::transaction_changed();
        indexes::read_ahead::end_transaction();
        indexes::referring_rows::end_transaction();
        base_snapshots::forget_checks();
        access::old_rows::reset();
        access::overtaken::forget();
        stand_ins::end_transaction();
        successors::forget();
        tid::reset();
        system_columns::xmin::forget();
        system_columns::current_of::forget();
        system_columns::ctids::end_transaction();
        system_columns::ctid_ranges::end_transaction();
    }
}

pub fn abort_subtransaction(id: u32) {
    table_changes::forget_from(id);
    access::statement::forget_from(id);
    access::old_rows::abort_subtransaction(id);
    read_check::forget_from(id);
    successors::forget();
    indexes::reader::deleted_edges::abort_subtransaction();
    base_snapshots::forget_checks();
    access::overtaken::forget();
    system_columns::xmin::forget();
    system_columns::current_of::forget();
    system_columns::ctids::abort_subtransaction();
    indexes::keys::lake_state::transaction_changed();
}
