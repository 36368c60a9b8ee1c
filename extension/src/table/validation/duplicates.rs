//! Looks for duplicate keys among all rows of a real table, because the build of an index sees only the heap part.

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_sys};

use crate::{
    catalog::programs,
    error::{Error, Result},
    pg::{catalog, gate, handles::Rel, locks, privilege, xact},
    table::lake::Lake,
};

/// Runs a query that evaluates the owner's expressions on all rows of a table.
pub fn find_violation(table: pg_sys::Oid, query: &str) -> Option<String> {
    let first = |rows: gate::Rows<'_>| rows.texts().into_iter().next().map(|row| row[0].clone().unwrap_or_default());
    privilege::as_bootstrap_superuser(|| {
        xact::ignoring_isolation(|| gate::run_with_snapshot(table, query, None, first))
    })
}

/// Fails if `query` names a key that violates an index. The message begins with `problem`.
pub fn reject(table: pg_sys::Oid, index: pg_sys::Oid, query: &str, problem: &str) -> Result<()> {
    let Some(key) = find_violation(table, query) else { return Ok(()) };
    let is_exclusion = catalog::with_relation(index, pg_sys::AccessShareLock, |index| index.index_form().is_exclusion);
    let (sqlstate, kind, fault, without_key) = match is_exclusion {
        true => ("23P01", "exclusion constraint", "conflicts with another key", "Key conflicts exist."),
        false => ("23505", "unique index", "is duplicated", "Duplicate keys exist."),
    };
    Err(Error::Refused {
        sqlstate,
        message: format!("{problem} {kind} \"{}\"", catalog::schema_and_name(index).1),
        detail: Some(if privilege::sees_all_of(table) { format!("Key {key} {fault}.") } else { without_key.into() }),
        hint: None,
    })
}

/// Returns the query for an index that is being built concurrently, if its keys are not known to be distinct.
pub fn concurrent_query(index: pg_sys::Oid) -> Result<Option<String>> {
    let query = "SELECT coldfront._concurrent_duplicates_query($1::pg_catalog.regclass)";
    let select = || Spi::connect(|client| client.select(query, Some(1), &[index.into()])?.first().get_one());
    privilege::as_bootstrap_superuser(select).map_err(failed)
}

fn failed(error: pgrx::spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, error.to_string())
}

/// Completes the validation of a concurrent build.
///
/// From now on, each row is in the index or in the lake, so a new writer finds any duplicate. An earlier one may have
/// missed a row that was in neither yet, and that a drain has hidden from the last scan. The query follows those writers.
pub fn after_last_scan(table: Rel<'_>, index: Rel<'_>) -> Result<()> {
    let (table, index, is_unique, has_lake) =
        (table.oid(), index.oid(), index.index_form().is_unique, Lake::of(table)?.is_some());
    if has_lake && programs::is_archiver() {
        let query = "SELECT coldfront._continue_index($1::pg_catalog.regclass)";
        privilege::as_bootstrap_superuser(|| Spi::run_with_args(query, &[index.into()])).map_err(failed)?;
    }
    let Some(query) = (is_unique && has_lake).then(|| concurrent_query(index)).transpose()?.flatten() else {
        return Ok(());
    };
    locks::await_writers(table);
    reject(table, index, &query, "could not create")
}
