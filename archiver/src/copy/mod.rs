//! Exports a range to Iceberg: reads its rows as Arrow under one snapshot, writes Parquet, and commits once.
//!
//! The export never blocks heap writers, and blocks cold writers only while it holds the write lock for the commit.
//! Until then the files are unreferenced. A failure removes them, and after a crash the compactor's orphan task does.

mod append;
mod files;
mod rows;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use coldfront_lake::metadata::{NewFile, writable};
use sqlx::{Connection, PgConnection};
use tokio::task::JoinSet;

use crate::cold::Cold;
use crate::db::During;
use crate::error::{Error, Result};
use crate::failpoint;
use crate::settings::Settings;
use crate::work::Work;

const WHAT: &str = "exporting to Iceberg";
/// How often the idle connection is used, so that firewalls and proxies do not drop it.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// The state that the workers of an export share.
struct Export {
    settings: Settings,
    attempt: i64,
    /// The ID of the exported snapshot that all workers read.
    snapshot: String,
    cold: Cold,
    pieces: Mutex<VecDeque<String>>,
    /// Set after a failure to stop the other workers.
    stop: AtomicBool,
}

impl Export {
    fn next_piece(&self) -> Option<String> {
        if self.stop.load(Relaxed) {
            None
        } else {
            self.pieces.lock().unwrap_or_else(PoisonError::into_inner).pop_front()
        }
    }

    async fn remove(&self, files: &[NewFile]) {
        coldfront_lake::write::discard(self.cold.reader.io(), files).await;
    }
}

/// Exports an attempt's range and returns its row count.
pub async fn run(work: &mut Work<'_>, attempt: i64) -> Result<u64> {
    let cold = Cold::open(work).await?;
    writable::check(&cold.table.to_string(), &cold.head.metadata)?;
    let mut transaction = work.connection.begin_with("BEGIN ISOLATION LEVEL REPEATABLE READ").await.during(WHAT)?;
    let snapshot: String = sqlx::query_scalar("SELECT coldfront._attempt_snapshot($1)")
        .bind(attempt)
        .fetch_one(&mut *transaction)
        .await
        .during(WHAT)?;
    let pieces: Vec<String> = sqlx::query_scalar("SELECT coldfront._attempt_pieces($1, $2)")
        .bind(attempt)
        .bind(i32::try_from(work.settings.export_jobs).unwrap_or(i32::MAX))
        .fetch_all(&mut *transaction)
        .await
        .during(WHAT)?;
    let workers = work.settings.export_jobs.min(pieces.len());
    let export = Arc::new(Export {
        settings: work.settings.clone(),
        attempt,
        snapshot,
        cold,
        pieces: Mutex::new(pieces.into()),
        stop: AtomicBool::new(false),
    });
    let files = write_with_keepalive(&export, workers, &mut transaction).await?;
    let rows: u64 = files.iter().map(|new| new.file.record_count()).sum();
    failpoint::reach(failpoint::EXPORTING).await;
    if !files.is_empty() {
        append::commit(&export, &mut transaction, files).await?;
    }
    failpoint::reach(failpoint::APPENDED).await;
    sqlx::query("SELECT coldfront._attempt_exported($1, $2)")
        .bind(attempt)
        .bind(i64::try_from(rows).unwrap_or(i64::MAX))
        .execute(&mut *transaction)
        .await
        .during(WHAT)?;
    transaction.commit().await.during(WHAT)?;
    Ok(rows)
}

/// Runs [`write`] while keeping the snapshot's transaction alive. The export fails if that transaction is lost.
async fn write_with_keepalive(
    export: &Arc<Export>,
    workers: usize,
    transaction: &mut PgConnection,
) -> Result<Vec<NewFile>> {
    let mut writing = std::pin::pin!(write(export, workers));
    loop {
        let lost = tokio::select! {
            written = &mut writing => return written,
            () = tokio::time::sleep(KEEP_ALIVE) => sqlx::query("SELECT 1").execute(&mut *transaction).await.err(),
        };
        if let Some(lost) = lost {
            export.stop.store(true, Relaxed);
            if let Ok(files) = writing.await {
                export.remove(&files).await;
            }
            return Err(lost).during(WHAT)?;
        }
    }
}

/// Exports all pieces. If one fails, all files are removed.
async fn write(export: &Arc<Export>, workers: usize) -> Result<Vec<NewFile>> {
    let mut running = JoinSet::new();
    for _ in 0..workers {
        let export = Arc::clone(export);
        running.spawn(async move {
            let outcome = files::write_pieces(&export).await;
            if outcome.is_err() {
                export.stop.store(true, Relaxed);
            }
            outcome
        });
    }
    let (mut files, mut failure) = (Vec::new(), None);
    while let Some(ended) = running.join_next().await {
        match ended.map_err(Error::Task).flatten() {
            Ok(written) => files.extend(written),
            Err(error) => {
                export.stop.store(true, Relaxed);
                failure.get_or_insert(error);
            }
        }
    }
    match failure {
        None => Ok(files),
        Some(error) => {
            export.remove(&files).await;
            Err(error)
        }
    }
}
