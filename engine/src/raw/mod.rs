//! Raw SQL, for which DuckDB's Iceberg extension reads and writes the lake. No other module depends on that extension.
//!
//! The first statement that needs the catalog attaches it, and the next one retries after a failure, so an outage
//! requires no restart.

mod absorb;
mod attach;
mod files;
mod format_3;
pub mod gateway;
mod private_catalog;
mod row_lineage;
mod statement;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use coldfront_core::frame::Failure;

use crate::duckdb::{Error, Kind};
use crate::instance::Instance;
use crate::request::Request;
use crate::storage::{LakeFileSystem, RAW_EXTENSIONS};
use attach::Endpoint;
use files::RawWrites;
use gateway::{Gateway, Registration};
pub use statement::{RawState, RawTransaction};

/// The state that the raw statements of one instance share.
pub struct RawSql {
    instance: Arc<Instance>,
    registration: Option<Registration>,
    writes: Arc<RawWrites>,
    files: Arc<LakeFileSystem>,
    is_loaded: Mutex<bool>,
    attaching: Mutex<()>,
    /// Whether the catalog is attached as `ice`.
    is_attached: AtomicBool,
}

impl RawSql {
    /// Gives a new instance its file system and its endpoint in the gateway.
    pub fn new(instance: Arc<Instance>, gateway: &Gateway) -> Result<Arc<Self>, Error> {
        let registration = instance.catalog().map(|lake| gateway.register(lake.clone())).transpose();
        let registration = registration.map_err(|_| Error::new(Kind::Io, "could not generate a gateway token"))?;
        if let Some(registration) = &registration {
            instance.gateway_endpoint.get_or_init(|| registration.endpoint.clone());
        }
        let writes = Arc::new(RawWrites::default());
        let (objects, spill_dir) = (instance.objects.clone(), instance.limits.spill_dir.clone());
        let (extension_dir, is_open) = (instance.limits.extension_dir.clone(), AtomicBool::default());
        let files = Arc::new(LakeFileSystem { objects, observer: writes.clone(), spill_dir, extension_dir, is_open });
        instance.database.install(files.clone())?;
        let (is_loaded, attaching, is_attached) = Default::default();
        Ok(Arc::new(Self { instance, registration, writes, files, is_loaded, attaching, is_attached }))
    }

    /// Returns the gateway's token, which no message may contain.
    pub fn token(&self) -> Option<String> {
        self.registration.as_ref().map(|registration| registration.entry.token.clone())
    }

    fn registration(&self) -> Result<&Registration, Failure> {
        self.instance.require_catalog().map(|_| self.registration.as_ref().expect("every catalog is registered"))
    }

    /// Provides what `sql` needs.
    fn prepare_for(&self, sql: &str, request: &Request) -> Result<(), Failure> {
        self.load_extensions().map_err(|error| self.instance.explain(&error, request.began))?;
        if attach::mentions_lake(sql) {
            self.attach_for(sql, request)?;
        } else if attach::lists_catalogs(sql) {
            // During an outage, the statement still lists DuckDB's own tables.
            let _ = self.attach_for(sql, request);
        }
        Ok(())
    }

    /// DuckDB loads no extension once it is confined, so the file system keeps all files closed until then.
    fn load_extensions(&self) -> Result<(), Error> {
        let mut is_loaded = self.is_loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_loaded {
            let mut connection = self.instance.database.connect()?;
            for name in RAW_EXTENSIONS {
                connection.execute(&format!("LOAD {name}"))?;
            }
            if self.instance.lake.is_embedded() {
                connection.execute(&attach::confine(&self.instance.stores))?;
            }
            self.files.is_open.store(true, Ordering::Release);
            *is_loaded = true;
        }
        Ok(())
    }

    /// Attaches the catalog, also if DuckDB may think that it lacks a namespace that `sql` names.
    fn attach_for(&self, sql: &str, request: &Request) -> Result<(), Failure> {
        let Registration { endpoint, entry, .. } = self.registration()?;
        let is_needed = || !self.is_attached.load(Ordering::Acquire) || entry.missing.are_in(sql);
        let attaching = is_needed().then(|| self.attaching.lock().unwrap_or_else(PoisonError::into_inner));
        if attaching.is_some() && is_needed() {
            // Clear the flag first, so that a failed attempt is retried.
            self.is_attached.store(false, Ordering::Release);
            let endpoint = Endpoint { uri: endpoint, token: &entry.token, warehouse: &entry.missing.forget() };
            let explain = |error: Error| self.instance.explain(&error, request.began);
            let mut connection = self.instance.database.connect().map_err(explain)?;
            for sql in [attach::catalog_secret(&endpoint), attach::attach(&endpoint)] {
                request.call(connection.interrupter(), || connection.execute(&sql)).map_err(explain)?;
            }
            entry.missing.attached();
            self.is_attached.store(true, Ordering::Release);
        }
        Ok(())
    }
}
