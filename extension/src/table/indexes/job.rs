//! Hands the computation of many keys to a background worker. Advisory locks show which workers are running.

use pgrx::{
    bgworkers::{BackgroundWorkerBuilder, BgWorkerStartTime},
    pg_sys::{self, Oid},
};
use serde::{Deserialize, Serialize};

use super::description::ColdIndex;
use crate::{
    pg::{catalog, locks, process, xact},
    validity::settings::Settings,
};

/// Drains and parallel queries need worker slots too. A job that finds no place is started again by the next use of its index.
const WORKERS_MAX: usize = 2;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Job {
    database: u32,
    pub table: u32,
    pub index: u32,
    pub variant: u8,
    /// The transaction that is creating the index.
    pub creator: Option<u32>,
    /// The [shared](Settings::share) settings of the session that wants the keys.
    pub settings: Option<pg_sys::dsm_handle>,
}

fn places() -> impl Iterator<Item = i64> {
    (0..WORKERS_MAX).map(|number| locks::index_key(&format!("place {number}")))
}

impl Job {
    pub fn new(table: Oid, index: &ColdIndex) -> Self {
        let database = process::database().to_u32();
        Self {
            database,
            table: table.to_u32(),
            index: index.oid.to_u32(),
            variant: index.variant,
            creator: None,
            settings: None,
        }
    }

    fn lock(&self, purpose: &str) -> i64 {
        locks::index_key(&format!("{purpose} {} {} {}", self.database, self.index, self.variant))
    }

    /// Runs `f` when no other process is computing keys of the index.
    pub fn in_turn<T>(&self, f: impl FnOnce() -> T) -> T {
        locks::with_advisory(self.lock("turn"), f)
    }

    pub fn is_running(&self) -> bool {
        locks::is_held(self.lock("worker")) || locks::is_held(self.lock("turn"))
    }

    /// Makes this process the job's worker until it exits, unless the job has one or there are too many.
    pub fn claim(&self) -> bool {
        locks::try_session(self.lock("worker")) && places().any(locks::try_session)
    }

    /// Returns whether a worker was registered.
    pub fn start(mut self, settings: Option<&Settings>) -> bool {
        if locks::is_held(self.lock("worker")) || places().all(locks::is_held) {
            return false;
        }
        // A transaction that has created the index has an ID.
        self.creator = catalog::with_relation(self.index.into(), pg_sys::AccessShareLock, |index| {
            (index.read(|entry| entry.rd_createSubid) != 0).then(|| xact::current_id() as u32)
        });
        self.settings = settings.and_then(Settings::share);
        if settings.is_some() && self.settings.is_none() {
            return false;
        }
        let worker = BackgroundWorkerBuilder::new("coldfront index")
            .set_library("coldfront")
            .set_function("coldfront_index_main")
            .set_type("coldfront index")
            .enable_spi_access()
            .set_start_time(BgWorkerStartTime::ConsistentState)
            .set_argument(Some(self.database.into()))
            .set_extra(&serde_json::to_string(&self).expect("a job has only numbers"))
            .load_dynamic();
        if let (Err(_), Some(handle)) = (&worker, self.settings) {
            // SAFETY: no worker has the handle.
            drop(unsafe { Settings::take(handle) });
        }
        worker.is_ok()
    }
}
