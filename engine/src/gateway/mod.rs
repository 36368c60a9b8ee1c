//! The Iceberg REST gateway: one loopback address through which every Iceberg client of this node reaches the catalog.
//!
//! Each DuckDB instance registers its lake and gets a URL prefix and a bearer token of its own; what arrives there is
//! forwarded to the lake's catalog with the lake's credentials. The gateway runs in its own threads; everything public
//! here is for plain blocking threads and may not be called from inside an async runtime.
//!
//! Layers: `api` knows HTTP and routes, `verbs` what a request means, `store` how the catalog is reached.
//! None of them knows DuckDB or PostgreSQL, and none writes a credential anywhere but into a request upstream.

mod acknowledged;
mod api;
pub mod client;
pub mod embedded;
mod handlers;
mod heads;
mod missing;
pub mod observe;
pub mod problem;
mod purge;
mod registry;
mod store;
mod table;
mod table_uuid;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coldfront_core::frame::{Bound, Lake};
use coldfront_core::ident::TableRef;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use client::ClientError;
pub use handlers::STATE;
use missing::MissingNamespaces;
use observe::{CommitEvent, CommitWatch, CommittedTable};
use problem::Problem;
use purge::Purging;
use registry::{Entry, Registry};
use store::transport::Transport;
use store::upstream::{BadCatalogUri, Upstream};

/// Threads that move bytes; there is hardly any computing in here.
const WORKER_THREADS: usize = 2;

/// Why the gateway could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot start the threads of the Iceberg gateway")]
    Runtime(#[source] std::io::Error),
    #[error("cannot listen on a loopback port for the Iceberg gateway")]
    Listen(#[source] std::io::Error),
}

/// Why a lake could not be registered.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error("no Iceberg catalog is configured: set coldfront.lakekeeper_endpoint")]
    NoCatalog,
    #[error(transparent)]
    CatalogUri(#[from] BadCatalogUri),
    #[error("the system gives no random bytes for a gateway token")]
    Random,
}

/// A running gateway; clones are the same one. It stops when the last clone and the last [`Registration`] are gone.
#[derive(Clone)]
pub struct Gateway {
    shared: Arc<Shared>,
}

struct Shared {
    /// Present until dropped.
    runtime: Option<Runtime>,
    registry: Arc<Registry>,
    transport: Transport,
    address: SocketAddr,
}

impl Gateway {
    /// Listens on a loopback port of the system's choice.
    pub fn start() -> Result<Self, StartError> {
        Self::start_with(Duration::ZERO)
    }

    /// The same; reads may see tables as they were up to `head_age` ago.
    pub fn start_with(head_age: Duration) -> Result<Self, StartError> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .thread_name("gateway")
            .enable_all()
            .build()
            .map_err(StartError::Runtime)?;
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).map_err(StartError::Listen)?;
        let address = listener.local_addr().map_err(StartError::Listen)?;
        let registry = Arc::new(Registry::new(head_age));
        // The connection pool starts its timers in the runtime it is made in.
        let transport = {
            let _entered = runtime.enter();
            Transport::new()
        };
        runtime.spawn(api::serve::serve(listener, registry.clone()));
        tracing::info!(%address, "Iceberg gateway is listening");
        Ok(Self { shared: Arc::new(Shared { runtime: Some(runtime), registry, transport, address }) })
    }

    /// Opens a way to `lake`'s catalog, for DuckDB: tables are shown with a history that makes it find their head, so no
    /// other client may be sent here. Contacts nobody: a wrong address or credential shows at the first request.
    pub fn register(&self, lake: &Lake) -> Result<Registration, RegisterError> {
        if lake.catalog_uri.trim().is_empty() {
            return Err(RegisterError::NoCatalog);
        }
        let _entered = self.shared.runtime.as_ref().map(Runtime::enter);
        let upstream = Upstream::new(lake, self.shared.transport.clone())?;
        let entry = self.shared.registry.add(upstream).map_err(|_| RegisterError::Random)?;
        Ok(Registration {
            id: entry.id.clone(),
            endpoint: format!("http://{}/{}", self.shared.address, entry.id),
            token: entry.token.clone(),
            entry,
            shared: self.shared.clone(),
        })
    }
}

/// A lake's place in the gateway. Dropping it closes the place: the URL and the token are worthless from then on.
pub struct Registration {
    pub id: String,
    /// Base URL for Iceberg REST clients, without `/v1`.
    pub endpoint: String,
    /// Bearer token that [`Self::endpoint`] asks for.
    pub token: String,
    entry: Arc<Entry>,
    shared: Arc<Shared>,
}

impl Registration {
    /// Records the commits of this registration from now until the watch is dropped.
    ///
    /// DuckDB deletes the files of every commit that failed for it, also of one that the catalog applied. So while a
    /// watch lives, a commit that adds data and whose outcome stays unknown is told to DuckDB as done; only the watch
    /// knows better. Whoever runs a COMMIT holds a watch and consults it afterwards, whatever DuckDB says.
    pub fn watch_commits(&self) -> CommitWatch {
        self.watch_sends(|_| {})
    }

    /// As [`Self::watch_commits`]; `on_send` is called before each time that a commit is sent. It runs on a gateway thread
    /// and must neither block for long nor panic.
    pub fn watch_sends(&self, on_send: impl Fn(Option<&[CommittedTable]>) + Send + Sync + 'static) -> CommitWatch {
        self.entry.commits.watch(Box::new(on_send))
    }

    /// As long as the answer lives, a drop of one of these tables (namespace and name) asks the catalog to remove its files.
    pub fn purge(&self, tables: Vec<(String, String)>) -> Purging {
        self.entry.purges.begin(tables)
    }

    /// Calls `observer` for every commit that passes, before its client gets the answer. It runs on a gateway thread
    /// and must neither block nor panic.
    pub fn on_commit(&self, observer: impl Fn(&CommitEvent) + Send + Sync + 'static) {
        self.entry.commits.on_commit(Box::new(observer));
    }

    /// Namespaces that DuckDB may take for missing since the catalog was attached.
    pub fn missing(&self) -> &MissingNamespaces {
        &self.entry.missing
    }

    /// Lets the catalog tell anew what tables there are, and what is in them.
    pub fn forget_heads(&self) {
        self.entry.heads.forget();
    }

    /// Notes which Iceberg table relations have, for the requests that follow.
    pub fn bind(&self, tables: Vec<Bound>) {
        self.entry.bound.tell(tables);
    }

    /// An error if the catalog's table is another one than that of the relation.
    pub fn refuse_other(&self, table: &TableRef, uuid: &str) -> Result<(), ClientError> {
        let (namespace, name) = ([table.namespace.clone()], table.name.as_str());
        match self.entry.is_other(&namespace, name, Some(uuid)) {
            true => Err(self.entry.other_table(&namespace, name)),
            false => Ok(()),
        }
    }

    /// Number of the newest state of a table that the catalog has shown or acknowledged; zero for none.
    pub fn sequence_number(&self, namespace: &str, table: &str) -> i64 {
        self.entry.acknowledged.sequence_number(namespace, table)
    }

    /// What is wrong with the catalog, if the latest trouble came at or after `since`. DuckDB drops the body of many
    /// failed answers, so an error that names the cause is built from this.
    pub fn problem_since(&self, since: Instant) -> Option<Problem> {
        self.entry.problems.since(since)
    }

    /// The catalog, where it is our own.
    pub fn embedded(&self) -> Option<&Arc<embedded::Catalog>> {
        self.entry.upstream.embedded()
    }

    /// What `future` gives on the gateway's runtime, if it does so in time; it goes on in any case.
    pub fn wait_for<T: Send + 'static>(
        &self,
        limit: Duration,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let task = self.shared.runtime.as_ref()?.spawn(future);
        self.block_on(async { tokio::time::timeout(limit, task).await }).ok()?.ok()
    }

    /// Runs `future` on the gateway's runtime and waits for it.
    fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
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
    /// Without the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Not the runtime's own drop: that one waits for name look-ups in flight.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
