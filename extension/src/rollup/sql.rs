//! Runs the statements that create and refresh rollups.

use coldfront_core::{quote, sqlstate};
use pgrx::{
    Spi,
    datum::DatumWithOid,
    pg_sys::{self, Datum, Oid},
};

use crate::{
    error::{Error, OrRaise},
    pg::{catalog, config, privilege},
};

pub fn name(relation: Oid) -> String {
    let (schema, name) = catalog::schema_and_name(relation);
    format!("{}.{}", quote::ident(&schema), quote::ident(&name))
}

/// Runs a statement with a new snapshot. `read` gets access to the columns of its first row.
fn with_row<T>(
    statement: &str,
    arguments: &[DatumWithOid],
    read: impl FnOnce(&dyn Fn(usize) -> Option<Datum>) -> T,
) -> T {
    // SAFETY: the result has not been freed yet, and is checked to have a row.
    let column = |at: usize| unsafe {
        let (rows, mut is_null) = (pg_sys::SPI_tuptable.as_ref().filter(|rows| rows.numvals > 0)?, false);
        let value = pg_sys::SPI_getbinval(*rows.vals, rows.tupdesc, at as i32 + 1, &raw mut is_null);
        (!is_null).then_some(value)
    };
    let run = || Spi::connect_mut(|client| client.update(statement, None, arguments).map(|_| read(&column)));
    config::with_safe_search_path(run)
        .map_err(|error| Error::value(sqlstate::INTERNAL, format!("coldfront: could not maintain a rollup: {error}")))
        .or_raise()
}

/// Runs a statement, and returns the start of its first row, whose types must be passed by value.
pub fn first_row<const N: usize>(statement: &str, arguments: &[DatumWithOid]) -> [Option<Datum>; N] {
    with_row(statement, arguments, |column| std::array::from_fn(column))
}

/// Runs a query, and passes its first value to `read` unless it is NULL.
pub fn with_value<T>(query: &str, arguments: &[DatumWithOid], read: impl FnOnce(Datum) -> T) -> Option<T> {
    with_row(query, arguments, |column| column(0).map(read))
}

pub fn run(statement: &str, arguments: &[DatumWithOid]) {
    first_row::<0>(statement, arguments);
}

/// Runs a statement on the extension's own tables.
pub fn run_privileged(statement: &str, arguments: &[DatumWithOid]) {
    privilege::as_bootstrap_superuser(|| run(statement, arguments));
}

pub fn require_owner(relation: Oid) {
    if !privilege::owns_relation(relation, privilege::current_user()) {
        let message = format!("coldfront: must be owner of {}", catalog::qualified_name(relation));
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
}
