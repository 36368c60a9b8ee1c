//! Tells which part of a tiered table a utility statement names.

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use crate::{catalog::table::Table, error::Error, pg::catalog};

/// The role of a relation in a tiered table.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Whole,
    Hot,
    Cold,
}

/// Returns the entry of the tiered table that a relation is, or is one of the two partitions of.
pub fn role(relation: pg_sys::Oid) -> Option<(Table, Role)> {
    if Table::is_cold_partition(relation) {
        return Some((Table::find(relation)?, Role::Cold));
    }
    let table = Table::find_as(relation, b"p")?;
    let role = if table.view() == relation { Role::Whole } else { Role::Hot };
    Some((table, role))
}

/// Raises the error for a statement that would separate a partition from its tiered table.
pub fn refuse_for_part(what: &str, part: pg_sys::Oid, entry: &Table) -> ! {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!(
            "coldfront: cannot {what} {}, because it is a tier of {}",
            catalog::qualified_name(part),
            entry.relation()
        ),
        format!("Name {} instead. To end tiering, call coldfront.drop_iceberg_table().", entry.relation()),
    )
    .raise()
}
