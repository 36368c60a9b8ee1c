//! Renews this server's lists in its buckets, without which nothing may be uploaded. See `extension/sql/offload/lists.sql`.

use sqlx::PgConnection;

use crate::database::{DatabaseError, During};

/// The failure of a bucket is recorded in the database, and is no error here. `connection` must not be in a transaction.
pub async fn renew(connection: &mut PgConnection) -> Result<(), DatabaseError> {
    let doing = "leaving this server's lists in its buckets";
    let plan = sqlx::query_scalar("SELECT coldfront._plan_lists('needed')").fetch_one(&mut *connection).await;
    if plan.during(doing)? {
        sqlx::query("SELECT coldfront._write_lists()").execute(connection).await.during(doing)?;
    }
    Ok(())
}
