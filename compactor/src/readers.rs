//! Waits for statements on this server and its standbys that may still read files which are no longer referenced.
//!
//! A statement reads a table state no older than the start of its transaction, and holds a PostgreSQL snapshot while it
//! runs. A file can therefore be removed once every transaction that began before it became unreferenced has ended or
//! holds no snapshot.

use std::time::{Duration, Instant};

use sqlx::PgConnection;

use crate::db::During;
use crate::error::Result;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A point in the server's history.
pub struct Horizon {
    time: String,
    /// The ID of a transaction that committed at that time. Standbys report their readers by transaction ID, not by
    /// time.
    committed: String,
}

pub async fn now(connection: &mut PgConnection) -> Result<Horizon> {
    let (committed, time) = sqlx::query_as("SELECT pg_current_xact_id()::text, clock_timestamp()::text")
        .fetch_one(connection)
        .await
        .during("reading the server's time")?;
    Ok(Horizon { time, committed })
}

/// Waits until no reader is older than `horizon`. After `limit`, returns the PID of one that still is.
pub async fn wait(connection: &mut PgConnection, horizon: &Horizon, limit: Duration) -> Result<Option<i32>> {
    let began = Instant::now();
    loop {
        let reader: Option<i32> = sqlx::query_scalar("SELECT coldfront._oldest_reader($1::timestamptz, $2::xid8)")
            .bind(&horizon.time)
            .bind(&horizon.committed)
            .fetch_one(&mut *connection)
            .await
            .during("looking for readers of old snapshots")?;
        if reader.is_none() || began.elapsed() >= limit {
            return Ok(reader);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
