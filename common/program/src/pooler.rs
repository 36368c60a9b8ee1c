//! Detects transaction pooling, as in PgBouncer's `pool_mode = transaction`. It breaks session state: locks stay on a
//! server connection that we no longer use, and settings leak to other clients.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{Connection, Row};

use crate::error::ProgramError;

/// A program connects to only one database, so one successful check suffices.
static CHECKED: AtomicBool = AtomicBool::new(false);

/// Rejects a connection whose server session is shared with other clients.
pub async fn refuse(connection: &mut PgConnection, options: &PgConnectOptions) -> Result<(), ProgramError> {
    if CHECKED.load(Relaxed) {
        return Ok(());
    }
    match is_shared(connection, options).await {
        Ok(true) => Err(ProgramError::Pooler),
        Ok(false) => {
            CHECKED.store(true, Relaxed);
            Ok(())
        }
        // A second connection is not available now, so check again next time.
        Err(_) => Ok(()),
    }
}

async fn is_shared(connection: &mut PgConnection, options: &PgConnectOptions) -> Result<bool, sqlx::Error> {
    let before = backend_pid(connection).await?;
    let mut other = PgConnection::connect_with(options).await?;
    let mut transaction = other.begin().await?;
    let theirs = backend_pid(&mut transaction).await?;
    let after = backend_pid(connection).await;
    transaction.rollback().await?;
    other.close().await?;
    Ok(theirs == before || after? != before)
}

/// Returns the PID of the connection's backend. It avoids a prepared statement, which a pooler may lose.
async fn backend_pid(connection: &mut PgConnection) -> Result<i32, sqlx::Error> {
    sqlx::raw_sql("SELECT pg_catalog.pg_backend_pid()").fetch_one(connection).await?.try_get(0)
}
