//! Writes to the embedded catalog: new names of metadata files at PRE_COMMIT, and namespaces.

use coldfront_core::{
    frame::Moved,
    ident::{CATALOG_ALIAS, TableRef},
    sqlstate,
};
use pgrx::{Spi, datum::DatumWithOid, spi};

use crate::{
    error::{Error, Result},
    pg::{privilege, xact},
};

/// Puts what the engine has written into the catalog, where everything still stands as the engine found it. It counts with
/// the commit of this transaction.
///
/// # Errors
/// 40001 if another writer came first.
pub fn publish(moved: &[Moved]) -> Result<()> {
    for Moved { table, from, to, purge } in moved {
        if *purge {
            run("SELECT coldfront._require_file_owner($1, NULL)", &[table.to_string().into()])?;
        }
        let (change, places): (_, &[&Option<String>]) = match (from, to) {
            (Some(_), Some(_)) => (include_str!("../../../sql/query/catalog_move.sql"), &[from, to]),
            (None, _) => (include_str!("../../../sql/query/catalog_add.sql"), &[to]),
            (Some(_), None) => (include_str!("../../../sql/query/catalog_drop.sql"), &[from]),
        };
        let mut arguments: Vec<DatumWithOid<'_>> =
            [CATALOG_ALIAS, &table.namespace, &table.name].into_iter().map(Into::into).collect();
        arguments.extend(places.iter().map(|place| DatumWithOid::from(place.as_deref())));
        if run(change, &arguments)? == 0 {
            return Err(overtaken(table));
        }
        if *purge {
            // The files go right after the commit, which therefore has to be on disk.
            xact::force_sync_commit();
        }
    }
    Ok(())
}

/// Makes sure of a namespace.
pub fn create_namespace(name: &str) -> Result<()> {
    run(include_str!("../../../sql/query/catalog_namespace.sql"), &[CATALOG_ALIAS.into(), name.into()]).map(drop)
}

/// Runs one of our statements with the rights that nobody else has; returns the rows changed.
fn run(sql: &str, arguments: &[DatumWithOid<'_>]) -> Result<usize> {
    let changed: spi::Result<usize> = privilege::as_bootstrap_superuser(|| {
        Spi::connect_mut(|client| client.update(sql, None, arguments).map(|changed| changed.len()))
    });
    changed.map_err(|error| Error::Refused {
        sqlstate: sqlstate::INTERNAL,
        message: "coldfront: the embedded catalog could not be changed".into(),
        detail: Some(error.to_string()),
        hint: None,
    })
}

fn overtaken(table: &TableRef) -> Error {
    Error::Refused {
        sqlstate: sqlstate::SERIALIZATION_FAILURE,
        message: format!(
            "coldfront: relation {}.{}: another writer changed the table first",
            table.namespace, table.name
        ),
        detail: None,
        hint: Some("Retry the transaction.".into()),
    }
}
