//! Who may use the gateway and where their requests go: registration id to token and upstream.
//! It may not speak HTTP.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use coldfront_lake::rest::config::Config;
use subtle::ConstantTimeEq;
use tokio::sync::OnceCell;

use super::acknowledged::{Acknowledged, Shown};
use super::client::{ClientError, table_name};
use super::embedded;
use super::heads::Heads;
use super::missing::MissingNamespaces;
use super::observe::Commits;
use super::problem::Problems;
use super::purge::Purges;
use super::store::upstream::Upstream;
use super::table_uuid::BoundTables;
use crate::metrics;

/// Bytes of randomness in a token.
const TOKEN_BYTES: usize = 32;

/// One registered lake.
pub struct Entry {
    pub id: String,
    pub token: String,
    pub upstream: Upstream,
    pub commits: Commits,
    pub problems: Problems,
    pub acknowledged: Acknowledged,
    pub purges: Purges,
    pub heads: Heads,
    pub bound: BoundTables,
    pub missing: MissingNamespaces,
    /// What the catalog says of itself, once known; for the typed client.
    pub config: OnceCell<Config>,
}

impl Entry {
    /// Whether the catalog shows an older state of a table than before. The embedded one shows each transaction its own.
    pub fn is_behind(&self, shown: Option<&Shown>, namespace: &[String], table: &str) -> bool {
        self.upstream.embedded().is_none() && self.acknowledged.is_newer_than(shown, namespace, table)
    }

    /// Whether the catalog shows another table than the one that PostgreSQL's relation has.
    pub fn is_other(&self, namespace: &[String], table: &str, uuid: Option<&str>) -> bool {
        self.bound.is_other(namespace, table, uuid)
    }

    /// What is said of such a table.
    pub fn other_table(&self, namespace: &[String], table: &str) -> ClientError {
        let levels: Vec<&str> = namespace.iter().map(String::as_str).collect();
        let at = match self.upstream.embedded() {
            Some(_) => "the embedded Iceberg catalog".to_owned(),
            None => format!("the Iceberg catalog at {}", self.upstream.address()),
        };
        ClientError::OtherTable { at, what: table_name(&levels, table) }
    }

    /// A namespace as PostgreSQL knows it: the embedded catalog's requests have the number of a transaction behind it.
    pub fn plain(&self, namespace: &[String]) -> Vec<String> {
        match self.upstream.embedded() {
            Some(_) => vec![embedded::plain_namespace(&namespace.join(".")).to_owned()],
            None => namespace.to_vec(),
        }
    }
}

/// All registered lakes.
pub struct Registry {
    /// How old a table may be that reads see.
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
            commits: Commits::default(),
            acknowledged: Acknowledged::default(),
            purges: Purges::default(),
            heads: Heads::new(head_age),
            bound: BoundTables::default(),
            missing: MissingNamespaces::default(),
            config: OnceCell::new(),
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

    /// The entry named `id`, if `token` is its token. The comparison takes the same time whatever is wrong with it.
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
