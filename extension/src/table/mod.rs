//! Real tables: the table access method `iceberg`. `docs/internals/real-tables.md` describes the design.
//!
//! The routine is heap's with some callbacks replaced ([`method`]). A table's own storage holds its undrained rows. A cold
//! row stays in its file, and the callbacks answer for it when the executor locks, changes or looks for it ([`writes`],
//! [`keys`]). PostgreSQL therefore implements constraints, triggers and row security itself.
//!
//! Plain reads become reads of the table's foreign table ([`reads`]), to which pushdown applies. Every other scan is a
//! custom scan ([`paths`], [`custom_scan`]).

mod cold_bounds;
mod cold_row;
mod cold_scan;
mod comparisons;
pub mod create_as;
pub mod ctid_calls;
pub mod ctids;
mod current_of;
pub mod cursor_places;
pub mod custom_scan;
pub mod executor_start;
mod fetches;
pub mod first_pass;
mod hot_paths;
mod index_key;
mod index_routine;
pub mod indexes;
mod inserts;
mod keys;
mod lake;
mod lake_queries;
pub mod load;
mod lookups;
pub mod method;
mod moves;
mod old_rows;
mod originals;
mod overtaken;
pub mod paths;
mod per_snapshot;
pub mod reads;
pub mod restore;
mod restored_rows;
mod rollups;
mod row_locks;
mod row_search;
mod sequential;
pub mod serializable;
mod sort_keys;
pub mod statement;
mod successors;
pub mod summary;
mod tid;
mod tier_expansion;
pub mod validation;
mod whole_files;
mod writes;
mod xmin;

pub use lake::is_loading_dump;

use crate::{
    catalog::{real_tables, table_changes},
    delta::{heap_part, stand_ins},
};

/// Forgets the state of a transaction. Cannot fail.
pub fn end_transaction() {
    heap_part::set_dump(None);
    table_changes::forget_from(0);
    statement::forget_from(0);
    serializable::reset();
    if real_tables::may_be_open() {
        keys::lake_state::transaction_changed();
        old_rows::reset();
        overtaken::forget();
        stand_ins::end_transaction();
        tid::reset();
        xmin::forget();
        current_of::forget();
        ctids::end_transaction();
    }
}

pub fn abort_subtransaction(id: u32) {
    table_changes::forget_from(id);
    statement::forget_from(id);
    old_rows::abort_subtransaction(id);
    overtaken::forget();
    xmin::forget();
    current_of::forget();
    ctids::abort_subtransaction();
    keys::lake_state::transaction_changed();
}
