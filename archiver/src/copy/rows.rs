//! Reads the rows of one query as Arrow batches, in the transaction of an exported snapshot.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use coldfront_core::quote::literal;
use coldfront_lake::InArrow;
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinHandle;

use super::{Export, WHAT};
use crate::db::{self, During};
use crate::error::{Error, Result};

/// The target size of a batch.
const BATCH_BYTES: i32 = 2 * 1024 * 1024;
/// The number of batches that may be queued for the writer.
const QUEUED_BATCHES: usize = 1;
/// The `work_mem` for sorting a piece.
const SORT_MEMORY: &str = "64MB";

/// Rows, or the end of a piece.
pub enum Read {
    Batch(RecordBatch),
    EndOfPiece,
    /// The end of all pieces.
    End,
}

/// A background reader, which is aborted on drop.
pub struct Reading {
    rows: Receiver<Result<Read>>,
    task: JoinHandle<()>,
}

impl Reading {
    /// Returns the next item. It is an error if the reader exits without sending [`Read::End`].
    pub async fn next(&mut self) -> Result<Read> {
        self.rows
            .recv()
            .await
            .unwrap_or_else(|| Err(Error::Protocol("the reader of a partition ended early".to_owned())))
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Reads pieces in the background until there is none left.
pub fn pieces(export: &Arc<Export>) -> Reading {
    let (sender, rows) = channel(QUEUED_BATCHES);
    let export = Arc::clone(export);
    let task = tokio::spawn(async move {
        let last = read_all(&export, &sender).await.map(|()| Read::End);
        // The receiver is gone if the writer failed first.
        let _ = sender.send(last).await;
    });
    Reading { rows, task }
}

async fn read_all(export: &Export, sender: &Sender<Result<Read>>) -> Result<()> {
    let mut connection = db::connect(&export.settings).await?;
    let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
    let mut transaction = connection.begin_with(begin).await.during(WHAT)?;
    let snapshot = format!("SET TRANSACTION SNAPSHOT {}", literal(&export.snapshot));
    sqlx::raw_sql(AssertSqlSafe(snapshot)).execute(&mut *transaction).await.during(WHAT)?;
    sqlx::query("SELECT coldfront._attempt_join($1)")
        .bind(export.attempt)
        .execute(&mut *transaction)
        .await
        .during(WHAT)?;
    sqlx::query("SELECT set_config('work_mem', $1, true)")
        .bind(SORT_MEMORY)
        .execute(&mut *transaction)
        .await
        .during(WHAT)?;
    while let Some(query) = export.next_piece() {
        if !read(&mut transaction, &query, sender).await? {
            return Ok(());
        }
    }
    transaction.rollback().await.during(WHAT)?;
    Ok(())
}

/// Reads one piece. Returns false if the receiver is gone.
async fn read(connection: &mut PgConnection, query: &str, sender: &Sender<Result<Read>>) -> Result<bool> {
    let declare = format!("DECLARE piece NO SCROLL CURSOR FOR {query}");
    sqlx::raw_sql(AssertSqlSafe(declare)).execute(&mut *connection).await.during(WHAT)?;
    loop {
        let next: Option<Vec<u8>> = sqlx::query_scalar("SELECT coldfront._fetch_arrow('piece', $1)")
            .bind(BATCH_BYTES)
            .fetch_one(&mut *connection)
            .await
            .during(WHAT)?;
        let Some(message) = next else { break };
        let rows = decode(message)?;
        if sender.send(Ok(Read::Batch(rows))).await.is_err() {
            return Ok(false);
        }
    }
    sqlx::raw_sql("CLOSE piece").execute(connection).await.during(WHAT)?;
    Ok(sender.send(Ok(Read::EndOfPiece)).await.is_ok())
}

/// Decodes a stream with one batch, without copying its buffers.
fn decode(message: Vec<u8>) -> Result<RecordBatch> {
    let mut buffer = Buffer::from_vec(message);
    let batch = StreamDecoder::new().decode(&mut buffer).in_arrow("could not decode the rows sent by the server")?;
    batch.ok_or_else(|| Error::Protocol("the server sent rows without a batch".to_owned()))
}
