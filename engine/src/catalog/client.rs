//! Blocking catalog operations for the engine's own threads. They must not be called from an async runtime.
//!
//! Namespaces are named as in DuckDB's SQL, where a dot separates levels: `&["a.b"]` is the same as `&["a", "b"]`. A
//! level whose name contains a dot cannot be addressed.

use std::time::Instant;

use axum::http::Method;
use bytes::Bytes;
use coldfront_lake::catalog::TableId;
use coldfront_lake::error::answer::Outcome;
use coldfront_lake::rest::acknowledged::TableVersion;
use coldfront_lake::{LakeError, percent};
use serde::Deserialize;
use serde_json::{Value, json};

use super::LakeCatalog;
use super::problem::ProblemKind;
use super::table::key;
pub use super::table::{LoadedTable, Snapshot, TableMetadata};
use crate::runtime;

/// Below this size, loading a table costs no more than asking whether it has changed.
const LARGE_RESPONSE_BYTES: usize = 8 << 10;

/// Reads a table's current metadata from the catalog.
pub fn load_table(lake: &LakeCatalog, namespace: &[&str], table: &str) -> Result<TableMetadata, LakeError> {
    let table = TableId::new(&namespace.join("."), table);
    let response = run(lake, lake.catalog().load_response(&table))?;
    Ok(lake.catalog().client().parse::<LoadedTable>(&table.to_string(), &response)?.metadata)
}

/// Like [`load_table`], but includes the snapshots since `oldest` that have moved to history files.
pub fn load_table_since(
    lake: &LakeCatalog,
    namespace: &str,
    table: &str,
    oldest: Option<i64>,
) -> Result<TableMetadata, LakeError> {
    let (table, client) = (TableId::new(namespace, table), lake.catalog().client());
    let response = run(lake, lake.catalog().load_response(&table))?;
    let mut response: Value = client.parse(&table.to_string(), &response)?;
    if let Some(metadata) = response.get_mut("metadata") {
        run(lake, client.restore_snapshots(metadata, oldest))?;
    }
    Ok(client.parse::<LoadedTable>(&table.to_string(), response.to_string().as_bytes())?.metadata)
}

/// A table as the catalog returned it.
#[derive(Clone)]
pub struct Head {
    /// The response to loading the table.
    pub response: Bytes,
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

/// Returns the newest state of a table, or a recently cached one unless `is_fresh` is set. A full response grows with
/// the table's history, so a cheaper request first checks whether `known` is still current.
pub async fn head(lake: &LakeCatalog, id: &TableId, known: Option<&Head>, is_fresh: bool) -> Result<Head, LakeError> {
    let cached = (!is_fresh).then(|| lake.heads.get(&key(&id.namespace, &id.name))).flatten();
    match cached.and_then(|response| parse(lake, id, known, response).ok()).filter(|head| is_usable(lake, id, head)) {
        Some(head) => Ok(head),
        None => note_outage(lake, fetch(lake, id, known).await),
    }
}

/// Whether [`head`] would return `known` without a request.
pub fn is_cached(lake: &LakeCatalog, id: &TableId, known: &Head) -> bool {
    let is_same = |cached: Bytes| std::ptr::eq(&*cached, &*known.response) || cached == known.response;
    lake.heads.get(&key(&id.namespace, &id.name)).is_some_and(is_same) && is_usable(lake, id, known)
}

/// Renews the cached state of a table, which was `known` before.
pub(super) async fn reload(lake: &LakeCatalog, id: &TableId, known: Bytes) -> Result<(), LakeError> {
    fetch(lake, id, parse(lake, id, None, known).ok().as_ref()).await.map(drop)
}

fn is_usable(lake: &LakeCatalog, id: &TableId, head: &Head) -> bool {
    let version = &head.name.metadata;
    !lake.is_behind(Some(version), &id.namespace, &id.name) && !lake.is_other(&id.namespace, &id.name, version.uuid())
}

fn parse(lake: &LakeCatalog, id: &TableId, known: Option<&Head>, response: Bytes) -> Result<Head, LakeError> {
    match known.filter(|known| known.response == response) {
        Some(known) => Ok(known.clone()),
        None => Ok(Head { name: lake.client().parse(&id.to_string(), &response)?, response }),
    }
}

/// Asks the catalog for a table, and caches the response.
async fn fetch(lake: &LakeCatalog, id: &TableId, known: Option<&Head>) -> Result<Head, LakeError> {
    let (client, began) = (lake.client(), Instant::now());
    let is_worth_checking =
        |head: &&Head| head.response.len() > LARGE_RESPONSE_BYTES && head.name.metadata_location.is_some();
    let mut unchanged = None;
    if let Some(known) = known.filter(is_worth_checking).filter(|head| is_usable(lake, id, head)) {
        match client.get(format!("{}?snapshots=refs", client.table_path(id).await?), &id.to_string()).await {
            Ok(brief) if serde_json::from_slice(&brief).is_ok_and(|name: StateName| name == known.name) => {
                unchanged = Some(known.clone());
            }
            Err(error @ (LakeError::Unreachable { .. } | LakeError::Status { outcome: Outcome::Retry, .. })) => {
                return Err(error);
            }
            _ => {}
        }
    }
    let head = match unchanged {
        Some(head) => head,
        None => parse(lake, id, known, lake.catalog.load_response(id).await?)?,
    };
    lake.heads.keep(key(&id.namespace, &id.name), began, &head.response);
    Ok(head)
}

/// Checks that the catalog is reachable, accepts the credentials and knows the warehouse. Some catalogs accept any
/// warehouse name until it is used, so this lists its namespaces.
pub fn check_warehouse(lake: &LakeCatalog) -> Result<(), LakeError> {
    let client = lake.catalog().client();
    let what = format!("warehouse \"{}\"", client.warehouse());
    let result =
        run(lake, async { client.get(format!("{}/namespaces?pageSize=1", client.base_path().await?), &what).await });
    if let Err(error @ (LakeError::NotFound { .. } | LakeError::NoWarehouse { .. })) = &result {
        lake.problems.record(ProblemKind::NoWarehouse, error.message());
    }
    result.map(drop)
}

pub async fn load_namespace(lake: &LakeCatalog, name: &str) -> Result<Bytes, LakeError> {
    let (client, levels) = (lake.client(), name.split('.').collect::<Vec<_>>());
    let path = format!("{}/namespaces/{}", client.base_path().await?, percent::encode_namespace(&levels));
    client.get(path, &format!("namespace \"{name}\"")).await
}

/// Creates a namespace unless it exists. It is looked up first, because the credentials may not allow creating one.
pub fn create_namespace(lake: &LakeCatalog, name: &str) -> Result<(), LakeError> {
    let (client, levels) = (lake.catalog().client(), name.split('.').collect::<Vec<_>>());
    let (what, body) = (format!("namespace \"{name}\""), json!({"namespace": levels, "properties": {}}));
    run(lake, async {
        let path = format!("{}/namespaces", client.base_path().await?);
        let outcome = match load_namespace(lake, name).await {
            Err(LakeError::NotFound { .. } | LakeError::Status { .. }) => {
                client.call(Method::POST, path, body.to_string().into(), &what).await
            }
            found => found,
        };
        match outcome {
            Ok(_) | Err(LakeError::Status { outcome: Outcome::LostRace, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    })
}

/// Sends a request to create a table, and returns the table's metadata.
pub fn stage_table(lake: &LakeCatalog, table: &TableId, request: &Value) -> Result<Value, LakeError> {
    let (client, what) = (lake.client(), table.to_string());
    run(lake, async {
        let path =
            format!("{}/namespaces/{}/tables", client.base_path().await?, percent::encode_namespace(&table.namespace));
        let response = client.call(Method::POST, path, request.to_string().into(), &what).await?;
        Ok(client.parse::<Value>(&what, &response)?["metadata"].clone())
    })
}

/// Waits for a catalog operation.
pub fn run<T>(lake: &LakeCatalog, operation: impl Future<Output = Result<T, LakeError>>) -> Result<T, LakeError> {
    note_outage(lake, runtime::handle().block_on(operation))
}

/// Logs the start and the end of an outage.
pub fn note_outage<T>(lake: &LakeCatalog, result: Result<T, LakeError>) -> Result<T, LakeError> {
    let problems = &lake.problems;
    match &result {
        Err(error @ LakeError::Unreachable { .. }) => problems.record(ProblemKind::Unreachable, error.message()),
        Err(error @ LakeError::Unauthorized { .. }) => problems.record(ProblemKind::Unauthorized, error.message()),
        _ => problems.answered(),
    }
    result
}
