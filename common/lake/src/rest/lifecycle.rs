//! Adapts the creation, renaming and removal of tables to catalogs that implement only part of the protocol.
//!
//! Glue and S3 Tables cannot stage a creation. There the table is created immediately and empty, the commit that would
//! have created it becomes an ordinary commit, and a rollback drops the table again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::TryStreamExt;
use http::Method;
use serde_json::{Value, json};

use super::{Client, Request, TableCommit, TableId};
use crate::error::answer::Outcome;
use crate::error::{LakeError, Result};
use crate::percent;
use crate::store::object_url;

/// A part of a table's definition that one update adds and another one makes current.
struct Definition {
    add_action: &'static str,
    /// The key of the definition in the update that adds it.
    key: &'static str,
    set_action: &'static str,
    /// The key of the list of these definitions in the table's metadata.
    list: &'static str,
}

const DEFINITIONS: [Definition; 3] = [
    Definition { add_action: "add-schema", key: "schema", set_action: "set-current-schema", list: "schemas" },
    Definition { add_action: "add-spec", key: "spec", set_action: "set-default-spec", list: "partition-specs" },
    Definition {
        add_action: "add-sort-order",
        key: "sort-order",
        set_action: "set-default-sort-order",
        list: "sort-orders",
    },
];

/// The initial metadata of the tables that were created ahead of their transaction's commit.
#[derive(Default)]
pub(super) struct EarlyTables(Mutex<HashMap<TableId, Value>>);

impl EarlyTables {
    fn lock(&self) -> MutexGuard<'_, HashMap<TableId, Value>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record(&self, table: TableId, response: &[u8]) {
        if let Ok(response) = serde_json::from_slice::<Value>(response) {
            self.lock().insert(table, response["metadata"].clone());
        }
    }

    pub fn forget(&self, table: &TableId) -> Option<Value> {
        self.lock().remove(table)
    }

    /// Rewrites a commit that would create one of these tables, omitting what the table already has.
    pub fn adapt(&self, commit: &TableCommit) -> Option<TableCommit> {
        let created = self.lock().get(&commit.table).filter(|_| commit.creates())?.clone();
        let mut updates = commit.updates.clone();
        updates.retain(|update| match update["action"].as_str() {
            Some("assign-uuid" | "set-location") => false,
            Some("upgrade-format-version") => update["format-version"] != created["format-version"],
            _ => true,
        });
        for Definition { add_action, key, set_action, list } in DEFINITIONS {
            let mut is_changed = false;
            updates.retain(|update| {
                let adds = update["action"] == add_action;
                is_changed |= adds && update[key]["fields"] != created[list][0]["fields"];
                is_changed || !(adds || update["action"] == set_action)
            });
        }
        let requirements = vec![
            json!({"type": "assert-table-uuid", "uuid": created["table-uuid"]}),
            json!({"type": "assert-current-schema-id", "current-schema-id": created["current-schema-id"]}),
            json!({"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": null}),
        ];
        Some(TableCommit { table: commit.table.clone(), requirements, updates })
    }
}

impl Client {
    /// Adapts `request` if it creates a table. Returns the table if a staged creation became an immediate one.
    pub(super) fn adapt_creation(&self, request: &mut Request) -> Option<TableId> {
        let options = &self.options;
        if request.method != Method::POST || (options.stages_creation && options.base_location.is_none()) {
            return None;
        }
        let namespace = request.path().split_once("/namespaces/")?.1.strip_suffix("/tables")?;
        let mut body: Value = serde_json::from_slice(&request.body).ok()?;
        let table =
            TableId { namespace: percent::decode_namespace(namespace), name: body["name"].as_str()?.to_owned() };
        if let (Some(base), None | Some("")) = (&options.base_location, body["location"].as_str()) {
            // The random suffix keeps the table apart from a dropped or renamed one of the same name.
            let plain = |name: &str| name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            let (namespace, name) = (plain(&table.namespace.join("_")), plain(&table.name));
            body["location"] =
                object_url::join(base, &format!("{namespace}/{name}-{}", uuid::Uuid::new_v4().simple())).into();
        }
        let is_early = !options.stages_creation && body["stage-create"] == true;
        if is_early {
            body["stage-create"] = false.into();
        }
        request.body = body.to_string().into();
        is_early.then_some(table)
    }

    pub(crate) async fn abandon_creation(&self, table: &TableId) -> Result<()> {
        let Some(created) = self.early_tables.forget(table) else { return Ok(()) };
        let now = &self.parse::<Value>(&table.to_string(), &self.load(table).await?)?["metadata"];
        // Other clients could see the table, and may have replaced it or written to it.
        if now["table-uuid"] == created["table-uuid"] && now["snapshots"][0].is_null() {
            self.drop_table(table, true).await?;
        }
        Ok(())
    }

    /// Undoes the creation of a table. A purge can remove a whole directory, so it is requested only if the catalog
    /// demands one, as S3 Tables does. After any other error, the name may already belong to a different table.
    pub async fn drop_new_table(&self, table: &TableId) -> Result<()> {
        match self.drop_table(table, false).await {
            Err(ref error @ LakeError::Status { ref said, .. }) if error.is_unsupported() && mentions_purge(said) => {
                self.drop_table(table, true).await
            }
            result => result,
        }
    }

    /// Renames the table with the given UUID. Returns false if the catalog does not support or permit that.
    pub async fn rename_table(&self, from: &TableId, to: &TableId, uuid: &str) -> Result<bool> {
        let name = |table: &TableId| json!({"namespace": table.namespace, "name": table.name});
        let body = json!({"source": name(from), "destination": name(to)}).to_string();
        let path = format!("{}/tables/rename", self.base_path().await?);
        if let Err(error) = self.call(Method::POST, path, body.into(), &from.to_string()).await {
            // The response may have been lost, or a concurrent attempt may have succeeded.
            if self.metadata(to).await?["table-uuid"] != uuid {
                let is_refusal = matches!(
                    error,
                    LakeError::Status { outcome: Outcome::Refused, .. }
                        | LakeError::Forbidden { .. }
                        | LakeError::NotFound { .. }
                );
                tracing::warn!(table = %from, %error, "could not rename a table");
                return if is_refusal { Ok(false) } else { Err(error) };
            }
        }
        self.acknowledged.dropped(&from.namespace, &from.name);
        Ok(true)
    }

    /// Returns the metadata of a table, or null if it does not exist.
    async fn metadata(&self, table: &TableId) -> Result<Value> {
        match self.load(table).await {
            Err(LakeError::NotFound { .. }) => Ok(Value::Null),
            response => Ok(self.parse::<Value>(&table.to_string(), &response?)?["metadata"].take()),
        }
    }

    /// Drops a table with its files. Returns false if the data was removed but the catalog still lists the table.
    pub async fn purge_table(&self, table: &TableId) -> Result<bool> {
        let Err(error) = self.drop_table(table, true).await else { return Ok(true) };
        if !matches!(&error, LakeError::Status { said, .. } if error.is_catalog_fault() && said.starts_with("failed to delete table ("))
        {
            return Err(error);
        }
        // SeaweedFS stores a catalog entry on the directory of the same name. It cannot drop a renamed table while a
        // new table has the former name, even though the new table's files are in a directory with a random suffix.
        let metadata = self.metadata(table).await?;
        let location = metadata["location"].as_str().unwrap_or_default();
        let Some((_, former_name)) = location.rsplit_once('/') else { return Err(error) };
        let successor = self.metadata(&TableId { name: former_name.to_owned(), ..table.clone() }).await?;
        if !successor["location"].as_str().is_some_and(|other| other.starts_with(&format!("{location}-"))) {
            return Err(error);
        }
        for kind in ["data", "metadata"] {
            let directory = object_url::join(location, kind);
            let mut files: Vec<String> = self.stores.list(&directory)?.map_ok(|(url, _)| url).try_collect().await?;
            files.retain(|url| !url.ends_with(".metadata.json"));
            self.stores.remove_all(&files).await?;
        }
        Ok(false)
    }

    pub(crate) async fn drop_table(&self, table: &TableId, purge: bool) -> Result<()> {
        let (path, what) = (self.table_path(table).await?, table.to_string());
        let send =
            |purge: bool| self.call(Method::DELETE, format!("{path}?purgeRequested={purge}"), Bytes::new(), &what);
        match send(purge).await {
            // Glue never purges, and Polaris does so only if it is configured to.
            Err(ref error @ (LakeError::Status { ref said, .. } | LakeError::Forbidden { ref said, .. }))
                if purge
                    && mentions_purge(said)
                    && (error.is_unsupported() || matches!(error, LakeError::Forbidden { .. })) =>
            {
                let loaded = self.parse::<Value>(&what, &self.load(table).await?)?;
                send(false).await?;
                let location = loaded["metadata"]["location"].as_str();
                tracing::warn!(%table, location, reason = said, "the catalog does not purge; the dropped table's files remain");
            }
            result => drop(result?),
        }
        self.acknowledged.dropped(&table.namespace, &table.name);
        Ok(())
    }
}

/// Catalogs have no error type for a purge that they demand or refuse.
fn mentions_purge(said: &str) -> bool {
    said.to_lowercase().contains("purge")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coldfront_core::frame::Lake;

    use super::*;
    use crate::net::Profile;
    use crate::store::Stores;

    /// Returns true if the table is dropped from a catalog that accepts a purge and fails any other drop.
    async fn is_purged_after(status: u16, message: &'static str) -> bool {
        let lake = Lake { catalog_uri: "http://127.0.0.1:1".to_owned(), ..Lake::default() };
        let client = Client::new(
            Arc::new(Stores::new(&lake, Profile::Batch)),
            Some(Box::new(move |request: Request| {
                let status = if request.path_and_query.ends_with("purgeRequested=false") { status } else { 200 };
                let body = Bytes::from(json!({"error": {"message": message}}).to_string());
                Box::pin(async move { http::Response::builder().status(status).body(body).unwrap() })
            })),
        );
        client.unwrap().drop_new_table(&TableId::new("n", "t")).await.is_ok()
    }

    #[tokio::test]
    async fn a_new_table_is_purged_only_on_demand() {
        assert!(is_purged_after(400, "S3 Tables only supports dropping tables with purge enabled.").await);
        for (status, message) in [(400, "bad request"), (403, "denied"), (404, "missing"), (503, "purge queue is full")]
        {
            assert!(!is_purged_after(status, message).await, "{status}");
        }
    }
}
