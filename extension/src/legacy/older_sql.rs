//! Functions that only the SQL of earlier releases calls, until the extension is updated. That SQL creates and alters
//! Iceberg tables with DuckDB's statements.

use coldfront_core::quote;
use pgrx::{JsonB, pg_extern, pg_sys::Oid};

use crate::{
    catalog::installation,
    convert::{declared, nested::engine_type},
    error::OrRaise,
};

/// Release 0.2.0 declares this function. It listed the columns by which DuckDB's Iceberg extension pruned incorrectly.
#[pg_extern]
fn _lake_misplaced(_table_ref: &str) -> Vec<String> {
    Vec::new()
}

#[pg_extern]
fn _nested_type(declared: &str) -> Option<JsonB> {
    Some(JsonB(declared::resolve(declared).or_raise().storage.iceberg())).filter(|ty| ty.0.is_object())
}

#[pg_extern]
fn _lake_definition(names: Vec<String>, types: Vec<String>, keys: Vec<String>) -> String {
    let columns = declared::columns(&names, &types, &keys).into_iter();
    columns.map(|it| format!("{} {}", quote::ident(&it.name), engine_type(&it.r#type))).collect::<Vec<_>>().join(", ")
}

#[pg_extern]
fn _partition_clause(terms: Vec<String>, names: Vec<String>, types: Vec<String>) -> String {
    let terms = declared::partition_terms(&terms, names, &types).join(", ");
    if terms.is_empty() { terms } else { format!(" PARTITIONED BY ({terms})") }
}

/// The installation script of 0.2.0 needs this symbol and the next. Both only ask for the update.
#[pg_extern]
fn _is_behind(_table_ref: &str) -> bool {
    installation::check_version().map(|()| false).or_raise()
}

#[pg_extern]
fn _catch_up(_table_ref: &str) {
    installation::check_version().or_raise();
}

/// The archiver of releases up to 0.4.0 read the rows of a range with this function.
#[pg_extern]
fn _fetch_arrow(_cursor: &str, _max_bytes: i32) -> Option<Vec<u8>> {
    installation::check_version().map(|()| None).or_raise()
}

/// The archiver of 0.5.0 copied the rows of a range with this function, and with its own privileges.
#[pg_extern]
fn _leave_snapshot_with(_statement: &str) -> i64 {
    installation::check_version().map(|()| 0).or_raise()
}

/// The endpoint of 0.5.0 looked for hidden rows with this function.
#[pg_extern]
fn _owner_finds_row(_table: Oid, _query: &str) -> bool {
    installation::check_version().map(|()| true).or_raise()
}

/// The archiver of 0.5.0 began its sessions with this function.
#[pg_extern]
fn _confine_session(_role: Oid, _reads_source: bool) {
    installation::check_version().or_raise();
}

/// A mesh of 0.5.0 applied a definition with this function. It tries again after the update.
#[pg_extern]
fn _query_for_role(_role: Option<Oid>, _query: &str) -> Option<String> {
    installation::check_version().map(|()| None).or_raise()
}
