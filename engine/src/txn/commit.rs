//! Publishes a transaction. Files are removed after a failure only if it is certain that no table refers to them.

use std::collections::HashSet;

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::{Catalog, TableCommit};
use serde_json::{Value, json};

use super::table::TableChange;
use super::{Change, LakeTransaction, Prepared, id};
use crate::error;
use crate::gateway::client;
use crate::gateway::lease::Effect;

impl LakeTransaction {
    /// Commits to a REST catalog, or prepares a commit to the embedded lake, which PostgreSQL then completes.
    pub fn commit(mut self) -> Result<Option<Prepared>, Failure> {
        let instance = self.instance.clone();
        let Some(lake) = instance.registration().filter(|_| !self.changes.all().is_empty()) else { return Ok(None) };
        let tables = self.changes.changed_tables();
        let needed: HashSet<&str> = tables.iter().flat_map(|(_, change)| &change.files).map(String::as_str).collect();
        self.staging.retain(|url, _| needed.contains(url));
        let uploads = tables.iter().map(|(_, change)| self.staging.store_held(&change.base, &change.files));
        instance.objects.wait(&|| false, futures::future::try_join_all(uploads))?;
        let prepared = match lake.embedded() {
            Some(catalog) => Some(self.prepare(catalog)?),
            None => {
                let outcome = client::run(lake, self.publish(lake.catalog()));
                instance.forget_tables(self.changes.view().tables.keys());
                outcome.map_err(|cause| error::from_commit(&cause))?;
                None
            }
        };
        self.new_tables.retain(|(_, location)| tables.iter().all(|(_, change)| change.base.location() != location));
        Ok(prepared)
    }

    /// The REST protocol has no atomic way to combine commits with other changes. Those are sent afterwards, unless a
    /// commit may depend on them.
    async fn publish(&self, catalog: &Catalog) -> Result<(), LakeError> {
        let is_request = |change: &&Change| matches!(change, Change::Drop { is_new: false, .. } | Change::Catalog(_));
        let requests: Vec<&Change> = self.changes.all().iter().filter(is_request).collect();
        let is_prerequisite = |change: &&Change| match change {
            Change::Drop { table, .. } => self.changes.change_of(table).is_some(),
            Change::Catalog(change) => {
                matches!(change.effect, Effect::Rename { .. } | Effect::Namespace { exists: true, .. })
            }
            _ => false,
        };
        let (before, after) = requests.split_at(requests.iter().rposition(is_prerequisite).map_or(0, |last| last + 1));
        let (tables, mut applied) = (self.changes.changed_tables(), 0);
        for change in before {
            send(catalog, change).await.map_err(|cause| after_steps(applied, cause))?;
            applied += 1;
        }
        self.commit_tables(catalog, &tables).await.map_err(|cause| after_steps(applied, cause))?;
        applied += tables.len();
        for change in after {
            send(catalog, change).await.map_err(|cause| after_steps(applied, cause))?;
            applied += 1;
        }
        Ok(())
    }

    /// Creates the new tables one by one, as most catalogs require, and then commits to the others together. If that is
    /// rejected, the new tables are dropped again.
    async fn commit_tables(&self, catalog: &Catalog, tables: &[(&TableRef, &TableChange)]) -> Result<(), LakeError> {
        let commits: Vec<TableCommit> = tables.iter().map(|(table, change)| request(table, change)).collect();
        let (new, existing) = commits.split_at(tables.partition_point(|(_, change)| change.creation.is_some()));
        let staging = &self.staging;
        tables.iter().for_each(|(table, change)| staging.record_table(table, &change.base));
        for (created, group) in new.chunks(1).chain([existing]).enumerate() {
            let Err(cause) = catalog.commit(group, &|| staging.committing()).await else { continue };
            let mut is_undone = !matches!(cause, LakeError::InDoubt { .. } | LakeError::PartlyCommitted { .. });
            for commit in &new[..created] {
                // S3 Tables refuses to drop a table without purging it.
                let undo = async |purge| catalog.drop_table(&commit.table, purge).await.is_ok();
                is_undone = is_undone && (undo(false).await || undo(true).await);
            }
            if is_undone {
                staging.rejected();
                return Err(cause);
            }
            return Err(after_steps(created, cause));
        }
        staging.committed();
        Ok(())
    }
}

fn request(table: &TableRef, change: &TableChange) -> TableCommit {
    let mut updates = change.creation.clone().unwrap_or_default();
    updates.extend(change.dated_updates());
    // The catalog chooses the ID of a new schema, so a snapshot of the same commit cannot name it. The field is optional.
    let is_known = |id: &Value| change.base.schemas_iter().any(|schema| *id == schema.schema_id());
    for snapshot in updates.iter_mut().filter_map(|update| update.get_mut("snapshot")?.as_object_mut()) {
        snapshot.retain(|key, value| key != "schema-id" || is_known(value));
    }
    let requirements = change.requirements().iter().map(|requirement| json!(requirement)).collect();
    TableCommit { table: id(table), requirements, updates }
}

async fn send(catalog: &Catalog, change: &Change) -> Result<(), LakeError> {
    match change {
        Change::Drop { table, purge, .. } => catalog.drop_table(&id(table), *purge).await,
        Change::Catalog(change) => {
            let what = format!("{} {}", change.method, change.path);
            catalog
                .client()
                .call(change.method.clone(), change.path.clone(), change.body.clone(), &what)
                .await
                .map(drop)
        }
        Change::Create { .. } | Change::Update { .. } => Ok(()),
    }
}

/// Returns the error for a step that failed after `applied` others had succeeded.
fn after_steps(applied: usize, cause: LakeError) -> LakeError {
    if applied == 0 { cause } else { LakeError::PartlyCommitted { applied, source: Box::new(cause) } }
}
