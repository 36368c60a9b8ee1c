//! The catalog's configuration, which is fetched before any other request.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Deserialize;

use super::retry::Backoff;
use super::{Client, Request, Response};
use crate::error::Result;
use crate::error::answer::Answer;
use crate::percent;
use crate::store::vended::Properties;

/// The endpoint that commits several tables at once.
const COMMIT_TOGETHER: &str = "POST /v1/{prefix}/transactions/commit";

/// The response to a request for [`path`].
#[derive(Deserialize)]
pub struct Config {
    #[serde(default)]
    overrides: HashMap<String, serde_json::Value>,
    #[serde(default)]
    defaults: HashMap<String, serde_json::Value>,
    /// If the list is absent, the default list applies, which includes [`COMMIT_TOGETHER`].
    #[serde(default)]
    endpoints: Option<Vec<String>>,
}

/// Returns the path of a warehouse's configuration.
pub fn path(warehouse: &str) -> String {
    match warehouse {
        "" => "/v1/config".to_owned(),
        name => format!("/v1/config?warehouse={}", percent::encode(name)),
    }
}

impl Config {
    /// Returns `/v1`, or `/v1/{prefix}` if the catalog uses a prefix.
    pub fn base_path(&self) -> String {
        let prefix = self.overrides.get("prefix").or(self.defaults.get("prefix"));
        match prefix.and_then(|prefix| prefix.as_str()).filter(|prefix| !prefix.is_empty()) {
            // The prefix is already percent-encoded.
            Some(prefix) => format!("/v1/{prefix}"),
            None => "/v1".to_owned(),
        }
    }

    /// Returns true if the catalog can commit several tables atomically.
    pub fn commits_together(&self) -> bool {
        self.endpoints.as_ref().is_none_or(|known| known.iter().any(|endpoint| endpoint == COMMIT_TOGETHER))
    }
}

/// The configuration in use. A prefix may contain the warehouse's ID, which changes if the warehouse is re-created.
#[derive(Default)]
pub(super) struct KnownConfig(Mutex<Known>);

#[derive(Default)]
struct Known {
    current: Option<Arc<Config>>,
    /// The base paths that were replaced. DuckDB keeps the one that it got when it attached the catalog.
    former: HashSet<String>,
}

impl KnownConfig {
    /// Returns the properties that apply to every table. The database's own take precedence over the catalog's defaults.
    pub fn table_properties(&self, own: &Properties) -> Properties {
        let Some(config) = self.lock().current.clone() else { return Properties::new() };
        // The type and the key of an encryption must come from the same source.
        let is_set = |name: &str| own.contains_key(if name.starts_with("s3.sse.") { "s3.sse.type" } else { name });
        let all = config.defaults.iter().filter(|(name, _)| !is_set(name)).chain(&config.overrides);
        all.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Directs a read that has a former prefix to the current warehouse.
    pub fn update_prefix(&self, request: &mut Request) {
        let known = self.lock();
        if let (Some(base), Some(current)) = (base_of(request), &known.current)
            && request.method.is_safe()
            && known.former.contains(&base)
        {
            request.path_and_query.replace_range(..base.len(), &current.base_path());
        }
    }
}

fn base_of(request: &Request) -> Option<String> {
    request.path().split_once("/namespaces").map(|(base, _)| base.to_owned())
}

impl Client {
    /// Returns the catalog's configuration, which is kept until the catalog no longer knows the warehouse.
    pub(super) async fn config(&self) -> Result<Arc<Config>> {
        let current = self.config.lock().current.clone();
        match current {
            Some(config) => Ok(config),
            None => self.fetch_config().await,
        }
    }

    async fn fetch_config(&self) -> Result<Arc<Config>> {
        let what = format!("warehouse \"{}\"", self.warehouse());
        let request = self.request(Method::GET, path(self.warehouse()), Bytes::new());
        let response = self.send_with_retries(&request, Backoff::new(self.stores.profile)).await?;
        let config: Arc<Config> = Arc::new(self.parse(&what, &self.body_of(response, &what)?)?);
        self.config.lock().current = Some(config.clone());
        Ok(config)
    }

    /// Fetches the configuration again if a response says that the warehouse is missing. Returns true if the warehouse
    /// now has another prefix than the request.
    pub(super) async fn renew_config(&self, request: &Request, response: &Response) -> bool {
        let is_missing = response.status() == StatusCode::NOT_FOUND
            && (Answer::read(response).lacks_warehouse() || request.path().ends_with("/namespaces"));
        let Some(base) = base_of(request).filter(|_| is_missing) else { return false };
        let has_moved = self.fetch_config().await.is_ok_and(|config| config.base_path() != base);
        self.config.lock().former.extend(has_moved.then_some(base));
        has_moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prefix_of_the_warehouse_wins() {
        for (response, path) in [
            ("{}", "/v1"),
            (r#"{"defaults":{"prefix":"a"}}"#, "/v1/a"),
            (r#"{"defaults":{"prefix":"a"},"overrides":{"prefix":"b%2Fc"}}"#, "/v1/b%2Fc"),
            (r#"{"overrides":{"prefix":""}}"#, "/v1"),
        ] {
            assert_eq!(serde_json::from_str::<Config>(response).unwrap().base_path(), path);
        }
        assert_eq!(path("a b"), "/v1/config?warehouse=a%20b");
    }

    #[test]
    fn a_catalog_without_a_list_of_endpoints_has_them_all() {
        let commits_together = |response| serde_json::from_str::<Config>(response).unwrap().commits_together();
        assert!(commits_together("{}"));
        assert!(commits_together(r#"{"endpoints":["POST /v1/{prefix}/transactions/commit"]}"#));
        assert!(!commits_together(r#"{"endpoints":["GET /v1/config"]}"#));
    }
}
