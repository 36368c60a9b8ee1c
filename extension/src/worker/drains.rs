//! The job that drains the tables of one database on the write path `wal`. [The launcher](super::launcher) schedules it.

use std::{
    panic::UnwindSafe,
    time::{Duration, Instant},
};

use pgrx::{
    PgTryBuilder, Spi,
    bgworkers::BackgroundWorker,
    pg_sys::{self, panic::CaughtError},
};

use super::{
    attempt::{attempt, roll_back, try_transaction},
    reload_config,
    visit::Visit,
};
use crate::{
    catalog::{embedded, lake_summary, table::Table},
    delta::{
        self, shmem,
        written::{self, Content},
    },
    engine::transaction,
    error::OrRaise,
    gucs,
    pg::{catalog, config, deadline::record, interrupts, locks, yielding},
    table::summary,
};

/// How long a worker stays for the next COMMIT that waits for the lake. It exceeds the launcher's first backoff, so that
/// this never delays a COMMIT.
const LINGER: Duration = Duration::from_millis(1500);
/// How long a worker yields to open writers before it retries a drain that a COMMIT is waiting for.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How long a worker waits for the writers of one table before it turns to the next.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of rounds between two refreshes of all summaries.
const SUMMARY_ROUNDS: u32 = 30;
/// How often a lingering worker checks for waiters.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The outcome of draining a database, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Done,
    /// Open transactions have changed rows of some relation.
    InUse,
    Failed,
}

/// Drains one database, and lingers if a COMMIT is or was waiting for the lake.
pub fn run() {
    super::recovery::run(false);
    crate::worker::upkeep::run(false);
    loop {
        reload_config();
        let had_waiters = shmem::has_waiters();
        let visit = Visit::begin();
        let outcome = visit.as_ref().map_or(Outcome::Done, drain_all);
        if BackgroundWorker::transaction(locks::is_database_locked) {
            return;
        }
        BackgroundWorker::transaction(delta::forget_empty);
        visit.inspect(report_metrics);
        refresh_summaries();
        let pause = match outcome {
            // Writers can keep this worker for any time.
            _ if shmem::recovery_request().is_some() || record::is_slot_requested() => return,
            Outcome::Done if had_waiters => LINGER,
            Outcome::InUse if shmem::has_waiters() => RETRY_DELAY,
            _ => return,
        };
        let began = Instant::now();
        while outcome == Outcome::InUse || !shmem::has_waiters() {
            if !BackgroundWorker::wait_latch(Some(POLL_INTERVAL)) {
                return;
            }
            if began.elapsed() >= pause {
                break;
            }
        }
        if !shmem::has_waiters() {
            return;
        }
    }
}

/// Drains the non-empty deltas, or only the urgent ones if periodic drains are disabled. Returns the worst outcome.
///
/// Each drain leaves about four objects for the recovery window, however few rows it moves. Only `coldfront.drain_tables`
/// small backlogs are therefore drained, beginning with the oldest, and the others wait for a later round.
fn drain_all(visit: &Visit) -> Outcome {
    let mut worst = Outcome::Done;
    let mut deltas = visit.deltas.clone();
    deltas.sort_by_cached_key(|delta| shmem::small_backlog_since(*delta));
    for delta in deltas {
        if BackgroundWorker::sigterm_received() {
            return Outcome::Failed;
        }
        let relation = match BackgroundWorker::transaction(|| visit.inspect(delta)) {
            Content::Rows(relation) => relation,
            Content::Unknown => continue,
            Content::Nothing => {
                find_dead_pages(delta);
                continue;
            }
        };
        let is_urgent = shmem::urgent_here().contains(&delta);
        if shmem::can_wait(delta) || (gucs::drain_every().is_none() && !is_urgent) {
            continue;
        }
        if !is_urgent && awaits_columns(&relation) {
            continue;
        }
        let is_small = shmem::small_backlog_since(delta).is_some();
        if is_small && gucs::drain_tables().is_some_and(|limit| shmem::count_small_drains(0) >= limit) {
            continue;
        }
        // Requests made after this point are served by the next drain.
        let begun = shmem::begin(delta);
        let outcome = match giving_way(|| BackgroundWorker::transaction(|| drain(&relation))) {
            Some(Ok(())) => Outcome::Done,
            Some(Err(error)) => report(&relation, &begun, &error),
            None => Outcome::InUse,
        };
        if outcome == Outcome::Done {
            find_dead_pages(delta);
        }
        // A table that cannot be drained remains the oldest, and must not use up the turns of the others.
        shmem::count_small_drains(usize::from(is_small && outcome == Outcome::Done));
        worst = worst.max(outcome);
    }
    visit.end();
    worst
}

/// Only for a table without a backlog. If it fails, the next scan does the same work.
fn find_dead_pages(delta: pg_sys::Oid) {
    _ = giving_way(|| BackgroundWorker::transaction(|| written::find_dead_pages(delta)));
}

/// Runs work that may take long or wait for the engine. Returns `None` if it was canceled because DDL or DROP DATABASE waited for it.
fn giving_way<T>(work: impl FnOnce() -> T + UnwindSafe) -> Option<Result<T, Box<CaughtError>>> {
    let outcome = yielding::run(yielding::To::ExclusiveLocks, || {
        PgTryBuilder::new(|| Ok(work()))
            .catch_others(|error| {
                roll_back();
                Err(Box::new(error))
            })
            .execute()
    });
    // A cancellation that came too late must not hit the next transaction.
    if outcome.is_none() {
        interrupts::take_cancel();
    }
    outcome
}

/// Limits the waits of work that a later round repeats. An owner can keep a table locked for days.
fn impatiently<T>(work: impl FnOnce() -> T) -> T {
    config::with_setting(c"lock_timeout", c"500ms", work)
}

/// Refreshes the summaries that statements have asked for. A standby cannot ask, so now and then all summaries are refreshed
/// that other programs could have outdated unnoticed.
fn refresh_summaries() {
    let mut deltas = shmem::take_summary_requests();
    if gucs::drain_every().is_some_and(|round| shmem::take_summary_round(round * SUMMARY_ROUNDS)) {
        deltas.extend(
            attempt(|| match lake_summary::has_table() && !embedded::is_used() {
                true => Spi::get_one::<Vec<pg_sys::Oid>>(include_str!("../../sql/query/summarized_deltas.sql")),
                false => Ok(None),
            })
            .into_iter()
            .flatten(),
        );
    }
    deltas.sort_by_key(|delta| delta.to_u32());
    deltas.dedup();
    let refresh = |delta: pg_sys::Oid| {
        let refresh = || {
            let table = (catalog::relation_kind(delta) != 0).then(|| delta::heap_part::of_delta(delta)).flatten();
            impatiently(|| {
                table.and_then(Table::find).map_or(Ok(()), |table| summary::refresh(&table.iceberg())).or_raise()
            });
            Ok(())
        };
        giving_way(|| try_transaction(refresh))?.ok()
    };
    for cause in deltas.into_iter().filter_map(|delta: pg_sys::Oid| refresh(delta)?.err()) {
        pgrx::debug1!("coldfront: could not refresh the summary of a cold tier: {cause}");
    }
}

/// Sends delta metrics to the engine. Errors are ignored, because failing drains already report an engine outage.
fn report_metrics(visit: &Visit) {
    let send = |only: Option<&[pg_sys::Oid]>| match BackgroundWorker::transaction(|| {
        impatiently(|| delta::collect_metrics(only))
    })? {
        Some(deltas) => BackgroundWorker::transaction(|| delta::send_metrics(&deltas)),
        None => Ok(false),
    };
    let send_metrics = || if visit.is_sweep || send(Some(&visit.deltas))? { send(None).map(drop) } else { Ok(()) };
    if let Some(Ok(Err(error))) = giving_way(send_metrics) {
        pgrx::debug1!("coldfront: could not report delta metrics: {error:?}");
    }
}

/// Whether the compactor is about to fill new columns, which a drain would otherwise do while writers wait for it.
fn awaits_columns(relation: &str) -> bool {
    const QUERY: &str = "SELECT coldfront._drain_awaits_columns(pg_catalog.to_regclass($1))";
    let ask = || impatiently(|| Spi::get_one_with_args(QUERY, &[relation.into()]));
    giving_way(|| try_transaction(ask)).is_some_and(|answer| matches!(answer, Ok(Ok(Some(true)))))
}

fn drain(relation: &str) {
    let lock_ms = LOCK_TIMEOUT.max(gucs::maintenance::lock_queue_time()).as_millis();
    let done = Spi::run(&format!("SET LOCAL lock_timeout = {lock_ms}"))
        .and_then(|()| Spi::run_with_args("SELECT coldfront.drain($1::pg_catalog.regclass)", &[relation.into()]));
    if let Err(error) = done {
        pgrx::error!("{error}");
    }
}

fn report(relation: &str, begun: &transaction::Drain, error: &CaughtError) -> Outcome {
    let (CaughtError::PostgresError(report)
    | CaughtError::ErrorReport(report)
    | CaughtError::RustPanic { ereport: report, .. }) = error;
    let code = report.sql_error_code();
    if code == pgrx::PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE {
        pgrx::debug1!("coldfront: postponing drain of {relation} because it is in use");
        return Outcome::InUse;
    }
    let detail = report.detail().map(|detail| format!(": {}", detail.trim_end_matches('.'))).unwrap_or_default();
    let hint = report.hint().map(|hint| format!(". {hint}")).unwrap_or_default();
    let cause = format!("{relation} could not be drained: {}{detail}{hint}", report.message());
    if shmem::fail(begun, &cause, is_transient(code)) {
        pgrx::warning!("coldfront: {cause}");
    }
    Outcome::Failed
}

/// Whether an error belongs to a SQLSTATE class that can resolve without intervention.
fn is_transient(code: pgrx::PgSqlErrorCode) -> bool {
    [
        pgrx::PgSqlErrorCode::ERRCODE_CONNECTION_EXCEPTION,
        pgrx::PgSqlErrorCode::ERRCODE_TRANSACTION_ROLLBACK,
        pgrx::PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
        pgrx::PgSqlErrorCode::ERRCODE_OPERATOR_INTERVENTION,
        pgrx::PgSqlErrorCode::ERRCODE_SYSTEM_ERROR,
    ]
    // The class is the first two characters, which are stored in the lowest twelve bits.
    .iter()
    .any(|class| (*class as i32) & 0xfff == (code as i32) & 0xfff)
}
