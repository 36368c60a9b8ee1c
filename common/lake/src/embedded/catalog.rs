//! Presents the embedded lake as a catalog to the programs. Metadata files are in the warehouse, and a PostgreSQL table
//! points to the current ones.

use std::sync::Arc;

use crate::embedded::{Error, Files, Next, file_name};
use crate::store::Stores;
use futures::future::BoxFuture;
use iceberg::{TableRequirement, TableUpdate};

use crate::error::{LakeError, Result};
use crate::rest::TableId;

/// The current metadata location of each table, as stored in PostgreSQL.
pub trait Pointers: Send + Sync {
    fn get<'a>(&'a self, table: &'a TableId) -> BoxFuture<'a, Result<Option<String>>>;
    /// Durably records the name of a metadata file that is about to be written. [`Self::set`] removes the record.
    fn announce<'a>(&'a self, table_uuid: &'a str, file_name: &'a str) -> BoxFuture<'a, Result<()>>;
    /// Durably swaps the location `from` for `to`. Returns false if the current location is not `from`, or if the commit
    /// adds a snapshot while undrained changes refer to the table's files.
    fn set<'a>(
        &'a self,
        table: &'a TableId,
        from: &'a str,
        to: &'a str,
        adds_snapshot: bool,
    ) -> BoxFuture<'a, Result<bool>>;
    fn tables(&self) -> BoxFuture<'_, Result<Vec<TableId>>>;
    /// Writes a change of files to the WAL, as far as they are in the default warehouse.
    fn log<'a>(&'a self, change: FileChange, files: &'a [String]) -> BoxFuture<'a, Result<()>>;
}

/// What PostgreSQL has to be told, because no change of a metadata location shows it in time.
#[derive(Clone, Copy)]
pub enum FileChange {
    /// The files are complete, and a later commit may add them.
    Written,
    /// The files are about to be removed.
    Removed,
}

pub struct Embedded {
    files: Arc<Files>,
    pub pointers: Box<dyn Pointers>,
}

impl Embedded {
    pub fn new(stores: &Arc<Stores>, pointers: Box<dyn Pointers>) -> Self {
        Self { files: Arc::new(Files::of(stores)), pointers }
    }

    /// Loads a table, and returns the response that a REST catalog would send.
    pub async fn load(&self, table: &TableId) -> Result<Vec<u8>> {
        let at = self.metadata_location(table).await?;
        let (files, location) = (self.files.clone(), at.clone());
        let metadata = run(table, move || files.read(&location)).await?;
        Ok(response(&at, &metadata))
    }

    /// As [`Self::load`], for a caller that needs only the table's location and properties. If the metadata file is lost or outside
    /// the warehouse, the location is derived from its path, so that one broken table does not stop the maintenance of the others.
    pub async fn load_location(&self, table: &TableId) -> Result<Vec<u8>> {
        let at = self.metadata_location(table).await?;
        let (files, location) = (self.files.clone(), at.clone());
        let metadata = run(table, move || match files.read(&location) {
            Ok(content) if serde_json::from_slice::<serde::de::IgnoredAny>(&content).is_ok() => Ok(content),
            Err(error) if files.contains(&location) && !matches!(error, Error::Lost(_)) => Err(error),
            _ => {
                let resolved = files.resolve(&location);
                let directory = resolved.rsplit_once('/').map_or("", |(directory, _)| directory);
                let location = directory.strip_suffix("/metadata").unwrap_or(directory);
                Ok(serde_json::json!({"location": location, "properties": {}}).to_string().into_bytes())
            }
        });
        Ok(response(&at, &metadata.await?))
    }

    /// Commits a change, and returns the response that a REST catalog would send. The pointer swap makes it atomic.
    pub async fn commit(
        &self,
        table: &TableId,
        requirements: &[TableRequirement],
        updates: &[TableUpdate],
        adds_snapshot: bool,
    ) -> Result<Vec<u8>> {
        let from = self.metadata_location(table).await?;
        let (files, name, at) = (self.files.clone(), table.to_string(), from.clone());
        let (requirements, updates) = (requirements.to_vec(), updates.to_vec());
        let next = run(table, move || files.build_next(&name, Some(&at), None, &requirements, updates)).await?;
        self.pointers.announce(&next.table_uuid, file_name(&next.location)).await?;
        let files = self.files.clone();
        let Next { location: to, content, .. } = run(table, move || {
            files.write(&next.location, &next.content)?;
            let synced = files.sync_commit(&next.written, [next.location.clone()].into_iter());
            synced.inspect_err(|_| files.forget(&next.location))?;
            Ok(next)
        })
        .await?;
        let what = table.to_string();
        match self.pointers.set(table, &from, &to, adds_snapshot).await {
            Ok(true) => Ok(response(&to, &content)),
            Ok(false) => {
                let files = self.files.clone();
                let forget = move || {
                    files.forget(&to);
                    Ok(())
                };
                run(table, forget).await?;
                Err(LakeError::Conflict { what })
            }
            Err(error) => match self.pointers.get(table).await {
                Ok(Some(now)) if now == to => Ok(response(&to, &content)),
                // The server may still be executing the update.
                _ => Err(LakeError::InDoubt { what, cause: error.to_string() }),
            },
        }
    }

    async fn metadata_location(&self, table: &TableId) -> Result<String> {
        let (what, said) = (table.to_string(), "it was dropped".to_owned());
        self.pointers.get(table).await?.ok_or(LakeError::NotFound { at: "PostgreSQL".to_owned(), what, said })
    }
}

/// Runs blocking file I/O outside the runtime's worker threads.
async fn run<T: Send + 'static>(
    table: &TableId,
    work: impl FnOnce() -> crate::embedded::Result<T> + Send + 'static,
) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await.map_err(LakeError::Task)?;
    done.map_err(|error| match error {
        Error::Conflict(_) => LakeError::Conflict { what: table.to_string() },
        Error::Refused(why) | Error::Denied(why) | Error::Broken(why) | Error::Lost(why) => LakeError::Refused(why),
    })
}

fn response(location: &str, metadata: &[u8]) -> Vec<u8> {
    let head = format!("{{\"metadata-location\":{},\"metadata\":", serde_json::json!(location));
    [head.as_bytes(), metadata, b"}"].concat()
}
