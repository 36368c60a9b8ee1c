//! Copies a range to Iceberg. One session exports a snapshot and divides the range into pieces, and up to `--export-jobs`
//! others insert those pieces into the foreign table, each in a transaction of its own.
//!
//! The commits need not be atomic together, because cold rows at or above the cutoff are invisible, and the next attempt
//! begins by removing them. A piece blocks no heap writer, and blocks cold writers only while it commits.

use std::cell::RefCell;
use std::vec;

use coldfront_core::quote::literal;
use futures::future::{join, try_join_all};
use sqlx::{AssertSqlSafe, Connection, PgConnection};

use super::statements as sql;
use crate::db::{self, During};
use crate::error::Result;
use crate::failpoint;
use crate::work::Work;

const WHAT: &str = "exporting to Iceberg";

/// The state that the sessions of an export share.
struct Export {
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
    let mut sessions = Vec::new();
    for _ in 0..settings.export_jobs.min(pieces.len()) {
        let mut session = db::connect_for(&work.table, settings).await?;
        sqlx::query(sql::JOIN_EXPORT).bind(&snapshot).execute(&mut session).await.during(WHAT)?;
        sessions.push(session);
    }
    let export = Export { attempt, snapshot, pieces: RefCell::new(pieces.into_iter()) };
    let (rows, waited) = join(export.copy_all(sessions), export.wait_for_sessions(&mut transaction)).await;
    let rows = waited.and(rows)?;
    failpoint::reach(failpoint::APPENDED).await;
    sqlx::query(sql::END_EXPORT).bind(attempt).bind(rows).execute(&mut *transaction).await.during(WHAT)?;
    transaction.commit().await.during(WHAT)?;
    Ok(rows)
}

impl Export {
    /// Returns the number of copied rows. The first failure closes all sessions, which rolls their pieces back.
    async fn copy_all(&self, sessions: Vec<PgConnection>) -> Result<i64> {
        let copies = sessions.into_iter().map(|session| self.copy_pieces(session));
        Ok(try_join_all(copies).await?.into_iter().sum())
    }

    /// Waits in the server until the other sessions have closed. See `coldfront._await_export()`.
    async fn wait_for_sessions(&self, transaction: &mut PgConnection) -> Result<()> {
        let query = || sqlx::query_scalar::<_, bool>(sql::AWAIT_EXPORT).bind(&self.snapshot);
        while !query().fetch_one(&mut *transaction).await.during(WHAT)? {}
        Ok(())
    }

    /// Copies pieces in one session until none is left, and returns the number of their rows.
    async fn copy_pieces(&self, mut connection: PgConnection) -> Result<i64> {
        let mut rows = 0;
        while let Some(piece) = self.next_piece() {
            rows += self.copy(&mut connection, &piece).await?;
        }
        connection.close().await.during(WHAT)?;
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
