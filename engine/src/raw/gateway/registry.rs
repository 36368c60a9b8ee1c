//! The registered lakes, each with its token and its upstream catalog.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use axum::body::Body;
use axum::http::Response;
use bytes::Bytes;
use coldfront_lake::rest::config;
use subtle::ConstantTimeEq;
use tokio::sync::OnceCell;

use super::lease::Leases;
use super::missing::MissingNamespaces;
use crate::catalog::{LakeCatalog, UpstreamError, UpstreamRequest};
use crate::metrics;

/// Bytes of randomness in a token.
const TOKEN_BYTES: usize = 32;

/// One registered lake.
pub struct Entry {
    pub id: String,
    pub token: String,
    pub lake: Arc<LakeCatalog>,
    pub(super) leases: Leases,
    /// The catalog's response to the request for its configuration.
    pub config: OnceCell<Bytes>,
    pub missing: MissingNamespaces,
}

impl Entry {
    pub async fn send(&self, mut request: UpstreamRequest) -> Result<Response<Body>, UpstreamError> {
        // DuckDB knows the warehouse only by a placeholder name.
        if request.path_and_query.starts_with("/v1/config?") {
            request.path_and_query = config::path(self.lake.client().warehouse());
        }
        Ok(self.lake.client().send(request).await?.map(Body::from))
    }
}

/// All registered lakes.
#[derive(Default)]
pub struct Registry {
    entries: RwLock<HashMap<String, Arc<Entry>>>,
    last_id: AtomicU64,
}

impl Registry {
    pub fn add(&self, lake: Arc<LakeCatalog>) -> Result<Arc<Entry>, getrandom::Error> {
        let entry = Arc::new(Entry {
            id: format!("l{}", self.last_id.fetch_add(1, Ordering::Relaxed) + 1),
            token: random_token()?,
            lake,
            leases: Leases::default(),
            config: OnceCell::new(),
            missing: MissingNamespaces::default(),
        });
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        entries.insert(entry.id.clone(), entry.clone());
        ::metrics::gauge!(metrics::GATEWAY_REGISTRATIONS).set(entries.len() as f64);
        Ok(entry)
    }

    pub fn remove(&self, id: &str) {
        let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        entries.remove(id);
        ::metrics::gauge!(metrics::GATEWAY_REGISTRATIONS).set(entries.len() as f64);
    }

    /// Returns the entry `id` if `token` matches. The comparison takes constant time.
    pub fn authenticate(&self, id: &str, token: &[u8]) -> Option<Arc<Entry>> {
        let entry = self.entries.read().unwrap_or_else(PoisonError::into_inner).get(id).cloned()?;
        bool::from(entry.token.as_bytes().ct_eq(token)).then_some(entry)
    }
}

fn random_token() -> Result<String, getrandom::Error> {
    let mut bytes = [0; TOKEN_BYTES];
    getrandom::fill(&mut bytes)?;
    Ok(hex::encode(bytes))
}
