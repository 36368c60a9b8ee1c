//! Lookups in the registry, `coldfront.tiered_views`.

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{Spi, pg_sys};

use crate::{
    error::{Error, OrRaise},
    pg::{catalog, privilege},
};

/// A registered relation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub schema: String,
    pub table: String,
    /// Name of its foreign table in `coldfront_cold`.
    pub foreign_table: String,
    /// Name of the table with its hot rows, if it is tiered.
    pub hot_table: Option<String>,
    /// Reference of its Iceberg table.
    pub iceberg_table: String,
}

impl Entry {
    /// Returns the relation that users query.
    pub fn view(&self) -> pg_sys::Oid {
        catalog::relation_oid(&self.schema, &self.table).into()
    }

    /// Returns the partitioned table with the hot rows of a tiered table.
    pub fn hot(&self) -> Option<pg_sys::Oid> {
        self.hot_table.as_ref().map(|name| catalog::relation_oid(&self.schema, name).into())
    }

    /// The foreign table.
    pub fn cold(&self) -> pg_sys::Oid {
        catalog::relation_oid("coldfront_cold", &self.foreign_table).into()
    }

    /// Returns the qualified name for use in messages.
    pub fn relation(&self) -> String {
        format!("{}.{}", self.schema, self.table)
    }
}

/// The registry, if this database has one.
pub fn oid() -> Option<pg_sys::Oid> {
    Some(catalog::relation_oid("coldfront", "tiered_views")).filter(|oid| *oid != 0).map(pg_sys::Oid::from)
}

pub fn exists() -> bool {
    oid().is_some()
}

/// Finds the entry for a view, a cold foreign table, a tiered table or its hot table. Other kinds of relation return `None` without a
/// query.
pub fn find(relation: pg_sys::Oid) -> Option<Entry> {
    let kind = catalog::relation_kind(relation);
    if !matches!(kind, b'v' | b'f' | b'p') || !exists() {
        return None;
    }
    let (schema, name) = catalog::schema_and_name(relation);
    if kind == b'f' && schema != "coldfront_cold" {
        return None;
    }
    privilege::as_bootstrap_superuser(|| {
        Spi::connect(|client| {
            let query = include_str!("../../sql/query/registry_entry.sql");
            let rows = client.select(query, Some(1), &[schema.into(), name.into()])?;
            let row = rows.first();
            let hot_table = row.get(4)?;
            Ok::<_, pgrx::spi::Error>(match (row.get(1)?, row.get(2)?, row.get(3)?, row.get(5)?) {
                (Some(schema), Some(table), Some(foreign_table), Some(iceberg_table)) => {
                    Some(Entry { schema, table, foreign_table, hot_table, iceberg_table })
                }
                _ => None,
            })
        })
    })
    .ok()
    .flatten()
}

/// Parses an Iceberg table reference in the form that the registry stores.
pub fn parse_table_ref(table_ref: &str) -> TableRef {
    TableRef::parse(table_ref)
        .map_err(|e| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: {e}")))
        .or_raise()
}
