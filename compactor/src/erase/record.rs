//! Records an erasure, so that `coldfront.check()` reports what it leaves. See `extension/sql/maintenance/erasure_record.sql`.

use std::collections::BTreeSet;
use std::path::Path;

use coldfront_core::warehouse::stub_file::StubFile;
use sqlx::PgConnection;

use super::{Target, columns};
use crate::compact::State;
use crate::db::{self, During};
use crate::error::{Error, Result};
use crate::offload;
use crate::settings::Settings;

pub async fn offloaded_objects(target: &Target<'_>) -> Result<BTreeSet<String>> {
    let files = offload::files_with_stubs(&target.work.load().await?.metadata)?;
    Ok(files.iter().filter_map(|file| Some(StubFile::of(Path::new(file)).ok()??.url)).collect())
}

/// This precedes all changes, because nothing else names an object once its stub file has gone.
pub async fn begin(connection: &mut PgConnection, table: i64, target: &Target<'_>) -> Result<()> {
    let (head, objects) = (target.work.load().await?, Vec::from_iter(offloaded_objects(target).await?));
    let query = sqlx::query("SELECT coldfront._begin_erasure($1::bigint::oid, $2, $3, $4, $5)").bind(table);
    let query = query.bind(&target.work.relation.reference).bind(head.metadata.uuid().to_string());
    let query = query.bind(head.metadata.location()).bind(objects);
    query.execute(connection).await.during(format!("recording the erasure of {}", target.name))?;
    Ok(())
}

/// Records whether partitions keep the values of a dropped column.
pub async fn partitions(connection: &mut PgConnection, target: &Target<'_>, state: &State) -> Result<()> {
    let query = sqlx::query("SELECT coldfront._note_dropped_partitions($1, $2)");
    let query = query.bind(state.head.metadata.uuid().to_string()).bind(columns::has_dropped_partitions(state));
    query.execute(connection).await.during(format!("recording the erasure of {}", target.name))?;
    Ok(())
}

/// Ends the erasures of this session. A bucket that fails is left to `check()`.
pub async fn finish(connection: &mut PgConnection) -> Result<()> {
    let doing = "recording the end of the erasure";
    sqlx::query("SELECT coldfront._finish_erasures()").execute(&mut *connection).await.during(doing)?;
    sqlx::query("SELECT coldfront._follow_erasures(false)").execute(connection).await.during(doing)?;
    Ok(())
}

/// Lets the server notice at once which objects have gone. It also looks daily, so a failure is only logged.
pub async fn follow_up(settings: &Settings) {
    let follow = async {
        let (mut connection, query) = (db::connect(settings).await?, "SELECT coldfront._follow_erasures(true)");
        sqlx::query(query).execute(&mut connection).await.during("looking for the objects with erased rows")?;
        Ok::<_, Error>(())
    };
    if let Err(error) = follow.await {
        tracing::warn!("{}", error.chain());
    }
}
