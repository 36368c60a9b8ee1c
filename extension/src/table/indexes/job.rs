//! Hands the computation of many keys to a background worker. Advisory locks show which workers are running.

use pgrx::{
    bgworkers::{BackgroundWorkerBuilder, BgWorkerStartTime},
    pg_sys::{self, Oid},
};
use serde::{Deserialize, Serialize};

use super::description::ColdIndex;
use crate::{
    pg::{catalog, deadline::record, locks, process, syscache, xact},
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
    /// The transaction that is creating the index, or adding its files.
    pub creator: Option<u32>,
    /// The [shared](Settings::share) settings of the session that wants the keys.
    pub settings: Option<pg_sys::dsm_handle>,
}

fn places() -> impl Iterator<Item = i64> {
    (0..WORKERS_MAX).map(|number| locks::index_key(&format!("place {number}")))
}

/// Returns the key of the lock of the one worker that may wait for a place.
fn seat() -> i64 {
    locks::index_key("seat")
}

/// How a new worker goes on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    Runs,
    /// The indexes of other owners have all places.
    Waits,
    Ends,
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

    /// Returns the key of the lock that all workers of the table's owner share.
    fn owner_s_lock(&self) -> i64 {
        let owner = syscache::class(self.table.into()).map_or(0, |table| table.relowner.to_u32());
        locks::index_key(&format!("owner {owner}"))
    }

    /// Makes this process the job's worker until it exits, unless the job has one or there are too many.
    pub fn claim(&self) -> Claim {
        if !locks::try_session(self.lock("worker")) {
            return Claim::Ends;
        }
        let is_owner_s_first = !locks::is_held(self.owner_s_lock());
        locks::share_session(self.owner_s_lock());
        match places().any(locks::try_session) {
            true => Claim::Runs,
            false if is_owner_s_first && locks::try_session(seat()) => Claim::Waits,
            false => Claim::Ends,
        }
    }

    /// Tries again after [`Claim::Waits`].
    pub fn claim_again() -> Claim {
        record::request_index_worker();
        match places().any(locks::try_session) && locks::release_session(seat()) {
            true => Claim::Runs,
            false if locks::is_database_locked() => Claim::Ends,
            false => Claim::Waits,
        }
    }

    /// Returns whether a worker was registered.
    pub fn start(mut self, settings: Option<&Settings>) -> bool {
        let may_wait = || !locks::is_held(self.owner_s_lock()) && !locks::is_held(seat());
        let has_no_room = || record::is_slot_requested() || (places().all(locks::is_held) && !may_wait());
        if locks::is_held(self.lock("worker")) || has_no_room() {
            return false;
        }
        // A transaction that has created the index has an ID.
        let creator = catalog::with_relation(self.index.into(), pg_sys::AccessShareLock, |index| {
            (index.read(|entry| entry.rd_createSubid) != 0).then(|| xact::current_id() as u32)
        });
        self.creator = self.creator.or(creator);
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
