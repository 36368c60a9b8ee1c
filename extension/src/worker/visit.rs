//! Decides which deltas a drain worker visits: those that [`shmem`] lists as written, or all in a sweep.
//!
//! A delta leaves the list only when a visit finds it empty, so a drain that fails or is postponed needs no bookkeeping.

use pgrx::{Spi, bgworkers::BackgroundWorker, pg_sys::Oid};

use crate::{
    catalog::installation,
    delta::{
        shmem,
        written::{self, Content},
    },
    pg::catalog,
};

/// Any process can commit a prepared transaction, and none of them knows its writes.
const HAS_PREPARED: &str = "SELECT EXISTS (SELECT FROM pg_prepared_xacts WHERE database = current_database())";
/// A restore loads deltas directly, and the tables of an older dump are converted afterwards.
const IS_RESTORING: &str = "SELECT coldfront._is_being_restored(NULL) OR NOT coldfront._try_to_convert_older_tables()";

#[derive(Default)]
pub struct Visit {
    pub deltas: Vec<Oid>,
    pub is_sweep: bool,
    /// The sequence number of the start, unless a delta that is empty now may get rows without being listed again.
    began: Option<u64>,
    /// The sweep has to be repeated.
    is_provisional: bool,
}

impl Visit {
    /// Returns `None` unless the database has deltas, which release 0.2.0 introduced.
    pub fn begin() -> Option<Self> {
        let has_deltas = || installation::is_present() && catalog::has_schema("coldfront_delta");
        let is_current = BackgroundWorker::transaction(|| has_deltas().then(installation::is_current))?;
        if is_current {
            ask::<bool>("SELECT coldfront._merge_relations() IS NULL");
        }
        let (is_sweep, began) = (shmem::is_sweep_due(), shmem::next_ordinal());
        let mut deltas = shmem::written_here();
        if !is_sweep && deltas.is_empty() {
            return Some(Self::default());
        }
        let began = (ask(HAS_PREPARED) == Some(false)).then_some(began);
        let is_provisional = is_sweep && (!is_current || ask(IS_RESTORING) != Some(false));
        if is_sweep {
            deltas.extend(ask::<Vec<Oid>>(include_str!("../../sql/query/due_deltas.sql")).into_iter().flatten());
            deltas.sort_by_key(|delta| delta.to_u32());
            deltas.dedup();
        }
        Some(Self { deltas, is_sweep, began, is_provisional })
    }

    /// Runs in a transaction.
    pub fn inspect(&self, delta: Oid) -> Content {
        let content = written::content(delta);
        match (&content, self.began) {
            (Content::Nothing, Some(began)) => shmem::note_idle(delta, began),
            (Content::Nothing, None) => {}
            (Content::Unknown | Content::Rows(_), _) => shmem::note_written(delta),
        }
        content
    }

    /// Records that all deltas have been inspected.
    pub fn end(&self) {
        if let Some(began) = self.began.filter(|_| self.is_sweep && !self.is_provisional) {
            shmem::end_sweep(began);
        }
    }
}

/// Runs a query in a transaction of its own, so that it sees all commits that have a sequence number by now.
fn ask<T: pgrx::FromDatum + pgrx::IntoDatum>(query: &str) -> Option<T> {
    BackgroundWorker::transaction(|| {
        let found = Spi::connect(|client| client.select(query, None, &[])?.first().get_one());
        found.unwrap_or_else(|error| pgrx::error!("{error}"))
    })
}
