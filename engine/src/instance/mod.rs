//! DuckDB instances: one per PostgreSQL database and lake.
//!
//! The newest instance of a database stays warm between sessions; an older one (its lake was changed) goes with its
//! last session. The catalog is attached by the first statement that needs it, and again by the next one if that
//! failed, so nothing has to be restarted after an outage.

pub mod attach;
mod blank;
mod empty_result_cache;
mod inputs;
mod optimizers;
mod pool;
pub mod settings;
mod stats;
mod unsupported;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use coldfront_core::frame::{Bound, Failure, Lake, Stats, TableStats};
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use metrics::gauge;

use crate::duckdb::{Connection, Database, Error, Interrupter, Kind, ResultStream};
use crate::error::{self, Surroundings, failure};
use crate::gateway::{Gateway, RegisterError, Registration};
use crate::metrics as names;
use crate::pick::Picker;
use crate::server::{Request, SessionInputs};
use crate::staging::{Attribution, JournalDir};
pub use pool::Instances;

use attach::Endpoint;
use blank::Blank;
use empty_result_cache::AbsentRows;
use inputs::ConnectionInputs;
use settings::Limits;
use stats::StatsCache;

/// One instance.
pub struct Instance {
    pub number: u64,
    pub lake: Lake,
    database: Arc<Database>,
    inputs: Arc<ConnectionInputs>,
    /// The lake's place in the gateway; an error if no catalog is configured.
    registration: Result<Registration, RegisterError>,
    /// Held while something is attached.
    attaching: Mutex<()>,
    /// The secret for the object store is there.
    store: AtomicBool,
    /// The catalog is attached as `ice`.
    ice: AtomicBool,
    stats: Arc<StatsCache>,
    absent: AbsentRows,
    /// Chooses files, where it can.
    pub picker: Option<Arc<Picker>>,
    pub attribution: Arc<Attribution>,
    pub journals: Arc<JournalDir>,
    limits: Limits,
    /// DuckDB refuses all work after a fatal error; the next session gets another instance.
    broken: AtomicBool,
}

/// A connection whose statements see the inputs of one session.
pub struct SessionConnection {
    connection: Connection,
    inputs: Arc<ConnectionInputs>,
    pub instance: Arc<Instance>,
    /// DuckDB asks the store whether a file is still the one that it has in memory.
    doubts_files: bool,
}

impl Instance {
    /// Gives a blank its lake. Contacts nothing.
    fn new(blank: Blank, lake: Lake, gateway: &Gateway, journals: Arc<JournalDir>) -> Result<Arc<Self>, Error> {
        let Blank { number, database, inputs, attribution, limits } = blank;
        let mut connection = database.connect()?;
        if let Some(sql) = attach::store_extension(&lake) {
            connection.execute(sql)?;
        }
        if lake.is_embedded() {
            connection.execute(&attach::confine(&lake))?;
        }
        let registration = gateway.register(&lake);
        let stats = Arc::new(StatsCache::default());
        if let Ok(registration) = &registration {
            StatsCache::follow(&stats, registration);
            let attribution = attribution.clone();
            registration.on_commit(move |event| attribution.committed(event));
        }
        gauge!(names::INSTANCES).increment(1);
        Ok(Arc::new(Self {
            number,
            picker: Picker::new(&lake),
            lake,
            database,
            inputs,
            registration,
            attaching: Mutex::default(),
            store: AtomicBool::default(),
            ice: AtomicBool::default(),
            stats,
            absent: AbsentRows::default(),
            attribution,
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
        Ok(SessionConnection { connection, inputs: self.inputs.clone(), instance: self.clone(), doubts_files: true })
    }

    /// The lake's place in the gateway, if a catalog is configured.
    pub fn registration(&self) -> Option<&Registration> {
        self.registration.as_ref().ok()
    }

    /// True if `sql` needs an attachment or a secret that is not there yet. Never waits.
    pub fn lacks_attachment(&self, sql: &str) -> bool {
        (attach::mentions_lake(sql) && self.lacks_catalog_for(sql))
            || (!self.store.load(Ordering::Acquire) && attach::mentions_store(sql))
    }

    /// The catalog is not attached, or DuckDB may think that it lacks a namespace that `sql` names.
    fn lacks_catalog_for(&self, sql: &str) -> bool {
        !self.ice.load(Ordering::Acquire) || self.registration().is_some_and(|lake| lake.missing().are_in(sql))
    }

    /// Attaches what `sql` mentions, on behalf of `request`. What fails is tried again by the next statement.
    pub fn attach_for(&self, sql: &str, request: &Request) -> Result<(), Failure> {
        let explain = |error: Error| self.explain(&error, request.began);
        let _attaching = self.attaching.lock().unwrap_or_else(PoisonError::into_inner);
        let mut connection = self.database.connect().map_err(explain)?;
        let mut run = |sql: &str| request.call(connection.interrupter(), || connection.execute(sql)).map_err(explain);
        if !self.store.load(Ordering::Acquire) {
            for secret in attach::storage_secrets(&self.lake) {
                run(&secret)?;
            }
            self.store.store(true, Ordering::Release);
        }
        if attach::mentions_lake(sql) && self.lacks_catalog_for(sql) {
            let registration = self.registration.as_ref().map_err(no_catalog)?;
            // What fails is tried again.
            self.ice.store(false, Ordering::Release);
            let mark = registration.missing().forget();
            let endpoint = Endpoint { uri: &registration.endpoint, token: &registration.token, mark: &mark };
            run(&attach::catalog_secret(&endpoint))?;
            run(&attach::attach(&self.lake, &endpoint))?;
            registration.missing().attached();
            self.ice.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Says in PostgreSQL's terms what went wrong with a request that began at `since`.
    pub fn explain(&self, error: &Error, since: Instant) -> Failure {
        if error.kind == Kind::Fatal || error.message.contains("database has been invalidated") {
            self.broken.store(true, Ordering::Release);
            tracing::error!(instance = self.number, %error, "a DuckDB instance is broken");
        }
        error::from_duckdb(error, &self.surroundings(since))
    }

    /// For mapping errors of a request that began at `since`.
    pub fn surroundings(&self, since: Instant) -> Surroundings<'_> {
        Surroundings { lake: &self.lake, registration: self.registration(), limits: &self.limits, since }
    }

    pub fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }

    /// The size of a table's current snapshot.
    pub fn table_stats(&self, asked: &Stats) -> Result<TableStats, Failure> {
        let registration = self.registration.as_ref().map_err(no_catalog)?;
        let name = TableRef::new(&*asked.namespace, &*asked.table);
        registration.bind(vec![Bound { table: name.clone(), uuid: asked.uuid.clone() }]);
        if let (Some(catalog), Some(metadata)) = (registration.embedded(), &asked.metadata) {
            let table = catalog.table(metadata).map_err(|e| error::from_embedded(&e))?;
            registration.refuse_other(&name, &table.table_uuid).map_err(|e| error::from_catalog(&e))?;
            let has = asked.has.is_some_and(|id| table.snapshot(id).is_some());
            return Ok(TableStats {
                has,
                appended_to: stats::appended_to(&table, asked.has),
                ..stats::of_table(&table)
            });
        }
        self.stats.get(registration, asked).map_err(|e| error::from_catalog(&e))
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

    pub fn stream(&mut self, sql: &str) -> Result<ResultStream, Error> {
        self.doubt_files(true)?;
        self.connection.stream(sql)
    }

    pub fn stream_query(&mut self, sql: &str) -> Result<ResultStream, Error> {
        self.doubt_files(true)?;
        self.connection.stream_query(sql)
    }

    pub fn stream_ahead(&mut self, sql: &str) -> Result<ResultStream, Error> {
        self.doubt_files(true)?;
        self.connection.stream_ahead(sql)
    }

    /// Runs a query that reads files of tables only, which never change.
    pub fn stream_table_files(&mut self, sql: &str) -> Result<ResultStream, Error> {
        self.doubt_files(false)?;
        self.connection.stream_query(sql)
    }

    /// Files that a client names may have changed since they were read.
    pub fn doubt_files(&mut self, doubts: bool) -> Result<(), Error> {
        if self.doubts_files != doubts {
            self.connection.execute(settings::doubt_files_sql(doubts))?;
            self.doubts_files = doubts;
        }
        Ok(())
    }

    pub fn interrupter(&self) -> Interrupter {
        self.connection.interrupter()
    }

    /// The inputs that statements on this connection opened since the last call.
    pub fn take_used_inputs(&self) -> Vec<u64> {
        self.inputs.take_used(self.connection.id())
    }
}

impl Drop for SessionConnection {
    fn drop(&mut self) {
        self.inputs.remove(self.connection.id());
    }
}
