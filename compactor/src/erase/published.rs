//! Has the server's worker erase the deleted rows from the published copies of a table. See `extension/sql/publishing/`.

use std::time::{Duration, Instant};

use sqlx::PgConnection;

use crate::db::During;
use crate::error::Result;
use crate::settings::Settings;

const PAUSE: Duration = Duration::from_millis(100);

pub async fn purge(connection: &mut PgConnection, table: i64, settings: &Settings) -> Result<()> {
    let (began, doing) = (Instant::now(), "erasing the published rows");
    let request = sqlx::query("SELECT coldfront._request_purge($1::bigint::oid)").bind(table);
    request.execute(&mut *connection).await.during(doing)?;
    loop {
        let query = sqlx::query_scalar("SELECT coldfront._is_purged($1::bigint::oid, $2)").bind(table);
        let query = query.bind(began.elapsed() >= settings.lock_wait);
        if query.fetch_one(&mut *connection).await.during(doing)? {
            return Ok(());
        }
        tokio::time::sleep(PAUSE).await;
    }
}
