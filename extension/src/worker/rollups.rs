//! Refreshes all rollups of a database, for the maintenance worker.

use std::time::{Duration, Instant};

use coldfront_core::{ranges::HIGHEST, rollup::Status};
use pgrx::{JsonB, Spi, bgworkers::BackgroundWorker, pg_sys::Oid};

use super::{
    attempt::{interruptible, try_transaction, try_unless_in_the_way},
    restarts,
};
use crate::{
    error::OrRaise,
    gucs,
    pg::{deadline::watch, locks, process, timeout, yielding::To::ExclusiveLocks},
    rollup::{refresh, registry, status},
};

/// After this time, a rollup waits for the next round, so that other work has its turn.
const TURN: Duration = Duration::from_secs(60);
const REQUIRE_SPACE: &str = "SELECT coldfront._require_space_to_refresh($1)";
const AWAITS_RESTORE: &str = "SELECT coldfront._rollup_awaits_restore($1)";

/// Returns false if the worker has been told to stop, or is in the way of DROP DATABASE.
pub fn refresh_all() -> Result<bool, String> {
    interruptible(refresh_each)
}

fn refresh_each() -> Result<bool, String> {
    let views = try_transaction(|| {
        let mut chains = registry::chains();
        chains.sort_by_key(Vec::len);
        Ok(registry::table().map(|_| chains.iter().map(|chain| registry::last(chain).view).collect::<Vec<Oid>>()))
    })?;
    let Some(views) = views else { return Ok(true) };
    let (fatal, remaining) = match restarts::resume(&views) {
        // The previous worker has not ended, but stepped aside.
        (Some(view), _) if !(locks::try_session(turn_key(view)) && locks::release_session(turn_key(view))) => {
            (None, &*views)
        }
        resumed => resumed,
    };
    fatal.map_or(Ok(()), |view| record(view, Some(restarts::CAUSE.to_owned())))?;
    for &view in remaining.iter().filter(|view| locks::try_session(turn_key(**view))) {
        let (began, mut next) = (Instant::now(), Ok(Some(HIGHEST)));
        while let Ok(Some(highest)) = next
            && began.elapsed() < TURN
        {
            if BackgroundWorker::sigterm_received() {
                return Ok(false);
            }
            // A rollup whose step has given way to DDL goes on in the next round.
            let work = || {
                if Spi::connect(|client| client.select(AWAITS_RESTORE, None, &[view.into()])?.first().get_one())?
                    == Some(true)
                {
                    return Ok(None);
                }
                Spi::connect(|client| client.select(REQUIRE_SPACE, None, &[view.into()]).map(drop))?;
                Ok(watch::counting_all_time(|| refresh::step(view, highest)).or_raise())
            };
            let step = || try_unless_in_the_way(ExclusiveLocks, work).unwrap_or(Ok(None));
            next = restarts::during(view, || timeout::enforce(gucs::maintenance::rollup_timeout_ms(), step));
        }
        if try_transaction(|| Ok(locks::is_database_locked()))? {
            return Ok(false);
        }
        record(view, next.err())?;
        locks::release_session(turn_key(view));
    }
    let forget = "SELECT coldfront._forget_dropped_rollups()";
    let has_dropped = try_transaction(|| Spi::connect(|client| client.select(forget, None, &[])?.first().get_one()))?;
    if has_dropped == Some(true) || !views.is_empty() {
        try_unless_in_the_way(ExclusiveLocks, report).transpose()?;
    }
    Ok(true)
}

/// Returns the key of the lock that a worker holds while it is a rollup's turn.
fn turn_key(view: Oid) -> i64 {
    i64::from_be_bytes(*b"cf_turns") ^ (i64::from(process::database().to_u32()) << 32 | i64::from(view.to_u32()))
}

fn record(view: Oid, error: Option<String>) -> Result<(), String> {
    error.iter().for_each(|cause| pgrx::warning!("coldfront: could not refresh a rollup: {cause}"));
    try_transaction(|| {
        let arguments = [view.into(), error.as_deref().into()];
        // Unlike `Spi::run`, this assigns no transaction ID if nothing changes.
        Spi::connect(|client| client.select("SELECT coldfront._note_refresh($1, $2)", None, &arguments).map(drop))
    })
}

fn report() -> pgrx::spi::Result<()> {
    let query = include_str!("../../sql/query/rollup_metrics.sql");
    let found = Spi::connect(|client| client.select(query, None, &[])?.first().get_one::<JsonB>())?;
    let all: Vec<Status> = found.and_then(|all| serde_json::from_value(all.0).ok()).unwrap_or_default();
    // Metrics are no reason to postpone other maintenance.
    let _ = status::send_metrics(all);
    Ok(())
}
