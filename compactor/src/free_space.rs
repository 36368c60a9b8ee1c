//! Keeps compaction and erasure above the server's floor of free space. See `extension/sql/lake/free_space.sql`.

use sqlx::PgConnection;

use crate::db::During;
use crate::error::Result;

/// Whether this many bytes can be written to the lake at once.
pub async fn fits_lake(connection: &mut PgConnection, bytes: u64) -> Result<bool> {
    let query = sqlx::query_scalar("SELECT coldfront._lack_of_space(NULL, 0, $1, 0, true) IS NULL").bind(bytes as f64);
    Ok(query.fetch_one(connection).await.during("measuring the free space")?)
}

/// Returns how much must stay free on the disk of the lake, if that is a directory.
pub async fn lake_kept_bytes(connection: &mut PgConnection) -> Result<Option<u64>> {
    let query = sqlx::query_scalar::<_, Option<i64>>("SELECT coldfront._lake_floor()");
    Ok(query.fetch_one(connection).await.during("measuring the free space")?.map(i64::unsigned_abs))
}

/// Fails with 53100 unless these bytes fit on the disks of the heap and the lake. `work` is the subject of the message.
pub async fn require(connection: &mut PgConnection, work: &str, heap_bytes: u64, lake_bytes: u64) -> Result<()> {
    let query = sqlx::query("SELECT coldfront._require_space(NULL, $1, $2, $3, $2, false)");
    let query = query.bind(work).bind(heap_bytes as f64).bind(lake_bytes as f64);
    query.execute(connection).await.during("waiting for free space")?;
    Ok(())
}
