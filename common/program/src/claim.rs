//! A table's write lock, which a transaction holds for the duration of a catalog commit.

use sqlx::postgres::Postgres;
use sqlx::{Connection, PgConnection, Transaction};

use crate::database::{DatabaseError, During};

/// A held write lock. Dropping it releases the lock.
pub struct Claim<'a> {
    transaction: Transaction<'a, Postgres>,
    what: String,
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
        Ok(Self { transaction, what })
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
    pub async fn release(self) -> Result<(), DatabaseError> {
        self.transaction.commit().await.during("releasing the write lock")
    }
}
