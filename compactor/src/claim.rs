//! Session locks that allow one compactor per table, and protect the files of running exports from the orphan task.

use sqlx::{Connection, PgConnection};

use crate::db::{During, Relation};
use crate::error::{Error, Result};

/// Locks a table against other compactors in any database of the cluster. The lock ends with the connection.
pub async fn lock_table(connection: &mut PgConnection, relation: &Relation) -> Result<()> {
    let taken: bool =
        sqlx::query_scalar("SELECT coldfront._try_session_lock(hashtextextended('coldfront_compactor:' || $1, 0))")
            .bind(&relation.reference)
            .fetch_one(connection)
            .await
            .during(format!("locking {relation} against other compactors"))?;
    if taken { Ok(()) } else { Err(Error::Busy(relation.to_string())) }
}

/// The identity of a task or an erasure: a lock with a random key, on the connection that has [locked](lock_table) its tables.
///
/// The steps of a job use other connections. If that one ends, another compactor may take the job's files for orphans.
#[derive(Debug, Clone, Copy)]
pub struct Job(i64);

impl Job {
    pub async fn begin(connection: &mut PgConnection) -> Result<Self> {
        let job = Self(coldfront_lake::commit::random_id());
        let lock = sqlx::query("SELECT coldfront._session_lock($1)").bind(job.0);
        lock.execute(connection).await.during("beginning a job")?;
        Ok(job)
    }

    pub async fn end(self, connection: &mut PgConnection) -> Result<()> {
        let unlock = sqlx::query("SELECT coldfront._session_unlock($1)").bind(self.0);
        unlock.execute(connection).await.during("ending a job")?;
        Ok(())
    }

    /// `connection` must not be the one on which the job began.
    pub async fn is_running(self, connection: &mut PgConnection) -> Result<bool> {
        let is_free = sqlx::query_scalar::<_, bool>("SELECT coldfront._try_session_lock($1)").bind(self.0);
        Ok(!is_free.fetch_one(connection).await.during("checking that the job still holds its locks")?)
    }
}

/// Stops the compactor that the server started in this database. Returns false if there is none.
pub async fn stop_automatic(connection: &mut PgConnection) -> Result<bool> {
    let stop = sqlx::query_scalar("SELECT coldfront._stop_auto_maintenance()");
    Ok(stop.fetch_one(connection).await.during("stopping automatic maintenance")?)
}

pub async fn unlock_table(connection: &mut PgConnection, relation: &Relation) -> Result<()> {
    sqlx::query("SELECT coldfront._session_unlock(hashtextextended('coldfront_compactor:' || $1, 0))")
        .bind(&relation.reference)
        .execute(connection)
        .await
        .during(format!("unlocking {relation}"))?;
    Ok(())
}

/// Blocks new exports and uploads to the table until the connection ends. Returns false if one keeps running. Their files
/// are unreferenced until they commit, and may be older than the orphan age by then.
pub async fn block_exports(connection: &mut PgConnection, relation: &Relation) -> Result<bool> {
    let wait = async {
        let mut transaction = connection.begin().await?;
        // On the write path lake even a small statement uploads, so a busy table is only ever free for a request that waits.
        sqlx::query("SET LOCAL lock_timeout = '5s'").execute(&mut *transaction).await?;
        let lock = sqlx::query("SELECT coldfront._session_lock(coldfront._staging_key($1))").bind(&relation.reference);
        lock.execute(&mut *transaction).await?;
        transaction.commit().await
    };
    match wait.await.during(format!("looking for exports of {relation}")).map_err(Error::from) {
        Err(error) if error.is_table_in_use() => Ok(false),
        other => other.map(|()| true),
    }
}
