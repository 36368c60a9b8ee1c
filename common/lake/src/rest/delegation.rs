//! Applies the configuration that the catalog returns with a table: requests storage credentials, passes them to the
//! object stores, and renews them. A table may also have a token of its own.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use coldfront_core::frame::Storage;
use http::{HeaderValue, Method};
use serde_json::Value;

use super::auth::Authenticator;
use super::oauth::bearer;
use super::{Client, Request};
use crate::error::LakeError;
use crate::percent;
use crate::store::vended::{Grant, Vendor};

const STAGED_MAX: usize = 256;
/// The properties that matter even with configured credentials. A response without them need not be parsed.
const ALWAYS_APPLIED: [&str; 3] = ["s3.sse.", "scan-planning-mode", "\"token\""];

/// The most recent staged creations, newest first: each table's path, and a request body that stages it again.
pub(super) type StagedRequests = Mutex<VecDeque<(String, Bytes)>>;

impl Client {
    /// If the response to `request` will contain a table's storage properties, returns the path of that table and asks
    /// for credentials if the lake uses vended ones.
    pub(super) fn request_delegation(&self, request: &mut Request) -> Option<String> {
        let (base, rest) = request.path().split_once("/namespaces/")?;
        let segments: Vec<&str> = rest.split('/').collect();
        let name = match (request.method.as_str(), &segments[1..]) {
            ("GET", ["tables", name] | ["tables", name, "credentials"]) => (*name).to_owned(),
            ("POST", ["tables" | "register"]) => {
                percent::encode(serde_json::from_slice::<Value>(&request.body).ok()?["name"].as_str()?)
            }
            _ => return None,
        };
        let path = format!("{base}/namespaces/{}/tables/{name}", segments[0]);
        if matches!(self.stores.lake.storage, Some(Storage::Vended { .. })) {
            // Lakekeeper falls back on remote signing by itself, and not every catalog accepts a list here.
            request.headers.insert("x-iceberg-access-delegation", HeaderValue::from_static("vended-credentials"));
        }
        Some(path)
    }

    pub(super) fn record_delegation(&self, table_path: String, request: &Request, response: &[u8]) {
        let (lake, vended) = (&self.stores.lake, &self.stores.vended);
        let is_vended = matches!(lake.storage, Some(Storage::Vended { .. }) | None);
        let common = self.config.table_properties(&lake.properties);
        let matters = |text: &str| ALWAYS_APPLIED.iter().any(|name| text.contains(name));
        if is_vended
            || str::from_utf8(response).is_ok_and(matters)
            || common.keys().any(|name| matters(name))
            || vended.of_table(&table_path).is_some()
        {
            vended.record(&table_path, common, response);
        }
        if is_vended {
            let mut staged = self.staged.lock().unwrap_or_else(PoisonError::into_inner);
            staged.retain(|(path, _)| *path != table_path);
            if let Some(body) = with_assigned_location(&request.body, response) {
                staged.push_front((table_path, body));
                staged.truncate(STAGED_MAX);
            }
        }
    }

    /// Returns the `Authorization` value that the catalog has issued for the table with this path.
    pub(crate) fn table_token(&self, table_path: &str) -> Option<HeaderValue> {
        self.token_of(&*self.stores.vended.of_table(table_path)?)
    }

    /// A table is loaded with the catalog's credentials, which renews its token. A drop concerns its namespace.
    pub(super) fn token_for(&self, request: &Request) -> Option<HeaderValue> {
        match request.method {
            Method::POST => self.table_token(request.path()),
            _ => self.table_token(request.path().strip_suffix("/credentials")?),
        }
    }

    pub(super) fn token_of(&self, grant: &Grant) -> Option<HeaderValue> {
        bearer(grant.properties.get("token")?).filter(|_| !matches!(self.auth, Authenticator::Cloud { .. }))
    }

    fn staged_request(&self, table_path: &str) -> Option<Bytes> {
        let staged = self.staged.lock().unwrap_or_else(PoisonError::into_inner);
        staged.iter().find(|(path, _)| path == table_path).map(|(_, body)| body.clone())
    }
}

/// Adds the location that the catalog chose to the body of a staged creation. Returns `None` for other requests.
fn with_assigned_location(request: &[u8], response: &[u8]) -> Option<Bytes> {
    let mut body = serde_json::from_slice::<Value>(request).ok().filter(|body| body["stage-create"] == true)?;
    body["location"] = serde_json::from_slice::<Value>(response).ok()?["metadata"]["location"].clone();
    Some(body.to_string().into())
}

#[async_trait]
impl Vendor for Client {
    async fn reload(&self, table_path: &str) -> Result<(), String> {
        let (tables, name) = table_path.rsplit_once('/').unwrap_or_default();
        let what = format!("table \"{}\"", percent::decode(name));
        let mut result = self.get(table_path.to_owned(), &what).await;
        // A staged table cannot be loaded. A catalog that remembers it has a credentials endpoint; one that does not
        // remember it can stage it again.
        if matches!(result, Err(LakeError::NotFound { .. })) {
            result = self.get(format!("{table_path}/credentials"), &what).await;
            if result.as_ref().is_err_and(LakeError::is_refusal)
                && let Some(body) = self.staged_request(table_path)
            {
                result = self.call(Method::POST, tables.to_owned(), body, &what).await;
            }
        }
        result.map(drop).map_err(|error| error.message())
    }

    async fn sign(&self, grant: &Grant, request: String) -> Result<http::Response<String>, String> {
        self.request_signature(grant, request).await
    }
}
