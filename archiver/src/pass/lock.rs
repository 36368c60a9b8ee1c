//! Ensures that only one archiver processes a table at a time, with a session-level advisory lock.

use coldfront_program::table::Table;
use sqlx::PgConnection;

use crate::db::During;
use crate::error::Result;

/// A held lock. Its key derives from the table's OID, which survives a rename and the conversion to a tiered table.
pub struct Lock {
    key: i64,
}

/// Takes the lock, or returns `None` if another session holds it.
pub async fn take(connection: &mut PgConnection, table: &Table) -> Result<Option<Lock>> {
    let what = format!("locking {table} against other archivers");
    let key: i64 = sqlx::query_scalar("SELECT coldfront._archiver_key(format('%I.%I', $1::text, $2::text)::regclass)")
        .bind(&table.schema)
        .bind(&table.name)
        .fetch_one(&mut *connection)
        .await
        .during(&what)?;
    let taken: bool = sqlx::query_scalar("SELECT coldfront._try_session_lock($1)")
        .bind(key)
        .fetch_one(connection)
        .await
        .during(&what)?;
    Ok(taken.then_some(Lock { key }))
}

impl Lock {
    /// Releases the lock without waiting for the server to notice the end of the session.
    pub async fn release(self, connection: &mut PgConnection) {
        let unlock = sqlx::query("SELECT coldfront._session_unlock($1)").bind(self.key);
        if let Err(error) = unlock.execute(connection).await {
            tracing::debug!(%error, "could not release the lock; it will be released when the session ends");
        }
    }
}
