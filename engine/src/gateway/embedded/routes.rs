//! Routes the subset of the Iceberg REST protocol that DuckDB and the engine use.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Method, Response, StatusCode};
use coldfront_core::ident::TableRef;
use coldfront_lake::rest::percent::{decode, decode_namespace};
use serde::Deserialize;
use serde_json::{Value, json};

use super::commit::{Change, Creation};
use super::{Catalog, Refusal, names};

/// A commit to several tables.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Transaction {
    table_changes: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    identifier: Identifier,
    #[serde(flatten)]
    change: Change,
}

#[derive(Deserialize)]
struct Identifier {
    namespace: Vec<String>,
    name: String,
}

pub fn serve(catalog: &Catalog, method: &Method, path_and_query: &str, body: &[u8]) -> Result<Response<Body>, Refusal> {
    let (path, query) = path_and_query.split_once('?').unwrap_or((path_and_query, ""));
    let parts: Vec<&str> = path.strip_prefix("/v1/").unwrap_or(path).split('/').collect();
    match (method.as_str(), &parts[..]) {
        ("GET", ["config"]) => Ok(json_response(&json!({"defaults": {}, "overrides": {}}))),
        ("GET", ["namespaces"]) => Ok(json_response(&json!({"namespaces": []}))),
        // Namespaces are stored in PostgreSQL, which has already resolved this one.
        ("GET" | "HEAD", ["namespaces", namespace]) => {
            Ok(json_response(&json!({"namespace": decode_namespace(namespace), "properties": {}})))
        }
        ("GET", ["namespaces", _, "tables"]) => Ok(json_response(&json!({"identifiers": []}))),
        ("POST", ["namespaces", namespace, "tables"]) => create(catalog, &decode_namespace(namespace), body),
        ("GET" | "HEAD", ["namespaces", namespace, "tables", table]) => {
            let (number, table) = table_of(&decode_namespace(namespace), &decode(table))?;
            let at = catalog.leases().get(number).and_then(|state| state.tables.get(&table).cloned());
            let at = at.ok_or_else(|| Refusal::no_table(&table.name))?;
            loaded(Some(&at), &catalog.files.with_staging_path(catalog.files.read(&at)?))
        }
        ("POST", ["namespaces", namespace, "tables", table]) => {
            let (number, table) = table_of(&decode_namespace(namespace), &decode(table))?;
            let metadata = catalog.commit(number, &table, parse(body)?)?;
            loaded(None, &catalog.files.with_staging_path(metadata))
        }
        ("DELETE", ["namespaces", namespace, "tables", table]) => {
            let (number, table) = table_of(&decode_namespace(namespace), &decode(table))?;
            let purge = query.split('&').any(|part| part.eq_ignore_ascii_case("purgeRequested=true"));
            catalog.drop_table(number, &table, purge)?;
            Ok(no_content())
        }
        ("POST", ["transactions", "commit"]) => {
            for Named { identifier, change } in parse::<Transaction>(body)?.table_changes {
                let (number, table) = table_of(&identifier.namespace, &identifier.name)?;
                catalog.commit(number, &table, change)?;
            }
            Ok(no_content())
        }
        _ => Err(Refusal::new(
            StatusCode::NOT_ACCEPTABLE,
            "UnsupportedOperationException",
            format!("the embedded catalog does not support {method} {path}"),
        )),
    }
}

fn create(catalog: &Catalog, namespace: &[String], body: &[u8]) -> Result<Response<Body>, Refusal> {
    let creation: Creation = parse(body)?;
    let (number, table) = table_of(namespace, &creation.name)?;
    let metadata = catalog.stage(number, &table, creation)?;
    let staged = parse::<Value>(body)?["stage-create"] == true;
    if !staged {
        catalog.commit(number, &table, parse(br#"{"requirements": [{"type": "assert-create"}], "updates": []}"#)?)?;
    }
    let metadata = serde_json::to_vec(&metadata).map_err(|e| Refusal::broken(e.to_string()))?;
    loaded(None, &catalog.files.with_staging_path(metadata))
}

/// Returns the number of the requesting transaction and the table's real name.
fn table_of(namespace: &[String], name: &str) -> Result<(u32, TableRef), Refusal> {
    let namespace = namespace.join(".");
    let Some((namespace, number)) = names::split(&namespace) else {
        return Err(Refusal::no_table(&format!("{namespace}.{name}")));
    };
    Ok((number, TableRef::new(namespace, name)))
}

fn parse<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    serde_json::from_slice(body).map_err(|e| Refusal::bad_request(format!("invalid request: {e}")))
}

/// Builds a load-table response. The metadata is included verbatim.
fn loaded(location: Option<&str>, metadata: &[u8]) -> Result<Response<Body>, Refusal> {
    let location = location.map(|at| format!("\"metadata-location\":{},", json!(at))).unwrap_or_default();
    let body = [b"{", location.as_bytes(), b"\"config\":{},\"metadata\":", metadata, b"}"].concat();
    Ok(with_type(Response::new(Body::from(body))))
}

fn json_response(value: &Value) -> Response<Body> {
    with_type(Response::new(Body::from(value.to_string())))
}

fn with_type(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
