//! The engine's access to the catalog of a lake, which is a REST catalog or the embedded one.

pub mod change;
pub mod client;
pub mod embedded;
pub mod error_model;
mod heads;
pub mod problem;
pub mod table;
mod table_uuid;

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::http::Response;
use coldfront_core::frame::{Lake, TableIdentity};
use coldfront_core::ident::TableRef;
use coldfront_lake::catalog::{Catalog, TableId};
use coldfront_lake::error::answer::Answer;
use coldfront_lake::error::rest::ConfigError;
pub use coldfront_lake::error::rest::SendError as UpstreamError;
pub use coldfront_lake::rest::Request as UpstreamRequest;
use coldfront_lake::rest::acknowledged::TableVersion;
use coldfront_lake::rest::{Client, LocalCatalog};
use coldfront_lake::store::Stores;
use coldfront_lake::{LakeError, Profile};

use crate::runtime;
use heads::Heads;
pub use heads::NEVER_EXPIRES;
use problem::{Problem, ProblemKind, Problems};
use table_uuid::ExpectedUuids;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("no Iceberg catalog is configured: set coldfront.catalog_url")]
    NoCatalog,
    #[error(transparent)]
    CatalogUri(#[from] ConfigError),
}

/// The catalog of one lake, with what the engine remembers about it.
pub struct LakeCatalog {
    catalog: Catalog,
    embedded: Option<Arc<embedded::Catalog>>,
    pub problems: Problems,
    pub heads: Heads,
    bound: ExpectedUuids,
    /// The tables that had an index in PostgreSQL when they were last written.
    indexed: Mutex<HashSet<TableRef>>,
}

impl LakeCatalog {
    /// Reads may use table metadata that is up to `head_age` old. The catalog is not contacted: the first request
    /// reveals a wrong address or credential.
    pub fn open(lake: &Lake, head_age: Duration) -> Result<Arc<Self>, OpenError> {
        if lake.catalog_uri.trim().is_empty() {
            return Err(OpenError::NoCatalog);
        }
        let _entered = runtime::handle().enter();
        let stores = Arc::new(Stores::new(lake, Profile::Interactive));
        let embedded = lake.is_embedded().then(|| embedded::Catalog::new(&stores));
        let client = Client::new(stores, embedded.clone().map(local))?;
        let opened = Arc::new(Self {
            problems: Problems::new(client.address().to_owned()),
            catalog: Catalog::with_client(client),
            // In the embedded catalog, each transaction sees the state of its own snapshot.
            heads: Heads::new(if embedded.is_some() { Duration::ZERO } else { head_age }),
            embedded,
            bound: ExpectedUuids::default(),
            indexed: Mutex::default(),
        });
        tokio::spawn(heads::keep_fresh(Arc::downgrade(&opened)));
        Ok(opened)
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub fn client(&self) -> &Client {
        self.catalog.client()
    }

    /// Returns the catalog's `host:port`, for messages.
    pub fn address(&self) -> &str {
        self.client().address()
    }

    /// Classifies and describes a response with status 401 or 403.
    pub fn rejection(&self, answer: &Answer) -> (ProblemKind, String) {
        if self.embedded.is_some() {
            return (ProblemKind::StoreForbidden, self.client().said(answer));
        }
        let error = self.client().error(answer, "this request");
        let kind = match error {
            LakeError::Anonymous { .. } => ProblemKind::Anonymous,
            LakeError::Unauthorized { .. } => ProblemKind::Unauthorized,
            _ => ProblemKind::Forbidden,
        };
        (kind, error.message())
    }

    pub fn embedded(&self) -> Option<&Arc<embedded::Catalog>> {
        self.embedded.as_ref()
    }

    /// Whether reads may use cached table metadata.
    pub fn caches_heads(&self) -> bool {
        self.heads.is_enabled()
    }

    /// Whether a read of a table would use cached metadata now.
    pub fn has_cached_head(&self, table: &TableRef) -> bool {
        self.heads.get(&(table.namespace.clone(), table.name.clone())).is_some()
    }

    /// Clears the cache of table metadata.
    pub fn forget_heads(&self) {
        self.heads.forget();
    }

    /// Records the expected UUID of each table for subsequent requests.
    pub fn bind(&self, tables: Vec<TableIdentity>) {
        self.bound.tell(tables);
    }

    pub fn set_indexed(&self, table: TableRef, is_indexed: bool) {
        let mut indexed = self.indexed.lock().unwrap_or_else(PoisonError::into_inner);
        if is_indexed {
            indexed.insert(table);
        } else {
            indexed.remove(&table);
        }
    }

    pub fn is_indexed(&self, table: &TableRef) -> bool {
        self.indexed.lock().unwrap_or_else(PoisonError::into_inner).contains(table)
    }

    /// Returns an error if `uuid` is not the expected UUID of the table.
    pub fn refuse_other(&self, table: &TableRef, uuid: &str) -> Result<(), LakeError> {
        let (namespace, name) = ([table.namespace.clone()], table.name.as_str());
        match self.is_other(&namespace, name, Some(uuid)) {
            true => Err(self.other_table(&namespace, name)),
            false => Ok(()),
        }
    }

    /// Returns the latest catalog problem, if it occurred at or after `since`. DuckDB discards the body of many error
    /// responses, so error messages take the cause from here.
    pub fn problem_since(&self, since: Instant) -> Option<Problem> {
        self.problems.since(since)
    }

    /// Whether the catalog returned an older state of a table than before. That is not an error for the embedded
    /// catalog, which gives each transaction its own state.
    pub fn is_behind(&self, shown: Option<&TableVersion>, namespace: &[String], table: &str) -> bool {
        self.client().is_behind(shown, namespace, table)
    }

    /// Whether the table's UUID differs from the one that PostgreSQL expects.
    pub fn is_other(&self, namespace: &[String], table: &str, uuid: Option<&str>) -> bool {
        self.bound.is_other(namespace, table, uuid)
    }

    /// Builds the error for a UUID mismatch.
    pub fn other_table(&self, namespace: &[String], table: &str) -> LakeError {
        self.catalog.other_table(&TableId::new(&namespace.join("."), table))
    }
}

fn local(catalog: Arc<embedded::Catalog>) -> LocalCatalog {
    Box::new(move |request| {
        let catalog = catalog.clone();
        Box::pin(async move {
            let (head, content) = catalog.answer(request).await.into_parts();
            // The body is already in memory, so reading it cannot fail.
            Response::from_parts(head, axum::body::to_bytes(content, usize::MAX).await.unwrap_or_default())
        })
    })
}
