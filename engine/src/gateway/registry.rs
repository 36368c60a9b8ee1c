//! The registered lakes, each with its token and its upstream catalog. This module contains no HTTP.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableId;
use coldfront_lake::rest::acknowledged::TableVersion;
use subtle::ConstantTimeEq;
use tokio::sync::OnceCell;

use super::heads::Heads;
use super::lease::Leases;
use super::missing::MissingNamespaces;
use super::problem::Problems;
use super::table_uuid::ExpectedUuids;
use super::upstream::Upstream;
use crate::metrics;

/// Bytes of randomness in a token.
const TOKEN_BYTES: usize = 32;

/// One registered lake.
pub struct Entry {
    pub id: String,
    pub token: String,
    pub upstream: Upstream,
    pub(super) leases: Leases,
    pub problems: Problems,
    /// The catalog's response to the request for its configuration.
    pub config: OnceCell<Bytes>,
    pub heads: Heads,
    pub bound: ExpectedUuids,
    pub missing: MissingNamespaces,
}

impl Entry {
    /// Whether the catalog returned an older state of a table than before. That is not an error for the embedded
    /// catalog, which gives each transaction its own state.
    pub fn is_behind(&self, shown: Option<&TableVersion>, namespace: &[String], table: &str) -> bool {
        self.upstream.client().is_behind(shown, namespace, table)
    }

    /// Whether the table's UUID differs from the one that PostgreSQL expects.
    pub fn is_other(&self, namespace: &[String], table: &str, uuid: Option<&str>) -> bool {
        self.bound.is_other(namespace, table, uuid)
    }

    /// Builds the error for a UUID mismatch.
    pub fn other_table(&self, namespace: &[String], table: &str) -> LakeError {
        self.upstream.catalog.other_table(&TableId::new(&namespace.join("."), table))
    }
}

/// All registered lakes.
pub struct Registry {
    /// The maximum age of cached table metadata.
    head_age: Duration,
    entries: RwLock<HashMap<String, Arc<Entry>>>,
    last_id: AtomicU64,
}

impl Registry {
    pub fn new(head_age: Duration) -> Self {
        Self { head_age, entries: RwLock::default(), last_id: AtomicU64::default() }
    }

    pub fn add(&self, upstream: Upstream) -> Result<Arc<Entry>, getrandom::Error> {
        // The embedded catalog gives each transaction the state of its own snapshot, which no cached response may replace.
        let head_age = if upstream.embedded().is_some() { Duration::ZERO } else { self.head_age };
        let entry = Arc::new(Entry {
            id: format!("l{}", self.last_id.fetch_add(1, Ordering::Relaxed) + 1),
            token: random_token()?,
            problems: Problems::new(upstream.address().to_owned()),
            upstream,
            leases: Leases::default(),
            config: OnceCell::new(),
            heads: Heads::new(head_age),
            bound: ExpectedUuids::default(),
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
    Ok(bytes.iter().map(|b| format!("{b:02x}")).collect())
}
