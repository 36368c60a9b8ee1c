//! The catalog of a lake: loads, lists, drops and commits to tables, through the REST API or in the embedded lake.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use coldfront_core::frame::Lake;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::embedded::catalog::{Embedded, FileChange, Pointers};
use crate::error::{LakeError, Result};
use crate::metadata::{Loaded, Refs, unknown};
use crate::net::Profile;
use crate::rest::{Client, Sender};
pub use crate::rest::{TableCommit, TableId};
use crate::store::{Removed, Stores};

/// The number of files that one statement names to PostgreSQL.
const LOGGED_FILES_MAX: usize = 10_000;

/// The fields that determine where a table keeps its files. They can be read even if the table is not supported.
#[derive(Debug, Clone, Deserialize)]
pub struct TableLocation {
    pub location: String,
    #[serde(default)]
    pub properties: HashMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LoadResponse<T> {
    metadata: T,
    metadata_location: Option<String>,
}

/// Commits on behalf of a batch program, with the same guarantees about errors as [`Catalog::commit`].
pub trait Committer: Send + Sync {
    fn commit<'a>(&'a self, commit: &'a TableCommit) -> futures::future::BoxFuture<'a, Result<()>>;
}

pub struct Catalog {
    client: Arc<Client>,
    /// The UUID that each table is expected to have.
    expected_uuids: Mutex<HashMap<TableId, String>>,
    /// Replaces the REST API when a batch program works on the embedded lake.
    embedded: Option<Embedded>,
    committer: Option<Box<dyn Committer>>,
}

impl Catalog {
    /// Opens a REST catalog for a batch program. Sends no request.
    pub fn new(lake: &Lake) -> Result<Self> {
        Ok(Self::with_client(Client::new(Arc::new(Stores::new(lake, Profile::Batch)), None)?))
    }

    /// Opens the catalog of the embedded lake for a batch program.
    pub fn embedded(lake: &Lake, pointers: Box<dyn Pointers>) -> Result<Self> {
        let catalog = Self::new(lake)?;
        Ok(Self { embedded: Some(Embedded::new(catalog.stores(), pointers)), ..catalog })
    }

    pub fn with_client(client: Arc<Client>) -> Self {
        Self { client, expected_uuids: Mutex::default(), embedded: None, committer: None }
    }

    /// Hands all commits that add a snapshot to `committer`.
    pub fn with_committer(self, committer: Box<dyn Committer>) -> Self {
        Self { committer: Some(committer), ..self }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the lake's object stores, which receive the credentials of every table that is loaded here.
    pub fn stores(&self) -> &Arc<Stores> {
        &self.client.stores
    }

    /// Returns the number of requests so far, not counting those for tokens and the configuration.
    pub fn requests(&self) -> u64 {
        self.client.requests.load(Relaxed)
    }

    /// Makes [`Self::load`] fail if the table of this name has a different UUID. `None` accepts any table.
    pub fn bind(&self, table: &TableId, uuid: Option<String>) {
        let mut expected = self.expected_uuids.lock().unwrap_or_else(PoisonError::into_inner);
        match uuid {
            Some(uuid) => expected.insert(table.clone(), uuid),
            None => expected.remove(table),
        };
    }

    /// Returns the error for a table that does not have the expected UUID.
    pub fn other_table(&self, table: &TableId) -> LakeError {
        let at = match self.stores().lake.is_embedded() {
            true => "the embedded Iceberg catalog".to_owned(),
            false => format!("the Iceberg catalog at {}", self.client.address()),
        };
        LakeError::OtherTable { at, what: table.to_string() }
    }

    /// Loads the current state of a table, waiting for lagging replicas if necessary.
    pub async fn load(&self, table: &TableId) -> Result<Loaded> {
        let loaded = self.parse(table, &self.load_response(table).await?)?;
        match self.expected_uuids.lock().unwrap_or_else(PoisonError::into_inner).get(table) {
            Some(uuid) if !uuid.eq_ignore_ascii_case(&loaded.metadata.uuid().to_string()) => {
                Err(self.other_table(table))
            }
            _ => Ok(loaded),
        }
    }

    /// Like [`Self::load`], but returns the unparsed response and does not check the UUID.
    pub async fn load_response(&self, table: &TableId) -> Result<Bytes> {
        let Some(embedded) = &self.embedded else { return self.client.load(table).await };
        self.client.requests.fetch_add(1, Relaxed);
        Ok(embedded.load(table).await?.into())
    }

    /// Parses the response to loading a table or committing to it.
    pub fn parse(&self, table: &TableId, response: &[u8]) -> Result<Loaded> {
        let what = table.to_string();
        let response: LoadResponse<Box<RawValue>> = self.client.parse(&what, response)?;
        let text = response.metadata.get().as_bytes();
        // `TableMetadata` does not expose the references, so they are parsed separately.
        let Refs { refs } = self.client.parse(&what, text)?;
        let metadata = Arc::new(unknown::parse(text).or_else(|_| self.client.parse(&what, text))?);
        Ok(Loaded { metadata, refs, metadata_location: response.metadata_location })
    }

    /// Returns where a table keeps its files.
    pub async fn place(&self, table: &TableId) -> Result<TableLocation> {
        let response = match &self.embedded {
            Some(embedded) => embedded.load_location(table).await?.into(),
            None => self.client.load(table).await?,
        };
        Ok(self.client.parse::<LoadResponse<TableLocation>>(&table.to_string(), &response)?.metadata)
    }

    /// Returns true if the catalog can commit several tables atomically.
    pub async fn commits_together(&self) -> Result<bool> {
        Ok(self.embedded.is_none() && self.client.commits_together().await?)
    }

    /// Commits to any number of tables. This is atomic if the catalog supports transactions and no table is created,
    /// which many catalogs reject in a transaction. Otherwise the tables are committed in order.
    ///
    /// After [`LakeError::InDoubt`] the commit may have been applied, and after [`LakeError::PartlyCommitted`] a part of
    /// it was. After any other error nothing was applied, and nothing will be.
    pub async fn commit(&self, tables: &[TableCommit], sender: &dyn Sender) -> Result<()> {
        if self.uses_transaction(tables).await? {
            return self.client.commit_transaction(tables, sender).await;
        }
        for (applied, commit) in tables.iter().enumerate() {
            self.commit_one(commit, sender).await.map_err(|error| match applied {
                0 => error,
                _ => LakeError::PartlyCommitted { applied, source: Box::new(error) },
            })?;
        }
        Ok(())
    }

    async fn uses_transaction(&self, tables: &[TableCommit]) -> Result<bool> {
        if tables.is_empty() || tables.iter().any(TableCommit::stands_alone) || !self.commits_together().await? {
            return Ok(false);
        }
        // A table's token is valid only at the table's own endpoint.
        Ok(tables.len() > 1 || self.client.table_token(&self.client.table_path(&tables[0].table).await?).is_none())
    }

    /// Like [`Self::commit`] for one table, but returns the table's new state.
    pub async fn commit_table(&self, commit: &TableCommit) -> Result<Loaded> {
        let table = &commit.table;
        match self.parse(table, &self.commit_one(commit, &|| ()).await?) {
            Ok(loaded) => Ok(loaded),
            // The commit was applied, so no error may suggest that its files can be removed.
            Err(_) => {
                self.load(table).await.map_err(|e| LakeError::InDoubt { what: table.to_string(), cause: e.message() })
            }
        }
    }

    async fn commit_one(&self, commit: &TableCommit, sender: &dyn Sender) -> Result<Bytes> {
        if let Some(committer) = self.committer.as_ref().filter(|_| commit.adds_snapshot()) {
            sender.on_send();
            return committer.commit(commit).await.map(|()| Bytes::new());
        }
        let Some(embedded) = &self.embedded else { return self.client.commit_table(commit, sender).await };
        let text = json!([commit.requirements, commit.updates]).to_string();
        let (requirements, updates): (Vec<_>, Vec<_>) =
            self.client.parse(&commit.table.to_string(), text.as_bytes())?;
        self.client.requests.fetch_add(1, Relaxed);
        sender.on_send();
        Ok(embedded.commit(&commit.table, &requirements, &updates, commit.adds_snapshot()).await?.into())
    }

    /// Announces the data files of a large commit. The default warehouse logs them now, and not under the table's lock.
    pub async fn announce_files(&self, urls: &[String]) -> Result<()> {
        self.log(FileChange::Written, urls).await
    }

    /// Removes files that no state of a table needs, also from the standbys of a default warehouse.
    pub async fn remove_files(&self, urls: &[String]) -> Result<Removed> {
        self.log(FileChange::Removed, urls).await?;
        self.stores().remove(urls).await
    }

    async fn log(&self, change: FileChange, urls: &[String]) -> Result<()> {
        let Some(embedded) = self.embedded.as_ref().filter(|_| self.stores().lake.has_directory()) else {
            return Ok(());
        };
        for urls in urls.chunks(LOGGED_FILES_MAX) {
            embedded.pointers.log(change, urls).await?;
        }
        Ok(())
    }

    /// Removes a table from the catalog. With `purge`, the catalog is asked to remove its files too.
    pub async fn drop_table(&self, table: &TableId, purge: bool) -> Result<()> {
        self.client.drop_table(table, purge).await
    }

    /// Must be called when a staged creation is rolled back. If the catalog cannot stage creations, the table already
    /// exists and is dropped here.
    pub async fn abandon_creation(&self, table: &TableId) {
        if let Err(error) = self.client.abandon_creation(table).await {
            tracing::warn!(%table, %error, "could not drop the empty table of a transaction that was rolled back");
        }
    }

    /// Lists all tables of the warehouse.
    pub async fn list_tables(&self) -> Result<Vec<TableId>> {
        match &self.embedded {
            Some(embedded) => embedded.pointers.tables().await,
            None => self.client.list_tables().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_of_an_unsupported_table_can_be_read() {
        let response = r#"{"metadata-location": "s3://b/t/metadata/1.json", "metadata": {"format-version": 9, "location": "s3://b/t",
            "schemas": [{"type": "struct", "fields": [{"id": 1, "name": "a", "required": false, "type": "hologram"}]}]}}"#;
        let place = serde_json::from_str::<LoadResponse<TableLocation>>(response).unwrap().metadata;
        assert!(place.location == "s3://b/t" && place.properties.is_empty());
    }
}
