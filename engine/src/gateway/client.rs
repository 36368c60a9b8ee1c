//! Blocking catalog operations for the engine's own threads. They must not be called from an async runtime.
//!
//! Namespaces are named as in DuckDB's SQL, where a dot separates levels: `&["a.b"]` is the same as `&["a", "b"]`. A
//! level whose name contains a dot cannot be addressed.

use std::time::{Duration, Instant};

use bytes::Bytes;
pub use coldfront_lake::LakeError as ClientError;
use coldfront_lake::catalog::TableId;
use coldfront_lake::rest::acknowledged::TableVersion;
use serde::Deserialize;

use super::Registration;
use super::problem::ProblemKind;
use super::table::{LoadedTable, key};
pub use super::table::{Snapshot, TableMetadata};

/// Reads a table's current metadata from the catalog.
pub fn load_table(lake: &Registration, namespace: &[&str], table: &str) -> Result<TableMetadata, ClientError> {
    let table = TableId::new(&namespace.join("."), table);
    let response = run(lake, lake.catalog().load_response(&table))?;
    Ok(lake.catalog().client().parse::<LoadedTable>(&table.to_string(), &response)?.metadata)
}

/// A table as the catalog returned it.
#[derive(Clone)]
pub struct Head {
    /// The response to loading the table.
    pub answer: Bytes,
    name: StateName,
}

/// Identifies one state of a table.
#[derive(Clone, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct StateName {
    /// Some catalogs omit this.
    metadata_location: Option<String>,
    metadata: TableVersion,
}

impl Head {
    fn read(answer: Bytes) -> Option<Self> {
        let name = serde_json::from_slice(&answer).ok()?;
        Some(Self { answer, name })
    }
}

/// Returns the newest state of a table, or a recently cached one, if it is available within `limit`. A full response
/// grows with the table's history, so a cheaper request first checks whether `known` is still current.
pub fn newest_within(
    lake: &Registration,
    namespace: &[&str],
    table: &str,
    known: Option<&Head>,
    limit: Duration,
) -> Option<Head> {
    let (entry, client) = (&*lake.entry, lake.catalog().client());
    let id = TableId::new(&namespace.join("."), table);
    let is_new = |head: &Head| !entry.is_behind(Some(&head.name.metadata), &id.namespace, table);
    let read = |answer: Bytes| match known.filter(|known| known.answer == answer) {
        Some(known) => Some(known.clone()),
        None => Head::read(answer),
    };
    // Responses to DuckDB are cached under a separate key.
    let (theirs, ours) = (key(&id.namespace, table), key(&id.namespace, &format!("{table}\0")));
    let kept = [&theirs, &ours].map(|table| entry.heads.get(table));
    if let Some(head) = kept.into_iter().flatten().filter_map(read).find(is_new) {
        return Some(head);
    }
    let began = Instant::now();
    let head = lake.block_on(async {
        let fetch = async {
            let (path, what) = (client.table_path(&id).await?, id.to_string());
            if let Some(known) = known.filter(|head| head.name.metadata_location.is_some() && is_new(head))
                && let Ok(answer) = client.get(format!("{path}?snapshots=refs"), &what).await
                && serde_json::from_slice::<StateName>(&answer).is_ok_and(|name| name == known.name)
            {
                return Ok(Some(known.clone()));
            }
            Ok::<_, ClientError>(Head::read(client.get(path, &what).await?))
        };
        tokio::time::timeout(limit, fetch).await.ok()?.ok()?
    })?;
    entry.heads.keep(ours, began, &head.answer);
    is_new(&head).then_some(head)
}

/// Removes a table from the catalog. With `purge`, the catalog is fetch to remove its files too.
pub fn drop_table(lake: &Registration, namespace: &[&str], table: &str, purge: bool) -> Result<(), ClientError> {
    run(lake, lake.catalog().drop_table(&TableId::new(&namespace.join("."), table), purge))
}

/// Checks that the catalog is reachable, accepts the credentials and knows the warehouse. Some catalogs accept any
/// warehouse name until it is used, so this lists its namespaces.
pub fn check_warehouse(lake: &Registration) -> Result<(), ClientError> {
    let client = lake.catalog().client();
    let what = format!("warehouse \"{}\"", client.warehouse());
    let result =
        run(lake, async { client.get(format!("{}/namespaces?pageSize=1", client.base_path().await?), &what).await });
    if let Err(error @ ClientError::NotFound { .. }) = &result {
        lake.entry.problems.record(ProblemKind::NoWarehouse, error.message());
    }
    result.map(drop)
}

/// Returns true if the catalog can commit several tables atomically.
pub fn commits_together(lake: &Registration) -> Result<bool, ClientError> {
    lake.block_on(lake.catalog().commits_together())
}

/// Names a table for messages.
pub fn table_name(namespace: &[&str], table: &str) -> String {
    TableId::new(&namespace.join("."), table).to_string()
}

/// Waits for a catalog operation, and logs the start and the end of an outage.
pub fn run<T>(lake: &Registration, operation: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    let (result, problems) = (lake.block_on(operation), &lake.entry.problems);
    match &result {
        Err(error @ ClientError::Unreachable { .. }) => problems.record(ProblemKind::Unreachable, error.message()),
        Err(error @ ClientError::Unauthorized { .. }) => problems.record(ProblemKind::Unauthorized, error.message()),
        _ => problems.answered(),
    }
    result
}
