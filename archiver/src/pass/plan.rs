//! Previews a pass for `run --dry-run` and `run --print-sql`.

use coldfront_core::quote::literal;
use coldfront_program::output;
use sqlx::Connection;

use super::table::{is_tiered, next_cutoff};
use crate::db::{self, During};
use crate::error::Result;
use crate::lifecycle::Lifecycle;
use crate::settings::Settings;
use crate::work::Work;

pub async fn show(lifecycle: &Lifecycle, settings: &Settings) -> Result<()> {
    let table = lifecycle.name();
    let mut work = Work { table, settings, connection: db::connect(settings).await? };
    if let Some(column) = &lifecycle.time_column {
        return show_rows(&mut work, lifecycle, column).await;
    }
    let mut transaction = work.connection.begin().await.during("planning the pass")?;
    sqlx::query("SET LOCAL lock_timeout = '2s'").execute(&mut *transaction).await.during("planning the pass")?;
    let made: Vec<String> = sqlx::query_scalar("SELECT coldfront._premake($1, $2)")
        .bind(&lifecycle.schema)
        .bind(&lifecycle.table)
        .fetch_all(&mut *transaction)
        .await
        .during("planning partitions")?;
    transaction.rollback().await.during("planning the pass")?;
    for partition in made {
        output::line(format_args!("{}: would make {partition}", work.table));
    }
    if lifecycle.hot_period.is_none() {
        return show_expired(&mut work, lifecycle).await;
    }
    if !is_tiered(&mut work).await? {
        output::line(format_args!("{}: would be converted to a view over hot and cold rows", work.table));
    }
    let mut after: Option<String> = None;
    while let Some(upper) = next_cutoff(&mut work, after.as_deref()).await? {
        let shown = with_timestamp(&mut work, lifecycle, &upper).await?;
        output::line(format_args!("{}: would archive up to {shown}", work.table));
        after = Some(upper);
    }
    show_expiry(&mut work, lifecycle, "cold rows").await
}

async fn show_expiry(work: &mut Work<'_>, lifecycle: &Lifecycle, rows: &str) -> Result<()> {
    if lifecycle.retention_period.is_some() {
        let expiry: Option<String> = sqlx::query_scalar("SELECT coldfront._expiry($1, $2)")
            .bind(&lifecycle.schema)
            .bind(&lifecycle.table)
            .fetch_one(&mut work.connection)
            .await
            .during("planning the pass")?;
        let shown = with_timestamp(work, lifecycle, &expiry.unwrap_or_default()).await?;
        output::line(format_args!("{}: would delete {rows} before {shown}", work.table));
    }
    Ok(())
}

async fn show_rows(work: &mut Work<'_>, lifecycle: &Lifecycle, column: &str) -> Result<()> {
    let (cutoff, restores_rows): (String, bool) = sqlx::query_as(
        "SELECT coldfront._row_cutoff(c), restores_rows FROM coldfront.partition_config AS c \
         WHERE schema_name = $1 AND table_name = $2",
    )
    .bind(&lifecycle.schema)
    .bind(&lifecycle.table)
    .fetch_one(&mut work.connection)
    .await
    .during("planning the pass")?;
    let shown = with_timestamp(work, lifecycle, &cutoff).await?;
    if restores_rows {
        output::line(format_args!("{}: would restore the cold rows whose {column} is {shown} or later", work.table));
    }
    output::line(format_args!("{}: would archive the rows whose {column} is before {shown}", work.table));
    show_expiry(work, lifecycle, &format!("the rows whose {column} is")).await
}

/// A partition key for display. An id is followed by the timestamp that it encodes.
async fn with_timestamp(work: &mut Work<'_>, lifecycle: &Lifecycle, key: &str) -> Result<String> {
    let key_type = match lifecycle.id_scheme.as_deref() {
        None => return Ok(key.to_owned()),
        Some("uuidv7") => "uuid",
        Some(_) => "bigint",
    };
    let timestamp: String = sqlx::query_scalar(
        "SELECT to_char(coldfront._time_of($1, $2, c) AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS') \
         FROM coldfront.partition_config AS c WHERE schema_name = $3 AND table_name = $4",
    )
    .bind(key)
    .bind(key_type)
    .bind(&lifecycle.schema)
    .bind(&lifecycle.table)
    .fetch_one(&mut work.connection)
    .await
    .during("planning the pass")?;
    Ok(format!("{key} ({timestamp} UTC)"))
}

async fn show_expired(work: &mut Work<'_>, lifecycle: &Lifecycle) -> Result<()> {
    if lifecycle.retention_period.is_none() {
        return Ok(());
    }
    let expired: Vec<(String, String)> = sqlx::query_as(
        "SELECT e.name, l.upper_bound FROM coldfront._expired_partitions($1, $2) WITH ORDINALITY AS e \
         JOIN coldfront._leaves(coldfront._hot_table($1, $2)) AS l ON l.leaf = e.leaf ORDER BY e.ordinality",
    )
    .bind(&lifecycle.schema)
    .bind(&lifecycle.table)
    .fetch_all(&mut work.connection)
    .await
    .during("looking for expired partitions")?;
    for (name, upper) in expired {
        let end = with_timestamp(work, lifecycle, &upper).await?;
        output::line(format_args!("{}: would {} {name}, which ends at {end}", work.table, lifecycle.expiration));
    }
    Ok(())
}

/// The statements of a pass, for reading. psql's \gset carries values between them.
pub fn as_sql(lifecycle: &Lifecycle) -> String {
    let table = format!("{}, {}", literal(&lifecycle.schema), literal(&lifecycle.table));
    if lifecycle.time_column.is_some() {
        let expire = format!("\n-- Finally:\nSELECT coldfront._expire_rows({table});");
        return format!(
            "-- {}\nSET lock_timeout = '100ms';\nSELECT * FROM coldfront._row_tiers({table});\n-- For each relation:\n\
             SELECT coldfront._for_owner(:relation, '_advance_row_cutoff');\n\
             -- While coldfront._restore_bound(:relation) is not NULL:\n\
             SELECT * FROM coldfront._restore_rows(:relation, coldfront._restore_bound(:relation));\n\
             SELECT coldfront._for_owner(:relation, '_lower_row_cutoff');\n\
             -- Then:\nSELECT coldfront._begin_row_pass(:relation);\n\
             -- Until it is done:\nSELECT * FROM coldfront._move_rows(:relation, 20000);\nSELECT coldfront._next_row_phase(:relation);{}",
            lifecycle.name(),
            if lifecycle.retention_period.is_some() { &expire } else { "" }
        );
    }
    let mut lines = vec![
        format!("-- {}", lifecycle.name()),
        "SET lock_timeout = '100ms';".to_owned(),
        format!("SELECT coldfront._premake({table});"),
    ];
    if lifecycle.hot_period.is_none() {
        if lifecycle.retention_period.is_some() {
            lines.push(format!(
                "SELECT coldfront._expire_partition({table}, leaf) FROM coldfront._expired_partitions({table});"
            ));
        }
        return lines.join("\n");
    }
    let hold = format!("SELECT coldfront._hold_lake_table({table});");
    lines.extend([
        format!("SELECT coldfront._tier_prepare({table});"),
        format!("SELECT coldfront._tier_convert({table});"),
        hold.clone(),
        "SELECT coldfront._drop_stray_captures();".to_owned(),
        "-- For each range that is due:".to_owned(),
        format!("SELECT coldfront._attempt_open({table}, coldfront._next_cutoff({table})) AS attempt \\gset"),
        "SELECT coldfront._attempt_watch(:attempt, l) FROM coldfront.archive_attempt, unnest(leaves) AS l \
         WHERE attempt_id = :attempt;"
            .to_owned(),
        "SELECT coldfront._attempt_purge(:attempt);".to_owned(),
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT coldfront._attempt_snapshot(:attempt);".to_owned(),
        "-- The archiver writes the rows of these queries to Parquet files, and adds the files to the Iceberg table in one \
         commit under its write lock:"
            .to_owned(),
        "SELECT coldfront._attempt_pieces(:attempt, 2);".to_owned(),
        "SELECT coldfront._claim_iceberg_lock(iceberg_table) FROM coldfront._attempt(:attempt);".to_owned(),
        "SELECT coldfront._attempt_exported(:attempt, :rows); COMMIT;".to_owned(),
        "SELECT * FROM coldfront._attempt_replay(:attempt, true) \\gset".to_owned(),
        "SELECT coldfront._attempt_verify(:attempt, :row_count, :checksum);".to_owned(),
        "SELECT coldfront._attempt_note_snapshot(:attempt);".to_owned(),
        "BEGIN; SELECT coldfront._attempt_lock(:attempt); SELECT coldfront._attempt_flip(:attempt); COMMIT;".to_owned(),
        hold,
        "SELECT coldfront._attempt_drop(:attempt);".to_owned(),
        "-- Finally:".to_owned(),
        format!("SELECT * FROM coldfront._stranded({table});"),
        format!("SELECT coldfront._purge_invisible({table});"),
    ]);
    if lifecycle.retention_period.is_some() {
        lines.push(format!("SELECT coldfront._expire_cold({table});"));
    }
    lines.join("\n")
}
