//! The Iceberg REST gateway: one loopback address through which every Iceberg client of this node reaches the catalog.
//!
//! Each DuckDB instance registers its lake and gets its own URL prefix and bearer token. Requests to that prefix are
//! forwarded to the lake's catalog with the lake's credentials. The gateway runs on its own threads. Its public
//! functions block, and must not be called from an async runtime.
//!
//! The gateway never sends a commit: a [`lease`] captures it for the transaction.
//!
//! `api` implements HTTP and routing, `handlers` the operations, and `upstream` the connection to the catalog. None of
//! them depends on DuckDB or PostgreSQL, and credentials are written only into upstream requests.

mod api;
pub mod client;
pub mod embedded;
mod handlers;
mod heads;
pub mod lease;
mod missing;
pub mod problem;
mod registry;
mod table;
mod table_uuid;
mod upstream;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coldfront_core::frame::{Lake, TableIdentity};
use coldfront_core::ident::TableRef;
use coldfront_lake::LakeError;
use coldfront_lake::Profile;
use coldfront_lake::catalog::Catalog;
use coldfront_lake::rest::error::ConfigError;
use coldfront_lake::store::Stores;
use tokio::net::TcpListener;
use tokio::runtime::{Handle, Runtime};

pub use heads::NEVER_EXPIRES;
use missing::MissingNamespaces;
use problem::Problem;
use registry::{Entry, Registry};
use upstream::Upstream;

/// The runtime has a thread for each core, within these limits. It also decrypts responses and encodes Parquet.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 16;

/// Why the gateway could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("could not start the threads of the Iceberg gateway")]
    Runtime(#[source] std::io::Error),
    #[error("could not listen on a loopback port for the Iceberg gateway")]
    Listen(#[source] std::io::Error),
}

/// Why a lake could not be registered.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error("no Iceberg catalog is configured: set coldfront.lakekeeper_endpoint")]
    NoCatalog,
    #[error(transparent)]
    CatalogUri(#[from] ConfigError),
    #[error("could not generate a random gateway token")]
    Random,
}

/// A shared handle to a running gateway, which stops when the last clone and the last [`Registration`] are dropped.
#[derive(Clone)]
pub struct Gateway {
    shared: Arc<Shared>,
}

struct Shared {
    /// Present until dropped.
    runtime: Option<Runtime>,
    registry: Arc<Registry>,
    address: SocketAddr,
}

impl Gateway {
    /// Starts the gateway on an ephemeral loopback port.
    pub fn start() -> Result<Self, StartError> {
        Self::start_with(Duration::ZERO)
    }

    /// Like [`Self::start`], but reads may use table metadata that is up to `head_age` old.
    pub fn start_with(head_age: Duration) -> Result<Self, StartError> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(std::thread::available_parallelism().map_or(0, usize::from).clamp(THREADS_MIN, THREADS_MAX))
            .thread_name("gateway")
            .enable_all()
            .build()
            .map_err(StartError::Runtime)?;
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).map_err(StartError::Listen)?;
        let address = listener.local_addr().map_err(StartError::Listen)?;
        let registry = Arc::new(Registry::new(head_age));
        runtime.spawn(api::serve::serve(listener, registry.clone()));
        tracing::info!(%address, "Iceberg gateway is listening");
        Ok(Self { shared: Arc::new(Shared { runtime: Some(runtime), registry, address }) })
    }

    /// Returns the runtime on which all requests to catalogs and object stores run.
    pub fn runtime(&self) -> Handle {
        self.shared.runtime.as_ref().expect("the runtime lives as long as the gateway").handle().clone()
    }

    /// Registers a lake for use by DuckDB. Table histories are rewritten for DuckDB, so no other client may use the
    /// endpoint. The catalog is not contacted: the first request reveals a wrong address or credential.
    pub fn register(&self, lake: &Lake) -> Result<Registration, RegisterError> {
        if lake.catalog_uri.trim().is_empty() {
            return Err(RegisterError::NoCatalog);
        }
        let _entered = self.shared.runtime.as_ref().map(Runtime::enter);
        let upstream = Upstream::new(Arc::new(Stores::new(lake, Profile::Interactive)))?;
        let entry = self.shared.registry.add(upstream).map_err(|_| RegisterError::Random)?;
        self.runtime().spawn(heads::keep_fresh(Arc::downgrade(&entry)));
        Ok(Registration {
            id: entry.id.clone(),
            endpoint: format!("http://{}/{}", self.shared.address, entry.id),
            token: entry.token.clone(),
            entry,
            shared: self.shared.clone(),
        })
    }
}

/// A lake's endpoint in the gateway. Dropping it invalidates the URL and the token.
pub struct Registration {
    pub id: String,
    /// Base URL for Iceberg REST clients, without `/v1`.
    pub endpoint: String,
    /// The bearer token that [`Self::endpoint`] requires.
    pub token: String,
    entry: Arc<Entry>,
    shared: Arc<Shared>,
}

impl Registration {
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.entry.upstream.catalog
    }

    /// Returns the namespaces that DuckDB may have cached as missing.
    pub fn missing(&self) -> &MissingNamespaces {
        &self.entry.missing
    }

    /// Whether reads may use cached table metadata.
    pub fn caches_heads(&self) -> bool {
        self.entry.heads.is_enabled()
    }

    /// Whether a read of a table would use cached metadata now.
    pub fn has_cached_head(&self, table: &TableRef) -> bool {
        self.entry.heads.get(&(table.namespace.clone(), table.name.clone())).is_some()
    }

    /// Clears the cache of table metadata.
    pub fn forget_heads(&self) {
        self.entry.heads.forget();
    }

    /// Records the expected UUID of each table for subsequent requests.
    pub fn bind(&self, tables: Vec<TableIdentity>) {
        self.entry.bound.tell(tables);
    }

    /// Returns an error if `uuid` is not the expected UUID of the table.
    pub fn refuse_other(&self, table: &TableRef, uuid: &str) -> Result<(), LakeError> {
        let (namespace, name) = ([table.namespace.clone()], table.name.as_str());
        match self.entry.is_other(&namespace, name, Some(uuid)) {
            true => Err(self.entry.other_table(&namespace, name)),
            false => Ok(()),
        }
    }

    /// Returns the latest catalog problem, if it occurred at or after `since`. DuckDB discards the body of many error
    /// responses, so error messages take the cause from here.
    pub fn problem_since(&self, since: Instant) -> Option<Problem> {
        self.entry.problems.since(since)
    }

    /// Returns the embedded catalog, if the lake uses it.
    pub fn embedded(&self) -> Option<&Arc<embedded::Catalog>> {
        self.entry.upstream.embedded()
    }

    /// Runs `future` on the gateway's runtime and waits for it.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        match &self.shared.runtime {
            Some(runtime) => runtime.block_on(future),
            None => unreachable!("the runtime lives as long as any registration"),
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.registry.remove(&self.id);
    }
}

impl fmt::Debug for Registration {
    /// Omits the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Dropping the runtime would wait for pending DNS lookups.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
