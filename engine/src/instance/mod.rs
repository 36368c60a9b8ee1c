//! DuckDB instances: one per PostgreSQL database and lake.
//!
//! The newest instance of a database stays open between sessions. An older one, whose lake configuration has changed,
//! closes with its last session. The first statement that needs the catalog attaches it, and the next one retries after
//! a failure, so an outage requires no restart.

pub mod attach;
mod blank;
mod inputs;
mod metadata;
mod optimizers;
mod pool;
mod private_catalog;
pub mod settings;
mod stats;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use coldfront_core::frame::{Failure, Lake, Source, Stats, TableIdentity, TableStats};
use coldfront_core::ident::{CATALOG_ALIAS, TableRef};
use coldfront_core::sqlstate;
use coldfront_lake::Profile;
use coldfront_lake::history;
use coldfront_lake::store::Stores;
use metrics::gauge;

use crate::cache::Cache;
use crate::duckdb::{Connection, Database, Error, Interrupter, Kind, ResultStream, TransactionStatus};
use crate::error::{self, ErrorContext, failure};
use crate::gateway::{Gateway, RegisterError, Registration, lease};
use crate::metrics as names;
use crate::server::{Request, SessionInputs};
use crate::staging::{JournalDir, RawWrites};
use crate::storage::{LakeFileSystem, Objects};
pub use pool::Instances;
pub use private_catalog::PrivateCatalog;

use attach::Endpoint;
use blank::Blank;
use inputs::ConnectionInputs;
use settings::Limits;
use stats::StatsCache;

/// A DuckDB database that is connected to one lake.
pub struct Instance {
    pub number: u64,
    pub lake: Lake,
    /// Serves all object I/O of the lake. Its requests must run on [`Self::runtime`].
    pub stores: Arc<Stores>,
    pub runtime: tokio::runtime::Handle,
    database: Arc<Database>,
    inputs: Arc<ConnectionInputs>,
    /// The lake's registration with the gateway, or an error if no catalog is configured.
    registration: Result<Registration, RegisterError>,
    /// Serialises calls of [`Instance::attach_for`].
    attaching: Mutex<()>,
    /// The catalog is attached as `ice`.
    ice: AtomicBool,
    stats: StatsCache,
    pub objects: Arc<Objects>,
    pub raw_writes: Arc<RawWrites>,
    pub journals: Arc<JournalDir>,
    pub limits: Limits,
    /// DuckDB refuses all work after a fatal error; the next session gets another instance.
    broken: AtomicBool,
}

/// A connection whose statements see the inputs of one session.
pub struct SessionConnection {
    connection: Connection,
    inputs: Arc<ConnectionInputs>,
    pub instance: Arc<Instance>,
    /// Whether raw SQL may have chosen a namespace of the lake with USE.
    pub may_default_to_lake: bool,
}

impl Instance {
    /// Assigns a lake to a blank instance, without any network access.
    fn new(
        blank: Blank,
        lake: Lake,
        gateway: &Gateway,
        journals: Arc<JournalDir>,
        cache: Arc<Cache>,
    ) -> Result<Arc<Self>, Error> {
        let Blank { number, database, inputs, limits } = blank;
        let raw_writes = Arc::new(RawWrites::default());
        let registration = gateway.register(&lake);
        let stores = match &registration {
            Ok(registration) => registration.catalog().stores().clone(),
            Err(_) => Arc::new(Stores::new(&lake, Profile::Interactive)),
        };
        let objects = Objects::new(&lake, stores.clone(), cache, gateway.runtime());
        let (observer, spill_dir) = (raw_writes.clone(), limits.spill_dir.clone());
        database.install(Arc::new(LakeFileSystem { objects: objects.clone(), observer, spill_dir }))?;
        if lake.is_embedded() {
            database.connect()?.execute(&attach::confine(&lake))?;
        }
        gauge!(names::INSTANCES).increment(1);
        Ok(Arc::new(Self {
            number,
            objects,
            stores,
            runtime: gateway.runtime(),
            lake,
            database,
            inputs,
            registration,
            attaching: Mutex::default(),
            ice: AtomicBool::default(),
            stats: StatsCache::default(),
            raw_writes,
            journals,
            limits,
            broken: AtomicBool::default(),
        }))
    }

    /// Opens a connection for a session.
    pub fn connect(self: &Arc<Self>, session: &Arc<SessionInputs>) -> Result<SessionConnection, Error> {
        let mut connection = self.database.connect()?;
        connection.execute(&settings::connection_sql())?;
        self.inputs.add(connection.id(), session);
        Ok(SessionConnection {
            connection,
            inputs: self.inputs.clone(),
            instance: self.clone(),
            may_default_to_lake: false,
        })
    }

    /// Returns the lake's registration with the gateway, if a catalog is configured.
    pub fn registration(&self) -> Option<&Registration> {
        self.registration.as_ref().ok()
    }

    /// True if `sql` needs an attachment that is not there yet. Never waits.
    pub fn lacks_attachment(&self, sql: &str) -> bool {
        attach::mentions_lake(sql) && self.lacks_catalog_for(sql)
    }

    /// The catalog is not attached, or DuckDB may think that it lacks a namespace that `sql` names.
    fn lacks_catalog_for(&self, sql: &str) -> bool {
        !self.ice.load(Ordering::Acquire) || self.registration().is_some_and(|lake| lake.missing().are_in(sql))
    }

    /// Attaches what `sql` refers to, on behalf of `request`. After a failure, the next statement retries.
    pub fn attach_for(&self, sql: &str, request: &Request) -> Result<(), Failure> {
        let explain = |error: Error| self.explain(&error, request.began);
        let _attaching = self.attaching.lock().unwrap_or_else(PoisonError::into_inner);
        let mut connection = self.database.connect().map_err(explain)?;
        let mut run = |sql: &str| request.call(connection.interrupter(), || connection.execute(sql)).map_err(explain);
        if attach::mentions_lake(sql) && self.lacks_catalog_for(sql) {
            let registration = self.registration.as_ref().map_err(no_catalog)?;
            // Clear the flag first, so that a failed attempt is retried.
            self.ice.store(false, Ordering::Release);
            let warehouse = registration.missing().forget();
            let endpoint = Endpoint { uri: &registration.endpoint, token: &registration.token, warehouse: &warehouse };
            run(&attach::catalog_secret(&endpoint))?;
            run(&attach::attach(&endpoint))?;
            registration.missing().attached();
            self.ice.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Translates the error of a request that began at `since`, and marks the instance as broken if it is fatal.
    pub fn explain(&self, error: &Error, since: Instant) -> Failure {
        if error.kind == Kind::Fatal || error.message.contains("database has been invalidated") {
            self.broken.store(true, Ordering::Release);
            tracing::error!(instance = self.number, %error, "a DuckDB instance is broken");
        }
        let names = self.registration().map(|lake| lake.endpoint.as_str()).into_iter().chain([CATALOG_ALIAS]);
        let message = names.fold(error.message.clone(), |text, name| lease::without_numbers(&text, name));
        error::from_duckdb(&Error::new(error.kind, message), &self.error_context(since))
    }

    /// Returns the context for translating the errors of a request that began at `since`.
    pub fn error_context(&self, since: Instant) -> ErrorContext<'_> {
        ErrorContext { lake: &self.lake, registration: self.registration(), limits: &self.limits, since }
    }

    /// Discards what is cached about tables that a commit may have changed.
    pub fn forget_tables<'a>(&self, tables: impl Iterator<Item = &'a TableRef>) {
        tables.for_each(|table| self.stats.forget(table));
        if let Some(lake) = self.registration() {
            lake.forget_heads();
        }
    }

    pub fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    /// The size of a table's current snapshot.
    pub fn table_stats(&self, request: &Stats) -> Result<TableStats, Failure> {
        let registration = self.registration.as_ref().map_err(no_catalog)?;
        let name = TableRef::new(&*request.namespace, &*request.table);
        registration.bind(vec![TableIdentity { table: name.clone(), uuid: request.uuid.clone() }]);
        let table = match (registration.embedded(), &request.metadata) {
            (Some(catalog), Some(Source::File(location))) => self.metadata_file(catalog, location, &|| false)?,
            (_, None) if !request.fresh && !registration.has_cached_head(&name) => {
                return self.stats.get(registration, &name).map_err(|e| error::from_catalog(&e));
            }
            (_, source) => {
                self.stats.forget(&name);
                self.rest_table(&name, source.as_ref(), request.fresh, &|| false)?.outline.clone()
            }
        };
        self.refuse_other(&name, &table.table_uuid)?;
        let mut stats = stats::with_snapshot(&table, request.has);
        if let Some(id) = request.has.filter(|_| !stats.has && table.properties.contains_key(history::FILE_PROPERTY)) {
            let metadata = self.table_metadata(&name, request.metadata.as_ref(), &|| false)?;
            let io = self.objects.table(&metadata);
            if let Some(snapshot) = self.objects.wait(&|| false, history::find(&io, &metadata, id))? {
                (stats.has, stats.sequence) = (true, snapshot.sequence_number());
            }
        }
        Ok(stats)
    }
}

fn no_catalog(error: &RegisterError) -> Failure {
    let hint = "Set coldfront.warehouse and coldfront.lakekeeper_endpoint.";
    Failure { hint: Some(hint.into()), ..failure(sqlstate::UNDEFINED_OBJECT, error.to_string()) }
}

impl Drop for Instance {
    fn drop(&mut self) {
        gauge!(names::INSTANCES).decrement(1);
        // DuckDB leaves the directory behind, empty.
        let _ = std::fs::remove_dir_all(self.limits.instance_spill_dir(self.number));
        tracing::info!(instance = self.number, "closed a DuckDB instance");
    }
}

impl SessionConnection {
    pub fn execute(&mut self, sql: &str) -> Result<u64, Error> {
        self.connection.execute(sql)
    }

    /// Keeps raw SQL in a read scope from writing.
    pub fn begin_read_only(&mut self) -> Result<(), Error> {
        if self.transaction_status().is_open { Ok(()) } else { self.execute("BEGIN TRANSACTION READ ONLY").map(drop) }
    }

    pub fn stream(&mut self, sql: &str) -> Result<ResultStream, Error> {
        self.connection.stream(sql)
    }

    pub fn stream_query(&mut self, sql: &str) -> Result<ResultStream, Error> {
        self.connection.stream_query(sql)
    }

    pub fn stream_ahead(&mut self, sql: &str) -> Result<ResultStream, Error> {
        self.connection.stream_ahead(sql)
    }

    pub fn interrupter(&self) -> Interrupter {
        self.connection.interrupter()
    }

    pub fn id(&self) -> u64 {
        self.connection.id()
    }

    pub fn end_query(&mut self) -> bool {
        self.connection.end_query()
    }

    pub fn transaction_status(&mut self) -> TransactionStatus {
        self.connection.transaction_status()
    }
}

impl Drop for SessionConnection {
    fn drop(&mut self) {
        self.inputs.remove(self.connection.id());
    }
}
