//! Finds the missing and damaged files of this server's tables, and keeps its [findings](crate::findings) up to date.
//!
//! Readers and the [slow pass](pass) only name suspects. [`confirm`] turns a suspect into a finding if its table still
//! needs the file, and drops the finding once the file is intact or no longer needed. Only PostgreSQL knows the current
//! state of each table, so all of this happens on its request.

mod confirm;
mod pass;

use std::sync::Arc;

use coldfront_core::ident::TableRef;
use coldfront_core::upkeep::{Examination, VerifiedTable};
use coldfront_lake::catalog::TableId;
use coldfront_lake::store::{Stores, object_url};
use coldfront_lake::verify::{self, Depth, Expected, Inventory, Verdict};
use coldfront_lake::{LakeError, Result};
use iceberg::spec::TableMetadata;

use crate::catalog::LakeCatalog;
use crate::findings::{self, Database};
use crate::journal::is_below;
use crate::storage::Objects;
pub use confirm::Scope;

pub struct Verifier<'a> {
    pub database: &'a str,
    pub lake: &'a LakeCatalog,
    pub objects: &'a Arc<Objects>,
}

/// Whether a database has findings to update, or files to verify. `period_s` is `None` unless its warehouse is a directory.
pub fn is_due(database: &str, table_count: usize, period_s: Option<u64>) -> bool {
    let has_faults = |known: &Database| known.tables.values().any(|table| !table.faults.is_empty());
    findings::read(|findings| {
        let known = findings.databases.get(database);
        let is_pass_due = |period_s| known.is_none_or(|known| pass::is_due(&known.pass, period_s));
        known.is_some_and(|known| has_faults(known) || known.table_count > table_count)
            || (table_count > 0 && (!findings.suspects.is_empty() || period_s.is_some_and(is_pass_due)))
    })
}

impl Verifier<'_> {
    /// Checks a file of a table in the embedded lake, or a copy that is meant to replace it. Returns `None` if no table
    /// has the file.
    pub async fn examine(
        &self,
        tables: &[VerifiedTable],
        path: &str,
        copy: Option<String>,
    ) -> Result<Option<Examination>> {
        let stores = self.stores();
        if let Some(url) = copy.clone().filter(|copy| !self.is_in_warehouse(copy)) {
            return Err(LakeError::Outside { url, warehouse: stores.lake.warehouse.clone() });
        }
        let is_wanted = |other: &str| object_url::ObjectUrl::parse(other).key == path;
        let may_have = |table: &&VerifiedTable| self.directory(table).is_some_and(|own| is_below(path, &own));
        for table in tables.iter().filter(may_have) {
            let inventory = self.inventory(&stores, table, true).await?;
            let expected = match inventory.faults.into_iter().find(|fault| is_wanted(&fault.path)) {
                Some(fault) if copy.is_none() => return Ok(Some(Examination { problem: Some(fault.problem) })),
                Some(fault) => Some(Expected::small(&fault.path, fault.kind, fault.is_current)),
                None => inventory.files.into_iter().find(|file| is_wanted(&file.path)),
            };
            let Some(expected) = expected else { continue };
            let file = Expected { path: copy.unwrap_or_else(|| path.to_owned()), is_optional: false, ..expected };
            let problem = match verify::check_one(&stores, file, Depth::ALL).await {
                Ok(Verdict::Faulty(fault)) => Some(fault.problem),
                Ok(_) => None,
                Err(error) => Some(confirm::unreadable(error)?.1),
            };
            return Ok(Some(Examination { problem }));
        }
        Ok(None)
    }

    fn stores(&self) -> Arc<Stores> {
        self.lake.catalog().stores().for_reading_tables()
    }

    fn own_path(&self, url: &str) -> String {
        object_url::resolve(&self.objects.stores.lake, url).into_owned()
    }

    fn is_in_warehouse(&self, url: &str) -> bool {
        self.lake.embedded().is_some_and(|catalog| catalog.files.contains(url))
    }

    /// Returns the location of a table in the embedded lake, even if its metadata file is lost.
    fn directory(&self, table: &VerifiedTable) -> Option<String> {
        let metadata = self.own_path(table.metadata.as_ref()?);
        let (directory, _) = metadata.rsplit_once('/')?;
        Some(directory.strip_suffix("/metadata").unwrap_or(directory).to_owned())
    }

    async fn load_from_catalog(&self, table: &VerifiedTable) -> Result<Arc<TableMetadata>> {
        let name = TableRef::parse(&table.table).map_err(|error| LakeError::Refused(error.to_string()))?;
        Ok(self.lake.catalog().load(&TableId::new(&name.namespace, &name.name)).await?.metadata)
    }

    async fn inventory(&self, stores: &Arc<Stores>, table: &VerifiedTable, has_history: bool) -> Result<Inventory> {
        match &table.metadata {
            Some(location) => Inventory::of_metadata_file(stores, location, has_history).await,
            None => Inventory::read(stores, &self.load_from_catalog(table).await?, has_history).await,
        }
    }
}
