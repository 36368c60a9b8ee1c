//! Calls the SQL functions that carry out DDL on a table.

use coldfront_core::sqlstate;
use pgrx::{FromDatum, IntoDatum, Spi, datum::DatumWithOid, pg_sys};

use super::guard;
use crate::{
    catalog::stable_names,
    error::{Error, OrRaise},
    pg::{catalog, held_names, privilege},
};

/// Runs a query of the extension, whose first parameter is the table, with the privileges that the lake requires.
pub fn call<T: FromDatum + IntoDatum>(table: pg_sys::Oid, query: &str, others: &[DatumWithOid]) -> Option<T> {
    let others = others.iter().map(|other| match other.datum() {
        // SAFETY: the argument is copied with its type, and the original outlives the query.
        Some(value) => unsafe { DatumWithOid::new(value.sans_lifetime(), other.oid()) },
        None => DatumWithOid::null_oid(other.oid()),
    });
    let arguments: Vec<_> = [table.into()].into_iter().chain(others).collect();
    let run = || {
        Spi::connect_mut(|client| {
            let rows = client.update(query, None, &arguments)?;
            if rows.is_empty() || T::type_oid() == pg_sys::VOIDOID { Ok(None) } else { rows.first().get_one::<T>() }
        })
    };
    stable_names::keep();
    held_names::hold(table);
    guard::while_suspended(|| privilege::as_bootstrap_superuser(run)).map_err(|error| failed(table, &error)).or_raise()
}

fn failed(table: pg_sys::Oid, error: &pgrx::spi::Error) -> Error {
    Error::value(
        sqlstate::INTERNAL,
        format!("coldfront: could not alter table {}: {error}", catalog::qualified_name(table)),
    )
}
