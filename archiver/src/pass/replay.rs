//! Replays the changes captured during an export in Iceberg, and verifies that it then matches the heap.

use std::time::Instant;

use sqlx::Connection;

use super::statements as sql;
use crate::db::During;
use crate::error::Result;
use crate::failpoint;
use crate::metrics;
use crate::work::Work;

/// Replays the changes captured so far, and returns their number.
pub async fn replay(work: &mut Work<'_>, attempt: i64) -> Result<i64> {
    let began = Instant::now();
    let changes = apply(&mut work.connection, attempt).await?;
    work.count(metrics::CHANGES_TOTAL, changes);
    if changes > 0 {
        tracing::info!(table = %work.table, changes, "replayed the changes made during the export");
    }
    work.record_phase("replay", began);
    Ok(changes)
}

pub async fn verify(work: &mut Work<'_>, attempt: i64) -> Result<()> {
    let began = Instant::now();
    let what = "verifying the rows in Iceberg";
    let mut transaction = work.connection.begin().await.during(what)?;
    let (changes, rows, checksum): (i64, i64, String) =
        sqlx::query_as(sql::REPLAY_AND_SUM).bind(attempt).fetch_one(&mut *transaction).await.during(what)?;
    failpoint::reach(failpoint::VERIFYING).await;
    transaction.commit().await.during(what)?;
    sqlx::query(sql::VERIFY)
        .bind(attempt)
        .bind(rows)
        .bind(checksum)
        .execute(&mut work.connection)
        .await
        .during(what)?;
    work.count(metrics::CHANGES_TOTAL, changes);
    work.record_phase("verify", began);
    Ok(())
}

/// Replays the captured changes on the given connection, and returns their number.
pub async fn apply(connection: &mut sqlx::PgConnection, attempt: i64) -> Result<i64> {
    let changes = sqlx::query_scalar(sql::REPLAY)
        .bind(attempt)
        .fetch_one(connection)
        .await
        .during("applying captured changes")?;
    Ok(changes)
}
