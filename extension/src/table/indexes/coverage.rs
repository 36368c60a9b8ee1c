//! Asks the engine how much of the newest state of a table an index covers, and has the rest built.
//!
//! The engine builds the runs of stored keys. For computed keys, this module decides which process does.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use coldfront_core::index::{
    Definition, Target,
    requests::{Build, Coverage, Request},
};
use pgrx::pg_sys;

use super::{
    computation,
    description::{ColdIndex, Computed, Indexes},
    job::Job,
    observations,
    state::State,
};
use crate::{
    catalog::real_tables,
    delta::bulk::View,
    engine::indexes,
    error::{OrRaise, Result},
    pg::{catalog, config, handles::Snapshot, locks, memory::in_temporary_context, process, subxact, xact},
    table::lake::Lake,
    validity::settings,
};

/// A statement computes the keys of this many rows itself, and of more once its scans have cost as much.
pub const SMALL_ROWS: u64 = 100_000;
const US_PER_ROW: u64 = 2;
/// A step takes this many rows and files, or one larger file.
const STEP_ROWS: u64 = 1_000_000;
const STEP_FILES: usize = 1000;
/// A process waits this long before it starts another worker, or repeats a computation that has failed.
const PAUSE: Duration = Duration::from_secs(10);
/// A worker that was started this long ago shows itself by its lock.
const WORKER_START: Duration = Duration::from_secs(1);

thread_local! {
    /// A function of an index could read a table while its keys are being computed.
    static IS_COMPUTING: Cell<bool> = const { Cell::new(false) };
}

/// Returns `None` if the lake does not have the table yet.
pub fn newest_target(lake: &Lake, index: &Definition) -> Result<Option<Target>> {
    let choose =
        |snapshot: Snapshot<'_>| xact::with_active(snapshot, || State::choose(lake, snapshot, &View::default(), None));
    Ok(xact::ignoring_isolation(|| xact::with_newest_snapshot(choose))?.map(|state| state.target(lake, index)))
}

fn ask(lake: &Lake, index: &ColdIndex, build: Build) -> Result<Coverage> {
    let Some(target) = newest_target(lake, &index.definition)? else { return Ok(Coverage::default()) };
    let coverage: Coverage =
        indexes::request(&Request::Cover { target, build }).map_err(|error| error.on_relation(&lake.cold.relation))?;
    if let Some(report) = coverage.cache {
        observations::note_cache(lake.table, report);
        // An index that lacks files may still serve the next lookup, which indexes small ones itself.
        if coverage.uncovered.is_empty() {
            index.note_reply(true);
        }
    }
    Ok(coverage)
}

pub fn cover(lake: &Lake, index: &ColdIndex, build: Build) -> Result<Coverage> {
    let coverage = ask(lake, index, build)?;
    let Some(builder) = Builder::of(lake, index).filter(|_| !coverage.uncovered.is_empty()) else {
        return Ok(coverage);
    };
    let has_worker = match build {
        Build::No | Build::OnlyFilters => return Ok(Coverage { is_building: builder.job.is_running(), ..coverage }),
        _ if coverage.obstacle.is_some() || coverage.last_used.is_none() => return Ok(coverage),
        Build::Start | Build::Resume if uncovered_rows(&coverage) > SMALL_ROWS => {
            builder.start_worker() || builder.job.is_running()
        }
        _ if !builder.may_compute() => builder.start_worker() || builder.job.is_running(),
        _ => builder.complete(&coverage).map(|()| false)?,
    };
    let coverage = ask(lake, index, Build::No)?;
    Ok(Coverage { is_building: has_worker && !coverage.uncovered.is_empty(), ..coverage })
}

/// Like [`cover`], but leaves computed keys to a worker. With `is_commit`, that waits for this transaction, whose files it
/// cannot see yet, and so does not count as building.
///
/// A worker that has failed is not started again while the caller keeps asking, so that its wait ends.
pub fn cover_by_worker(lake: &Lake, index: &ColdIndex, build: Build, is_commit: bool) -> Result<Coverage> {
    let coverage = ask(lake, index, build)?;
    let Some(Builder { computed, mut job, .. }) = Builder::of(lake, index) else { return Ok(coverage) };
    if coverage.last_used.is_none() || coverage.obstacle.is_some() || coverage.uncovered.is_empty() {
        computed.delegated_at.set(None);
        return Ok(coverage);
    }
    let is_within = |limit| computed.delegated_at.get().is_some_and(|time| time.elapsed() < limit);
    job.creator = is_commit.then(|| xact::current_id() as u32);
    let may_start = !is_within(if is_commit { WORKER_START } else { PAUSE });
    if job.is_running() || (may_start && job.start(computed.basis.settings.as_ref())) {
        computed.delegated_at.set(Some(Instant::now()));
    }
    Ok(Coverage { is_building: !is_commit && is_within(WORKER_START), ..coverage })
}

/// Has missing keys computed after the engine has declined a request, and returns whether to repeat that. A failure here
/// is not the statement's, because its scan may not need the same files.
pub fn catch_up(lake: &Lake, index: &ColdIndex, scanned_us: u64) -> bool {
    let is_recent = |time: &Cell<Option<Instant>>| time.get().is_some_and(|time| time.elapsed() < PAUSE);
    let builder = Builder::of(lake, index).filter(|it| !IS_COMPUTING.get() && !is_recent(&it.computed.failed_at));
    let Some(builder @ Builder { computed, .. }) = builder else { return false };
    let delegate = || {
        if !is_recent(&computed.delegated_at) && builder.start_worker() {
            computed.delegated_at.set(Some(Instant::now()));
        }
        false
    };
    // The transaction can take no new snapshot in parallel mode.
    if process::is_in_parallel_mode() || !builder.may_compute() {
        return delegate();
    }
    let work = || {
        let coverage = ask(lake, index, Build::Start).or_raise();
        match uncovered_rows(&coverage) {
            _ if coverage.obstacle.is_some() => false,
            rows if rows > SMALL_ROWS.max(scanned_us / US_PER_ROW) => delegate(),
            // Otherwise a short statement timeout could cancel the same work again and again.
            _ if is_recent(&computed.interrupted_at) => delegate(),
            _ => {
                computed.interrupted_at.set(Some(Instant::now()));
                builder.complete(&coverage).or_raise();
                computed.interrupted_at.set(None);
                true
            }
        }
    };
    // SAFETY: the work changes only the times in `computed`.
    let outcome = unsafe { in_temporary_context(|| subxact::attempt(work)) };
    computed.failed_at.set(outcome.is_none().then(Instant::now));
    outcome.unwrap_or_else(delegate)
}

/// Takes one step of a worker's job, and returns whether another should follow. `check` may end it with an error.
pub fn advance(job: Job, check: &dyn Fn() -> Result<()>) -> Result<bool> {
    let table = job.table.into();
    locks::relation_to_read(table);
    let open = || catalog::with_relation(table, pg_sys::NoLock, Lake::of);
    let Some(lake) = real_tables::is_real_table(table).then(open).transpose()?.flatten() else { return Ok(false) };
    let index = Indexes::of(&lake).and_then(|all| all.find(job.index.into(), job.variant).cloned());
    let Some(builder) = index.as_ref().and_then(|index| Builder::of(&lake, index)) else { return Ok(false) };
    builder.step(check)
}

pub fn uncovered_rows(coverage: &Coverage) -> u64 {
    coverage.uncovered.iter().map(|(_, rows)| rows).sum()
}

#[derive(Clone, Copy)]
struct Builder<'a> {
    lake: &'a Lake,
    index: &'a ColdIndex,
    computed: &'a Computed,
    job: Job,
}

impl<'a> Builder<'a> {
    fn of(lake: &'a Lake, index: &'a ColdIndex) -> Option<Self> {
        Some(Self { lake, index, computed: index.computed.as_ref()?, job: Job::new(lake.table, index) })
    }

    fn may_compute(&self) -> bool {
        self.computed.expressions.may_be_computed_here(self.lake.table)
            && !(self.computed.basis.gaps.has_backslash && settings::has_read_escapes())
    }

    fn start_worker(&self) -> bool {
        self.job.start(self.computed.basis.settings.as_ref())
    }

    /// Each step covers a file, so this ends even if others keep adding files.
    fn complete(&self, coverage: &Coverage) -> Result<()> {
        for _ in &coverage.uncovered {
            if !self.step(&|| Ok(()))? {
                break;
            }
        }
        Ok(())
    }

    /// Indexes the newest of the uncovered files. Returns true if that has helped, and more remain. Computed keys have no
    /// bounds, so one file with an obstacle makes the runs of all others useless.
    fn step(&self, check: &dyn Fn() -> Result<()>) -> Result<bool> {
        let &Self { lake, index, computed, job } = self;
        let has_work = |coverage: &Coverage| coverage.obstacle.is_none() && !coverage.uncovered.is_empty();
        let work = || -> Result<bool> {
            let Some(target) = newest_target(lake, &index.definition)? else { return Ok(false) };
            let before: Coverage = indexes::request(&Request::Cover { target: target.clone(), build: Build::Resume })?;
            if !has_work(&before) {
                return Ok(false);
            }
            let sizes = before.uncovered.iter().map(|(_, rows)| *rows);
            let fitting = sizes.scan(STEP_ROWS, |rest, rows| rest.checked_sub(rows).map(|left| *rest = left));
            let files = &before.uncovered[..fitting.count().clamp(1, STEP_FILES)];
            let after = computation::add((lake, index, computed), target, files, check)?;
            Ok(has_work(&after) && after.uncovered.len() < before.uncovered.len())
        };
        config::with_local(&IS_COMPUTING, true, || job.in_turn(work))
            .map_err(|error| error.on_relation(&lake.cold.relation))
    }
}
