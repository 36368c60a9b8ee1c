//! Keeps the compactor from removing files that a clone of this server may need, or the server of which this one is a
//! clone. `extension/sql/lake/run_marks.sql` decides; this module adds the evidence that needs a listing.

use chrono::{DateTime, Utc};
use coldfront_lake::embedded::version;
use coldfront_lake::metadata::{Loaded, writable};
use futures::TryStreamExt;
use sqlx::PgConnection;

use crate::db::During;
use crate::error::Result;
use crate::work::Work;

const RECORD: &str = "SELECT coldfront._note_newer_metadata($1, $2, to_timestamp($3::bigint / 1000.0))";

/// Fails if another run has written to the lake. Returns true if it is [too early](is_too_early) to be sure that none will.
pub async fn check(connection: &mut PgConnection, work: &Work<'_>, head: &Loaded) -> Result<bool> {
    // This is asked first, so that the marks that are compared next are those after the interval.
    let is_too_early = is_too_early(connection, work).await?;
    require_sole_run(connection, work, head).await?;
    Ok(is_too_early)
}

/// Leaves this run's mark in the lake, and fails if another run has written there.
async fn require_sole_run(connection: &mut PgConnection, work: &Work<'_>, head: &Loaded) -> Result<()> {
    let (doing, reference) = (format!("looking for clones that use {}", work.relation), &work.relation.reference);
    if work.dry_run {
        return Ok(());
    }
    // A mark may be written only after its record has been committed.
    let note = sqlx::query_scalar("SELECT coldfront._note_run()");
    let uses_marks: bool = note.fetch_one(&mut *connection).await.during(doing.as_str())?;
    if !uses_marks {
        return Ok(());
    }
    sqlx::query("SELECT coldfront._leave_mark()").execute(&mut *connection).await.during(doing.as_str())?;
    // The servers of a REST catalog share one head.
    if work.catalog.stores().lake.is_embedded() {
        let (url, written) = newer_metadata(work, head).await?.unzip();
        let record = sqlx::query(RECORD).bind(reference).bind(url).bind(written.map(|time| time.timestamp_millis()));
        record.execute(&mut *connection).await.during(doing.as_str())?;
    }
    let require = sqlx::query("SELECT coldfront._require_sole_run($1)").bind(reference);
    require.execute(connection).await.during(doing)?;
    Ok(())
}

/// Whether a failover or `pg_upgrade` is too recent to know that the former server has stopped.
pub async fn awaits_predecessor(connection: &mut PgConnection, work: &Work<'_>) -> Result<bool> {
    let ask = sqlx::query_scalar("SELECT coldfront._awaits_predecessor()");
    Ok(!work.dry_run && ask.fetch_one(connection).await.during("looking for the server that this one replaces")?)
}

/// Whether the server has run for too short a time to know that no other one needs the files that it does not list.
async fn is_too_early(connection: &mut PgConnection, work: &Work<'_>) -> Result<bool> {
    let ask = sqlx::query_scalar("SELECT coldfront._is_new_run()");
    Ok(!work.dry_run && ask.fetch_one(connection).await.during("reading how long the server has run")?)
}

/// Returns the most recently written metadata file with a higher number than the table's current one.
async fn newer_metadata(work: &Work<'_>, head: &Loaded) -> Result<Option<(String, DateTime<Utc>)>> {
    let is_newer =
        |url: &str, head: &Loaded| version(url) > head.metadata_location.as_deref().map_or(u32::MAX, version);
    let directory = writable::metadata_dir(&head.metadata).trim_end_matches('/').to_owned();
    let (mut listed, mut found) = (work.catalog.stores().list(&directory)?, Vec::new());
    while let Some((url, object)) = listed.try_next().await? {
        let is_beside = url.rsplit_once('/').is_some_and(|(parent, _)| parent == directory);
        if is_beside && url.ends_with(".metadata.json") && is_newer(&url, head) {
            found.push((url, object.last_modified));
        }
    }
    if found.is_empty() {
        return Ok(None);
    }
    // The files may be those of this server's own commits, which have ended once the write lock is free.
    let mut connection = work.claims().await?;
    let claim = work.claim(&mut connection).await?;
    let now = work.catalog.load(&work.relation.id).await?;
    claim.release().await?;
    Ok(found.into_iter().filter(|(url, _)| is_newer(url, &now)).max_by_key(|(_, written)| *written))
}
