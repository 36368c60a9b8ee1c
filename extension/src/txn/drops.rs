//! Renames or removes dropped tables in the lake after PostgreSQL's commit record. See `sql/lake/pending_drops.sql`.
//!
//! DROP TABLE can be rolled back, but the removal of files cannot. If the statement removed them itself,
//! `BEGIN; DROP TABLE events; ROLLBACK` would leave a table without its cold rows. It therefore only adds a row to
//! `coldfront.pending_drop`. The commit callback does the work, and a background worker repeats it after a failure.

use std::cell::{Cell, RefCell};

use coldfront_core::{ident::TableRef, sqlstate, upkeep::Upkeep};
use pgrx::Spi;

use crate::{
    catalog::embedded,
    engine::{client::Interrupts, session},
    error::{Error, Result},
    mesh,
    pg::{catalog, privilege, xact},
};

/// An element of the result of `_prepare_drops()`.
#[derive(serde::Deserialize)]
struct Queued {
    table: String,
    request: Upkeep,
    /// Why the table cannot be restored.
    obstacle: Option<String>,
}

thread_local! {
    /// Whether the transaction has queued a drop. A rollback to a savepoint may have undone it since.
    static QUEUED: Cell<bool> = const { Cell::new(false) };
    /// The requests that are sent if the transaction commits.
    static REQUESTS: RefCell<Vec<Queued>> = const { RefCell::new(Vec::new()) };
}

/// Records that the transaction drops a table. Returns false if the lake does not have the table.
pub fn queue(table: &TableRef, purge: bool) -> Result<bool> {
    QUEUED.set(true);
    let arguments = [table.to_string().into(), purge.into()];
    Ok(Spi::get_one_with_args("SELECT coldfront._queue_drop($1, $2)", &arguments).map_err(internal)?.unwrap_or(false))
}

/// Whether the transaction may have a drop. It can have dropped the extension too.
fn is_queued() -> bool {
    QUEUED.get() && catalog::relation_oid("coldfront", "pending_drop") != 0
}

/// Whether the transaction has a drop that no rollback to a savepoint has undone.
pub fn is_pending() -> Result<bool> {
    if !is_queued() {
        return Ok(false);
    }
    let ask = || Spi::get_one::<bool>("SELECT coldfront._has_own_drops()");
    Ok(xact::with_snapshot(|| privilege::as_bootstrap_superuser(ask)).map_err(internal)? == Some(true))
}

/// Prepares the drops and runs `commit_lake`. Nothing may fail once a REST catalog has committed, so the drops come first there.
/// In the embedded lake they come last, because they need the final metadata file of each table.
pub fn prepare_with(commit_lake: fn() -> Result<()>) -> Result<()> {
    match is_queued() && embedded::is_used() {
        true => commit_lake().and_then(|()| prepare()),
        false => prepare().and_then(|()| commit_lake()),
    }
}

/// Collects the requests before the commit, because no SQL can run after it.
fn prepare() -> Result<()> {
    if !is_queued() {
        return Ok(());
    }
    mesh::assert_claims()?;
    let collect = || Spi::get_one::<String>("SELECT coldfront._prepare_drops()::pg_catalog.text");
    if let Some(requests) = xact::with_snapshot(|| privilege::as_bootstrap_superuser(collect)).map_err(internal)? {
        REQUESTS.set(serde_json::from_str(&requests).map_err(internal)?);
        // A crash must not undo the commit once the files are gone.
        xact::force_sync_commit();
    }
    Ok(())
}

/// Sends the requests if the transaction has committed. Cannot fail: the background worker repeats what is left.
pub fn finish(committed: bool) {
    if !QUEUED.replace(false) {
        return;
    }
    for Queued { table, request, obstacle } in REQUESTS.take().into_iter().filter(|_| committed) {
        let sent = session::try_with(|s| s.upkeep(&request, Interrupts::Hold));
        if let Some(Ok(response)) = &sent
            && let Some(reason) = response["reason"].as_str()
        {
            match obstacle {
                None => pgrx::warning!(
                    "coldfront: {table} was not purged, and is kept for coldfront.undrop_table(): {reason}"
                ),
                Some(obstacle) => {
                    pgrx::warning!("coldfront: {table} was not purged, but cannot be restored: {reason}. {obstacle}")
                }
            }
        } else if let Some(Err(error)) = sent {
            pgrx::warning!("coldfront: the dropped table {table} will be removed from the lake later: {error}");
            // The wait cannot be cancelled, so an outage is waited for only once.
            return;
        }
    }
}

fn internal(error: impl std::fmt::Display) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not record a dropped table: {error}"))
}
