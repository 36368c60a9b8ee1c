//! The catalog's configuration, which is fetched before any other request.

use std::collections::HashMap;

use serde::Deserialize;

use crate::percent;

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
