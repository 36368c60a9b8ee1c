//! Handles the requests of a statement that has a [`crate::raw::gateway::lease`].

use axum::body::{Body, Bytes};
use axum::http::{Method, Response, StatusCode};
use coldfront_core::ident::TableRef;
use coldfront_lake::embedded::is_staging_property;
use coldfront_lake::metadata::unknown;
use coldfront_lake::percent::decode_namespace;
use serde::Serialize;
use serde_json::{Value, json};

use super::forward::{forward, upstream_request};
use super::{ClientRequest, config, head, rewrite, schema_ids};
use crate::catalog::UpstreamRequest;
use crate::catalog::change::{CatalogChange, Effect};
use crate::catalog::error_model::error;
use crate::raw::gateway::KEEPS_UUID_BUCKETS;
use crate::raw::gateway::api::target::Route;
use crate::raw::gateway::lease::{Captured, State};
use crate::raw::gateway::registry::Entry;

type Outcome = Result<Response<Body>, Response<Body>>;

pub async fn answer(entry: &Entry, lease: &State, route: Route, mut incoming: ClientRequest) -> Outcome {
    rewrite::disable_compression(&mut incoming);
    if !incoming.method.is_safe() && route != Route::Tokens {
        return change(entry, lease, route, incoming).await;
    }
    Ok(match &route {
        // Attaching a lease needs no request to the catalog, except for the first time.
        Route::Config => {
            let fetch = async || {
                let request = upstream_request(incoming).await?;
                rewrite::fetch(entry, &route, request, &config::REWRITE).await.map(|(_, body)| body)
            };
            let body = entry.config.get_or_try_init(fetch).await?.clone();
            rewrite::finish(Ok((rewrite::json_head(), body)), &config::REWRITE).await
        }
        Route::Table { namespace, table } => {
            let table = TableRef::new(namespace.join("."), table);
            match lease.view.tables.get(&table) {
                Some(Some(metadata)) => match (unknown::restored(metadata), lease.view.metadata_files.get(&table)) {
                    (Some(complete), file) => show(entry, &known_to_duckdb(complete), file).await,
                    (None, file) => show(entry, &**metadata, file).await,
                },
                Some(None) => error(StatusCode::NOT_FOUND, "NoSuchTableException", "the table does not exist"),
                None => super::answer(entry, route, incoming).await,
            }
        }
        Route::Namespace { namespace } => match lease.view.namespaces.get(&namespace.join(".")) {
            Some(true) => ok(json!({"namespace": namespace, "properties": {}}).to_string().into()),
            Some(false) => error(StatusCode::NOT_FOUND, "NoSuchNamespaceException", "the namespace does not exist"),
            None => forward(entry, &route, incoming).await,
        },
        _ => super::answer(entry, route, incoming).await,
    })
}

async fn change(entry: &Entry, lease: &State, route: Route, incoming: ClientRequest) -> Outcome {
    let is_about_table =
        matches!(route, Route::Tables | Route::Table { .. } | Route::CommitTable { .. } | Route::CommitTransaction);
    if !is_about_table && entry.lake.embedded().is_some() {
        // The embedded catalog explains that it does not support the request.
        return Ok(forward(entry, &route, incoming).await);
    }
    let request = upstream_request(incoming).await?;
    let restored = schema_ids::put_back(&request.body);
    let body: Value = serde_json::from_slice(restored.as_deref().unwrap_or(&request.body)).unwrap_or_default();
    let has_content = request.method == Method::POST && !matches!(route, Route::CommitTransaction | Route::Other);
    let captured = match route {
        Route::Tables => return stage(entry, lease, request, &body).await,
        Route::Table { namespace, table } => Some(vec![Captured::Drop(TableRef::new(namespace.join("."), table))]),
        Route::CommitTable { namespace, table } => {
            commit(TableRef::new(namespace.join("."), table), &body).map(|commit| vec![commit])
        }
        Route::CommitTransaction => body["table-changes"].as_array().and_then(|changes| {
            changes.iter().map(|change| commit(table_of(&change["identifier"])?, change)).collect()
        }),
        route => effect(&route, &request, &body).map(|effect| {
            let UpstreamRequest { method, path_and_query: path, body, .. } = request;
            vec![Captured::Catalog(CatalogChange { method, path, body, effect })]
        }),
    };
    lease.captured().extend(captured.ok_or_else(malformed)?);
    let mut response = ok(if has_content { "{}".into() } else { Bytes::new() });
    *response.status_mut() = if has_content { StatusCode::OK } else { StatusCode::NO_CONTENT };
    Ok(response)
}

/// Forwards a staged creation, because the catalog chooses the table's location.
async fn stage(entry: &Entry, lease: &State, request: UpstreamRequest, body: &Value) -> Outcome {
    let namespace = decode_namespace(request.path_and_query.rsplit('/').nth(1).unwrap_or_default());
    let name = body["name"].as_str().filter(|_| body["stage-create"] == true).ok_or_else(malformed)?;
    let (_, response) = rewrite::fetch(entry, &Route::Tables, request, &head::REWRITE).await?;
    let metadata = serde_json::from_slice::<Value>(&response).unwrap_or_default()["metadata"].clone();
    // DuckDB commits the partition spec that it is shown.
    let mut shown = metadata.clone();
    if let Some(properties) = shown.as_object_mut().map(|all| all.entry("properties").or_insert(Value::Null)) {
        properties[KEEPS_UUID_BUCKETS] = "true".into();
    }
    let response = show(entry, &shown, None).await;
    lease.captured().push(Captured::Staged { table: TableRef::new(namespace.join("."), name), metadata });
    Ok(response)
}

fn commit(table: TableRef, change: &Value) -> Option<Captured> {
    let mut updates = change["updates"].as_array()?.clone();
    // For a new table, DuckDB commits all properties that it was shown, including those meant only for DuckDB.
    for properties in updates.iter_mut().filter_map(|update| update.get_mut("updates")?.as_object_mut()) {
        properties.retain(|key, value| key != KEEPS_UUID_BUCKETS && !is_staging_property(key, value));
    }
    Some(Captured::Commit {
        table,
        requirements: change["requirements"].as_array().cloned().unwrap_or_default(),
        updates,
    })
}

fn effect(route: &Route, request: &UpstreamRequest, body: &Value) -> Option<Effect> {
    Some(match route {
        Route::Namespaces => Effect::Namespace { name: namespace_of(body)?, exists: true },
        Route::Namespace { namespace } if request.method == Method::DELETE => {
            Effect::Namespace { name: namespace.join("."), exists: false }
        }
        _ if request.path_and_query.ends_with("/tables/rename") => {
            Effect::Rename { from: table_of(&body["source"])?, to: table_of(&body["destination"])? }
        }
        _ => Effect::None,
    })
}

fn namespace_of(object: &Value) -> Option<String> {
    Some(object["namespace"].as_array()?.iter().map(Value::as_str).collect::<Option<Vec<_>>>()?.join("."))
}

fn table_of(identifier: &Value) -> Option<TableRef> {
    Some(TableRef::new(namespace_of(identifier)?, identifier["name"].as_str()?))
}

/// DuckDB knows two more types than the engine does, but rejects even a sort order with an unknown transform.
fn known_to_duckdb(mut metadata: Value) -> Value {
    unknown::reduce(&mut metadata, &["variant", "geometry"]);
    let orders = metadata["sort-orders"].as_array_mut().into_iter().flatten();
    for keys in orders.filter_map(|order| order.get_mut("fields")?.as_array_mut()) {
        keys.retain(|key| key["transform"] != unknown::TRANSFORM);
    }
    metadata
}

/// Returns the response to loading a table with this metadata.
async fn show(entry: &Entry, metadata: &impl Serialize, file: Option<&String>) -> Response<Body> {
    let mut metadata = serde_json::to_vec(metadata).unwrap_or_default();
    if let Some(catalog) = entry.lake.embedded() {
        metadata = catalog.files.with_staging_path(metadata);
    }
    let file = file.map(|url| format!(r#""metadata-location":{},"#, json!(url))).unwrap_or_default();
    let body = [b"{", file.as_bytes(), br#""metadata":"#, &metadata[..], b"}"].concat();
    rewrite::finish(Ok((rewrite::json_head(), body.into())), &head::REWRITE).await
}

fn ok(body: Bytes) -> Response<Body> {
    Response::from_parts(rewrite::json_head(), Body::from(body))
}

fn malformed() -> Response<Body> {
    error(StatusCode::BAD_REQUEST, "BadRequestException", "the ColdFront gateway could not parse the request")
}
