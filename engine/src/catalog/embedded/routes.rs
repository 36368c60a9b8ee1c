//! The part of the Iceberg REST protocol that a lease does not answer itself.

use std::collections::HashMap;

use axum::http::{Method, StatusCode};
use coldfront_lake::percent::{decode, decode_namespace};
use iceberg::spec::{FormatVersion, Schema, SortOrder, TableMetadata, TableMetadataBuilder, UnboundPartitionSpec};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Catalog, Refusal};

/// The body of a request to create a table.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Creation {
    name: String,
    schema: Schema,
    partition_spec: Option<UnboundPartitionSpec>,
    write_order: Option<SortOrder>,
    #[serde(default)]
    properties: HashMap<String, String>,
}

pub fn serve(catalog: &Catalog, method: &Method, path_and_query: &str, body: &[u8]) -> Result<Value, Refusal> {
    let path = path_and_query.split('?').next().unwrap_or_default();
    let parts: Vec<&str> = path.strip_prefix("/v1/").unwrap_or(path).split('/').collect();
    match (method.as_str(), &parts[..]) {
        ("GET", ["config"]) => Ok(json!({"defaults": {}, "overrides": {}})),
        ("GET", ["namespaces"]) => Ok(json!({"namespaces": []})),
        // Namespaces are rows in PostgreSQL, so any namespace is assumed to exist.
        ("GET" | "HEAD", ["namespaces", namespace]) => {
            Ok(json!({"namespace": decode_namespace(namespace), "properties": {}}))
        }
        ("GET", ["namespaces", _, "tables"]) => Ok(json!({"identifiers": []})),
        ("POST", ["namespaces", namespace, "tables"]) => {
            let creation = serde_json::from_slice(body)
                .map_err(|e| Refusal::bad_request(format!("could not parse the request: {e}")))?;
            Ok(json!({"config": {}, "metadata": stage(catalog, &decode_namespace(namespace).join("."), creation)?}))
        }
        ("GET" | "HEAD", ["namespaces", _, "tables", table]) => Err(Refusal::no_table(&decode(table))),
        _ => Err(Refusal::new(
            StatusCode::NOT_ACCEPTABLE,
            "UnsupportedOperationException",
            format!("the embedded catalog does not support {method} {path}"),
        )),
    }
}

/// Returns the metadata of a new table, and creates its directories.
fn stage(catalog: &Catalog, namespace: &str, creation: Creation) -> Result<TableMetadata, Refusal> {
    let Creation { name, schema, partition_spec, write_order, mut properties } = creation;
    // An earlier table may have had the same name, and its files may still be needed.
    let location = catalog.files.new_location(namespace, &name, &mut properties);
    let format = match properties.remove("format-version").as_deref() {
        None | Some("2") => FormatVersion::V2,
        Some(other) => return Err(Refusal::bad_request(format!("format version {other} is not supported"))),
    };
    let spec = partition_spec.unwrap_or_else(|| UnboundPartitionSpec::builder().build());
    let order = write_order.unwrap_or_else(SortOrder::unsorted_order);
    let built = TableMetadataBuilder::new(schema, spec, order, location.clone(), format, properties)
        .and_then(TableMetadataBuilder::build)
        .map_err(|e| Refusal::bad_request(format!("table {name}: {}", e.message())))?;
    catalog.files.make_table(&location)?;
    Ok(built.metadata)
}
