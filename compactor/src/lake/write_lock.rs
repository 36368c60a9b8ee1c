//! A table's write lock, which a transaction holds for the duration of a catalog commit.

use sqlx::postgres::Postgres;
use sqlx::{Connection, PgConnection, Transaction};

use coldfront_program::database::{DatabaseError, During};

/// A held write lock. Dropping it releases the lock.
pub struct Claim<'a> {
    transaction: Transaction<'a, Postgres>,
    what: String,
    reference: String,
}

impl<'a> Claim<'a> {
    /// Waits for the write lock of `relation`, whose Iceberg table is named `reference` in the registry.
    pub async fn take(
        connection: &'a mut PgConnection,
        relation: &str,
        reference: &str,
    ) -> Result<Self, DatabaseError> {
        let what = format!("locking {relation} for a commit");
        // Undrained changes may refer to the table's files, so drain them first in a separate transaction. New changes
        // wait until the next one has ended.
        sqlx::query("SELECT coldfront._drain_before_claim($1)")
            .bind(reference)
            .execute(&mut *connection)
            .await
            .during(&what)?;
        let mut transaction = connection.begin().await.during(&what)?;
        sqlx::query("SELECT coldfront._claim_iceberg_external($1)")
            .bind(reference)
            .execute(&mut *transaction)
            .await
            .during(&what)?;
        Ok(Self { transaction, what, reference: reference.to_owned() })
    }

    /// The connection that holds it.
    pub fn connection(&mut self) -> &mut PgConnection {
        &mut self.transaction
    }

    /// Fails if the lock has been lost with its connection.
    pub async fn assert_held(&mut self) -> Result<(), DatabaseError> {
        sqlx::query("SELECT 1").execute(&mut *self.transaction).await.during(&self.what).map(drop)
    }

    /// Like [`Self::assert_held`], with the caller's error type.
    pub async fn is_held<E: From<DatabaseError>>(&mut self) -> Result<(), E> {
        Ok(self.assert_held().await?)
    }

    /// Releases the lock.
    pub async fn release(mut self) -> Result<(), DatabaseError> {
        // Once a session has seen the commit, statements on hot rows ask the lake until the summary covers it.
        if let Ok(mut savepoint) = self.transaction.begin().await {
            let refresh = sqlx::query("SELECT coldfront._refresh_summary($1)").bind(&self.reference);
            _ = match refresh.execute(&mut *savepoint).await {
                Ok(_) => savepoint.commit().await,
                Err(_) => savepoint.rollback().await,
            };
        }
        self.transaction.commit().await.during("releasing the write lock")
    }
}
