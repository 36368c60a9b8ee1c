//! The pool of instances: one for each database and set of limits, which its sessions share, and a blank spare.
//!
//! An older instance, whose lake configuration has changed, closes with its last session.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use coldfront_core::frame::{Failure, Hello, Lake, Sizing};
use coldfront_core::machine::Machine;

use crate::admission::Admission;
use crate::cache::Cache;
use crate::duckdb::Error;
use crate::duckdb::settings::Limits;
use crate::error::{self, ErrorContext};
use crate::instance::{Blank, Instance, SharedMemory};
use crate::journal::JournalDir;
use crate::raw::RawSql;
use crate::raw::gateway::Gateway;
use crate::runtime;

/// How many instances with limits of their own stay open without a session.
const UNUSED_MAX: usize = 4;
/// The engine does not learn that a database was dropped, so an instance closes when it has had no session for this long.
const IDLE_TIME: Duration = Duration::from_secs(30 * 60);
/// Beyond this number of more recently used instances, the second time applies.
const RECENT_MAX: usize = 4;
const SHORT_IDLE_TIME: Duration = Duration::from_secs(30);

/// An open instance, with its support for raw SQL.
#[derive(Clone)]
pub struct Opened {
    pub instance: Arc<Instance>,
    pub raw: Arc<RawSql>,
    pub admission: Arc<Admission>,
    used_at: Arc<Mutex<Instant>>,
}

impl Opened {
    /// Whether a session has it, besides the pool.
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.raw) > 1
    }

    fn used_at(&self) -> MutexGuard<'_, Instant> {
        self.used_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The instances and their databases, oldest first. Those of one database have the same lake.
type Newest = Vec<(String, Opened)>;

/// All instances of the process.
pub struct Instances {
    limits: Limits,
    machine: Machine,
    memory: Option<Arc<SharedMemory>>,
    admission: Arc<Admission>,
    gateway: Gateway,
    head_age: Duration,
    journals: Arc<JournalDir>,
    pub cache: Arc<Cache>,
    /// Notified whenever an instance is opened.
    opened: Sender<()>,
    next: AtomicU64,
    /// The spare instance. The lock is held while it is being opened.
    spare: Mutex<Option<Blank>>,
    newest: Mutex<Newest>,
    /// The error of the last attempt to open an instance, if it failed.
    trouble: Mutex<Option<String>>,
}

impl Instances {
    /// Creates an empty pool, which notifies `opened` whenever it opens an instance.
    pub fn new(
        limits: Limits,
        machine: Machine,
        gateway: Gateway,
        head_age: Duration,
        journals: Arc<JournalDir>,
        cache: Cache,
        opened: Sender<()>,
    ) -> Self {
        Self {
            memory: limits.duckdb_total_bytes().map(SharedMemory::new),
            admission: Admission::new(&limits),
            limits,
            machine,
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

    /// Returns the instance for a session, opening it if necessary.
    pub fn acquire(&self, hello: &Hello) -> Result<Opened, Failure> {
        let (Hello { database, lake, .. }, limits) = (hello, self.limits.for_session(&hello.limits));
        let mut blank = None;
        loop {
            let mut newest = self.newest();
            let is_sibling = |(of, opened): &&(String, Opened)| of == database && opened.instance.lake == *lake;
            let siblings = || newest.iter().filter(is_sibling).map(|(_, opened)| opened);
            let found = siblings().find(|opened| opened.instance.limits == limits && !opened.instance.is_broken());
            if !found.is_some_and(Opened::is_in_use) {
                self.admit(&newest, &limits, hello.limits.total_memory_mb)?;
            }
            if let Some(found) = found {
                *found.used_at() = Instant::now();
                return Ok(found.clone());
            }
            // Opening is slow, so do it without the lock. If two sessions race, both use the winner's instance.
            let Some(blank) = blank.take() else {
                drop(newest);
                blank = Some(self.take_blank(&limits).map_err(|error| self.explain(&error))?);
                continue;
            };
            let sibling = siblings().find(|opened| opened.instance.limits != limits).map(|opened| &*opened.instance);
            let opened = self.assign(blank, lake, sibling).map_err(|error| self.explain(&error))?;
            tracing::info!(instance = opened.instance.number, database, ?lake, "opened a DuckDB instance");
            let replaced = self.insert(&mut newest, database, opened.clone());
            drop(newest);
            // Closing can be slow, so do it without the lock.
            drop(replaced);
            // The receiver is gone during shutdown.
            let _ = self.opened.send(());
            return Ok(opened);
        }
    }

    /// Fails if another instance with these limits would exceed the total. An unused instance holds next to no memory.
    fn admit(&self, newest: &Newest, limits: &Limits, total_mb: Option<u64>) -> Result<(), Failure> {
        let counted = newest.iter().filter(|(_, opened)| opened.is_in_use() && opened.instance.limits != self.limits);
        let used_mb: u64 = counted.map(|(_, opened)| opened.instance.limits.memory_limit_mb).sum();
        match total_mb.filter(|total_mb| *limits != self.limits && used_mb + limits.memory_limit_mb > *total_mb) {
            Some(total_mb) => Err(error::no_memory_for_role(limits.memory_limit_mb, used_mb, total_mb)),
            None => Ok(()),
        }
    }

    /// Adds an instance. Returns those that it replaces, and the unused ones that are too many.
    fn insert(&self, newest: &mut Newest, database: &str, new: Opened) -> Newest {
        let is_unused = |opened: &Opened| !opened.is_in_use() && opened.instance.limits != self.limits;
        let mut unused = newest.iter().filter(|(_, opened)| is_unused(opened)).count();
        let is_removed = |(of, old): &mut (String, Opened)| {
            let is_surplus = unused > UNUSED_MAX && is_unused(old);
            unused -= usize::from(is_surplus);
            let is_replaced = old.instance.lake != new.instance.lake || old.instance.limits == new.instance.limits;
            is_surplus || (of == database && is_replaced)
        };
        let removed = newest.extract_if(.., is_removed).collect();
        newest.push((database.to_owned(), new));
        removed
    }

    fn explain(&self, error: &Error) -> Failure {
        error::from_duckdb(error, &ErrorContext { gateway: None, limits: &self.limits, since: Instant::now() })
    }

    fn assign(&self, blank: Blank, lake: &Lake, sibling: Option<&Instance>) -> Result<Opened, Error> {
        let (journals, cache) = (self.journals.clone(), self.cache.clone());
        let instance = Instance::new(blank, lake.clone(), self.head_age, journals, cache, sibling);
        if let Some(memory) = &self.memory {
            memory.add(&instance.database);
        }
        // The statements of a role with little memory must not make all others wait while they run alone.
        let admission = match instance.limits.is_role_memory {
            true => Admission::new(&instance.limits),
            false => self.admission.clone(),
        };
        admission.add(&instance.database);
        Ok(Opened {
            admission,
            raw: RawSql::new(instance.clone(), &self.gateway)?,
            instance,
            used_at: Arc::new(Instant::now().into()),
        })
    }

    fn take_blank(&self, limits: &Limits) -> Result<Blank, Error> {
        let spare = self.spare.lock().unwrap_or_else(PoisonError::into_inner).take_if(|spare| spare.limits == *limits);
        spare.map_or_else(|| self.blank(limits), Ok)
    }

    fn blank(&self, limits: &Limits) -> Result<Blank, Error> {
        let opened = Blank::open(limits, self.next.fetch_add(1, Ordering::Relaxed));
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
            match self.blank(&self.limits) {
                Ok(blank) => *spare = Some(blank),
                // The first session that needs an instance will also get this error.
                Err(error) => tracing::error!(%error, "could not open a DuckDB instance"),
            }
        }
    }

    /// Returns the limits. Without a total, those of the open instances add up.
    pub fn sizing(&self) -> Sizing {
        let sum_mb = || {
            let limits = self.all().into_iter().map(|instance| instance.limits.memory_limit_mb);
            limits.fold(0, u64::saturating_add).max(self.limits.memory_limit_mb)
        };
        Sizing {
            memory_mb: self.limits.memory_total_mb.unwrap_or_else(sum_mb),
            threads: self.limits.threads,
            machine_memory_mb: self.machine.memory_mb,
            machine_cores: self.machine.cores,
            default_memory_total_mb: self.machine.default_memory_total_mb(),
        }
    }

    /// Closes the instances that have been idle for long. The most recently used one stays, so
    /// that the next session of a server with one database finds its metadata.
    pub fn close_idle(&self) {
        let mut newest = self.newest();
        newest
            .iter()
            .filter(|(_, opened)| opened.is_in_use())
            .for_each(|(_, opened)| *opened.used_at() = Instant::now());
        let mut times: Vec<Instant> = newest.iter().map(|(_, opened)| *opened.used_at()).collect();
        times.sort_unstable_by_key(|time| std::cmp::Reverse(*time));
        let is_closed = |(_, opened): &mut (String, Opened)| {
            let used_at = *opened.used_at();
            let rank = times.iter().position(|time| *time == used_at).unwrap_or(0);
            let idle_time = if rank < RECENT_MAX { IDLE_TIME } else { SHORT_IDLE_TIME };
            rank > 0 && !opened.is_in_use() && used_at.elapsed() > idle_time
        };
        let closed: Newest = newest.extract_if(.., is_closed).collect();
        drop(newest);
        // Closing can be slow, so do it without the lock.
        for (database, opened) in closed {
            tracing::info!(instance = opened.instance.number, database, "closed an idle DuckDB instance");
        }
    }

    /// The instances that new sessions get.
    pub fn all(&self) -> Vec<Arc<Instance>> {
        self.newest().iter().map(|(_, opened)| opened.instance.clone()).collect()
    }

    /// Waits until the disk cache has written the blocks in its queue.
    pub fn flush_cache(&self) {
        runtime::handle().block_on(self.cache.disk.flush());
    }

    pub fn shrink_cache(&self) {
        runtime::handle().block_on(self.cache.disk.give_way());
    }

    /// Empties the cache that all instances share.
    pub fn erase_cache(&self) -> anyhow::Result<()> {
        runtime::handle().block_on(self.cache.erase())
    }

    fn newest(&self) -> MutexGuard<'_, Newest> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
