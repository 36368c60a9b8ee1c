//! Writes namespaces and, at PRE_COMMIT, new metadata locations to the embedded catalog.

use std::cell::Cell;

use coldfront_core::{
    frame::Moved,
    ident::{CATALOG_ALIAS, TableRef},
    sqlstate,
};
use pgrx::{Spi, datum::DatumWithOid, spi};

use crate::{
    catalog::registry,
    error::{Error, Result},
    pg::{config, privilege, xact},
};

thread_local! {
    static IS_PUBLISHING: Cell<bool> = const { Cell::new(false) };
}

/// Whether the running change of the catalog is this server's own commit, rather than that of another Iceberg client.
pub fn is_publishing() -> bool {
    IS_PUBLISHING.get()
}

/// Updates the metadata location of each table, provided that it is still the one that the engine started from. The
/// updates take effect when this transaction commits.
///
/// # Errors
/// 40001 if another writer has committed in the meantime.
pub fn publish(moved: &[Moved]) -> Result<()> {
    for Moved { table, from, to, purge } in moved {
        if *purge {
            let check =
                "SELECT coldfront._require_file_owner($1, NULL), coldfront._require_unshared_files($1, $2, NULL, true)";
            run(check, &[table.to_string().into(), from.as_deref().into()])?;
        }
        let (change, locations): (_, &[&Option<String>]) = match (from, to) {
            (Some(_), Some(_)) => (include_str!("../../../sql/query/catalog_move.sql"), &[from, to]),
            (None, _) => (include_str!("../../../sql/query/catalog_add.sql"), &[to]),
            (Some(_), None) => (include_str!("../../../sql/query/catalog_drop.sql"), &[from]),
        };
        let mut arguments: Vec<DatumWithOid<'_>> =
            [CATALOG_ALIAS, &table.namespace, &table.name].into_iter().map(Into::into).collect();
        arguments.extend(locations.iter().map(|location| DatumWithOid::from(location.as_deref())));
        // At SERIALIZABLE, a sequential scan would make the writers of all tables conflict.
        if config::with_setting(c"enable_seqscan", c"off", || run(change, &arguments))? == 0 {
            return Err(conflict(table));
        }
        if *purge {
            // The files are deleted right after the commit, so it must be durable first.
            xact::force_sync_commit();
        }
    }
    Ok(())
}

/// Records that raw SQL, which computes no generated columns, may have written to a table.
pub fn note_raw_write(table: &TableRef) -> Result<()> {
    let name = table.to_string();
    match registry::entry(|entry| entry.iceberg_table == name && entry.trusts_generated_columns.is_none()) {
        Some(_) => run("SELECT coldfront._distrust_generated_columns($1)", &[name.into()]).map(drop),
        None => Ok(()),
    }
}

/// Creates a namespace if it does not exist.
pub fn create_namespace(name: &str) -> Result<()> {
    run(include_str!("../../../sql/query/catalog_namespace.sql"), &[CATALOG_ALIAS.into(), name.into()]).map(drop)
}

/// Runs a statement on the catalog as the bootstrap superuser, and returns the number of affected rows.
fn run(sql: &str, arguments: &[DatumWithOid<'_>]) -> Result<usize> {
    let update = || Spi::connect_mut(|client| client.update(sql, None, arguments).map(|changed| changed.len()));
    let changed: spi::Result<usize> =
        config::with_local(&IS_PUBLISHING, true, || privilege::as_bootstrap_superuser(update));
    changed.map_err(|error| Error::Refused {
        sqlstate: sqlstate::INTERNAL,
        message: "coldfront: could not update the embedded catalog".into(),
        detail: Some(error.to_string()),
        hint: None,
    })
}

fn conflict(table: &TableRef) -> Error {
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
