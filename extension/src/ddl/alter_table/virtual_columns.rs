//! Decides whether a new virtual generated column is stored instead.
//!
//! Only PostgreSQL can compute its values, so no background job could add them to the data files later. Other engines get
//! them only if the statement stores them, which rewrites the table. An Iceberg table does that by default, because programs
//! that were written for earlier releases may go on to index the column or to read it with raw SQL.

use pgrx::pg_sys;

use crate::{
    catalog::table::Table,
    ddl::lake_changes::column_defaults::ColdSize,
    error::rewrite_notice,
    gucs, mesh,
    pg::{catalog, compat, tree::Tree},
};

/// The definition belongs to a private copy of the statement.
pub(super) fn prepare(table: pg_sys::Oid, column: Tree<pg_sys::ColumnDef>) {
    let stored = column.copy();
    // SAFETY: the definition is a new copy of a raw one.
    unsafe { compat::store_generated(stored.as_ptr()) };
    let is_virtual = !stored.equals(column);
    if is_virtual && !stays_virtual(table, &column.colname().unwrap_or_default()) {
        // SAFETY: the definition is raw, and may be changed.
        unsafe { compat::store_generated(column.as_ptr()) };
    }
}

fn stays_virtual(table: pg_sys::Oid, column: &str) -> bool {
    if Table::of(table).is_some_and(|described| described.keeps_hot_rows()) {
        return true;
    }
    let Some(cold) = Table::foreign_table_of(table).map(catalog::cold_table) else { return false };
    // With IF NOT EXISTS, the statement may add nothing.
    let name = std::ffi::CString::new(column).expect("a name has no NUL");
    let size = ColdSize::of(table, &cold);
    if catalog::attribute_number(table, &name) != 0 || !size.should_defer(table, true) {
        return false;
    }
    let reason = if mesh::is_member() {
        "A mesh shares only the columns that the lake stores."
    } else if !gucs::tables::defers_defaults() {
        "An Iceberg table stores a generated column, so that other engines and indexes get its values. With \
         coldfront.defer_defaults, it stays virtual."
    } else {
        return true;
    };
    rewrite_notice::for_column(&cold.relation, column, reason);
    false
}
