//! The pool of instances: the newest one of each database, which its sessions share, and a blank spare.
//!
//! An older instance, whose lake configuration has changed, closes with its last session.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use coldfront_core::frame::{Failure, Lake};

use crate::cache::Cache;
use crate::duckdb::Error;
use crate::duckdb::settings::Limits;
use crate::error::{self, ErrorContext};
use crate::instance::{Blank, Instance};
use crate::journal::JournalDir;
use crate::raw::RawSql;
use crate::raw::gateway::Gateway;
use crate::runtime;

/// An open instance, with its support for raw SQL.
#[derive(Clone)]
pub struct Opened {
    pub instance: Arc<Instance>,
    pub raw: Arc<RawSql>,
}

/// All instances of the process.
pub struct Instances {
    limits: Limits,
    gateway: Gateway,
    head_age: Duration,
    journals: Arc<JournalDir>,
    cache: Arc<Cache>,
    /// Notified whenever an instance is opened.
    opened: Sender<()>,
    next: AtomicU64,
    /// The spare instance. The lock is held while it is being opened.
    spare: Mutex<Option<Blank>>,
    newest: Mutex<HashMap<String, Opened>>,
    /// The error of the last attempt to open an instance, if it failed.
    trouble: Mutex<Option<String>>,
}

impl Instances {
    /// Creates an empty pool, which notifies `opened` whenever it opens an instance.
    pub fn new(
        limits: Limits,
        gateway: Gateway,
        head_age: Duration,
        journals: Arc<JournalDir>,
        cache: Cache,
        opened: Sender<()>,
    ) -> Self {
        Self {
            limits,
            gateway,
            head_age,
            journals,
            cache: Arc::new(cache),
            opened,
            next: AtomicU64::new(1),
            spare: Mutex::default(),
            newest: Mutex::default(),
            trouble: Mutex::default(),
        }
    }

    /// Returns the instance for `database` and `lake`, opening it if necessary.
    pub fn acquire(&self, database: &str, lake: &Lake) -> Result<Opened, Failure> {
        let is_usable = |opened: &&Opened| opened.instance.lake == *lake && !opened.instance.is_broken();
        if let Some(opened) = self.newest().get(database).filter(is_usable) {
            return Ok(opened.clone());
        }
        // Opening is slow, so do it without the lock. If two sessions race, both use the winner's
        // instance.
        let opened = self.open(lake).map_err(|error| {
            let at = ErrorContext { gateway: None, limits: &self.limits, since: Instant::now() };
            error::from_duckdb(&error, &at)
        })?;
        tracing::info!(instance = opened.instance.number, database, ?lake, "opened a DuckDB instance");
        let mut newest = self.newest();
        if let Some(other) = newest.get(database).filter(is_usable) {
            return Ok(other.clone());
        }
        let replaced = newest.insert(database.to_owned(), opened.clone());
        drop(newest);
        // Closing can be slow, so do it without the lock.
        drop(replaced);
        // The receiver is gone during shutdown.
        let _ = self.opened.send(());
        Ok(opened)
    }

    fn open(&self, lake: &Lake) -> Result<Opened, Error> {
        let spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner).take();
        let blank = spare.map_or_else(|| self.blank(), Ok)?;
        let instance = Instance::new(blank, lake.clone(), self.head_age, self.journals.clone(), self.cache.clone());
        Ok(Opened { raw: RawSql::new(instance.clone(), &self.gateway)?, instance })
    }

    fn blank(&self) -> Result<Blank, Error> {
        let opened = Blank::open(&self.limits, self.next.fetch_add(1, Ordering::Relaxed));
        *self.trouble.lock().unwrap_or_else(PoisonError::into_inner) = opened.as_ref().err().map(|e| e.message.clone());
        opened
    }

    /// Returns the error of the last attempt to open an instance, if it failed.
    pub fn trouble(&self) -> Option<String> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Opens the spare instance, so that the first session does not have to wait.
    pub fn warm_up(&self) {
        let mut spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner);
        if spare.is_none() {
            match self.blank() {
                Ok(blank) => *spare = Some(blank),
                // The first session that needs an instance will also get this error.
                Err(error) => tracing::error!(%error, "could not open a DuckDB instance"),
            }
        }
    }

    /// The newest instance of each database.
    pub fn all(&self) -> Vec<Arc<Instance>> {
        self.newest().values().map(|opened| opened.instance.clone()).collect()
    }

    /// Waits until the disk cache has written the blocks in its queue.
    pub fn flush_cache(&self) {
        runtime::handle().block_on(self.cache.disk.flush());
    }

    fn newest(&self) -> MutexGuard<'_, HashMap<String, Opened>> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
