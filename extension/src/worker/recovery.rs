//! Publishes the commits that their own sessions could not, and removes the tags of failed transactions.

use pgrx::{Spi, bgworkers::BackgroundWorker};

use super::attempt::attempt;
use crate::{catalog::embedded, delta::shmem, pg::catalog};

/// A request that was in flight during a failure can still set a tag, so the tables are inspected again after this time.
const RECHECK_DELAY: std::time::Duration = std::time::Duration::from_secs(180);

/// Visits the tables of this database. Whatever fails is tried again by a drain worker, with backoff.
pub fn run(is_after_start: bool) {
    let request = shmem::recovery_request();
    let is_recheck = request.is_none() && shmem::take_recheck();
    if !is_after_start && request.is_none() && !is_recheck && !shmem::may_have_pending_commits() {
        return;
    }
    let began = shmem::next_ordinal();
    let tables: Option<Vec<(String, bool)>> = attempt(|| {
        if embedded::is_used() || catalog::relation_oid("coldfront", "lake_state") == 0 {
            return Ok(Some(Vec::new()));
        }
        Spi::connect(|client| -> pgrx::spi::Result<Vec<_>> {
            let arguments = [(request.is_some() || is_recheck).into(), is_after_start.into()];
            let rows = client.select("SELECT * FROM coldfront._tables_to_recover($1, $2)", None, &arguments)?;
            rows.map(|row| Ok((row.get(1)?.unwrap_or_default(), row.get(2)?.unwrap_or_default()))).collect()
        })
        .map(Some)
    });
    if tables.as_ref().is_some_and(Vec::is_empty) {
        shmem::note_idle(shmem::DATABASE, began);
    }
    let tables = tables.unwrap_or_default();
    if !is_recheck && tables.iter().any(|(_, removes_tag)| *removes_tag) {
        shmem::schedule_recheck(RECHECK_DELAY);
    }
    let mut is_complete = true;
    for (table, removes_tag) in tables {
        if BackgroundWorker::sigterm_received() {
            // SAFETY: no transaction is in progress, and the flag that was just cleared asked the worker to exit.
            unsafe { pgrx::pg_sys::proc_exit(0) };
        }
        is_complete &= attempt(|| {
            let arguments = [table.as_str().into(), removes_tag.into()];
            let is_done = Spi::get_one_with_args("SELECT coldfront._recover_commit($1, $2)", &arguments)?;
            // The confirmation can be repeated, so it need not wait for standbys.
            Spi::run("SET LOCAL synchronous_commit = local")?;
            // A commit that is in progress asks for recovery itself if it fails.
            Ok(is_done == Some(true) || !removes_tag)
        });
    }
    match (is_complete, request) {
        (true, Some(request)) => shmem::end_recovery(request),
        (false, None) => shmem::request_recovery(),
        _ => {}
    }
}
