//! Copies a range to Iceberg. One session exports a snapshot and divides the range into pieces, and up to `--export-jobs`
//! others insert those pieces into the foreign table, each in a transaction of its own.
//!
//! The commits need not be atomic together, because cold rows at or above the cutoff are invisible, and the next attempt
//! begins by removing them. A piece blocks no heap writer, and blocks cold writers only while it commits.

use std::cell::RefCell;
use std::time::Duration;
use std::vec;

use coldfront_core::quote::literal;
use futures::future::try_join_all;
use sqlx::{AssertSqlSafe, Connection, PgConnection};

use super::statements as sql;
use crate::db::{self, During};
use crate::error::Result;
use crate::failpoint;
use crate::settings::Settings;
use crate::work::Work;

const WHAT: &str = "exporting to Iceberg";
/// How often the idle connection is used, so that firewalls and proxies do not drop it.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// The state that the sessions of an export share.
struct Export<'a> {
    settings: &'a Settings,
    attempt: i64,
    /// The name of the exported snapshot.
    snapshot: String,
    /// The queries of the pieces that no session has begun yet.
    pieces: RefCell<vec::IntoIter<String>>,
}

/// Exports an attempt's range and returns its row count.
pub async fn run(work: &mut Work<'_>, attempt: i64) -> Result<i64> {
    let settings = work.settings;
    let mut transaction = work.connection.begin_with(sql::BEGIN_EXPORT).await.during(WHAT)?;
    let snapshot: String =
        sqlx::query_scalar(sql::EXPORT_SNAPSHOT).bind(attempt).fetch_one(&mut *transaction).await.during(WHAT)?;
    let pieces: Vec<String> = sqlx::query_scalar(sql::PIECES)
        .bind(attempt)
        .bind(i32::try_from(settings.export_jobs).unwrap_or(i32::MAX))
        .fetch_all(&mut *transaction)
        .await
        .during(WHAT)?;
    failpoint::reach(failpoint::EXPORTING).await;
    let sessions = settings.export_jobs.min(pieces.len());
    let export = Export { settings, attempt, snapshot, pieces: RefCell::new(pieces.into_iter()) };
    // The first failure closes the other sessions, which rolls their pieces back.
    let copies = try_join_all((0..sessions).map(|_| export.copy_pieces()));
    let rows = keeping_alive(&mut transaction, copies).await?.into_iter().sum();
    failpoint::reach(failpoint::APPENDED).await;
    sqlx::query(sql::END_EXPORT).bind(attempt).bind(rows).execute(&mut *transaction).await.during(WHAT)?;
    transaction.commit().await.during(WHAT)?;
    Ok(rows)
}

/// Waits for `work`, and fails if the transaction that exports the snapshot is lost meanwhile.
async fn keeping_alive<T>(transaction: &mut PgConnection, work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(KEEP_ALIVE, &mut work).await {
            Ok(outcome) => return outcome,
            Err(_) => sqlx::query("SELECT 1").execute(&mut *transaction).await.during(WHAT)?,
        };
    }
}

impl Export<'_> {
    /// Copies pieces in one session until none is left, and returns the number of their rows.
    async fn copy_pieces(&self) -> Result<i64> {
        let mut connection = db::connect(self.settings).await?;
        let mut rows = 0;
        while let Some(piece) = self.next_piece() {
            rows += self.copy(&mut connection, &piece).await?;
        }
        Ok(rows)
    }

    fn next_piece(&self) -> Option<String> {
        self.pieces.borrow_mut().next()
    }

    async fn copy(&self, connection: &mut PgConnection, piece: &str) -> Result<i64> {
        let mut transaction = connection.begin_with(sql::BEGIN_EXPORT).await.during(WHAT)?;
        let import = format!("{} {}", sql::IMPORT_SNAPSHOT, literal(&self.snapshot));
        sqlx::raw_sql(AssertSqlSafe(import)).execute(&mut *transaction).await.during(WHAT)?;
        let copy = sqlx::query_scalar(sql::COPY_PIECE).bind(self.attempt).bind(piece);
        let rows = copy.fetch_one(&mut *transaction).await.during(WHAT)?;
        failpoint::reach(failpoint::APPENDING).await;
        transaction.commit().await.during(WHAT)?;
        Ok(rows)
    }
}
