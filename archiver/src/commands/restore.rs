//! `restore` moves cold rows back to heap partitions. Hot rows must be contiguous, so the range ends at the cutoff.

use coldfront_program::output;
use coldfront_program::table::Table;
use sqlx::{Connection, Row};

use crate::cli::Restore;
use crate::db::{self, During};
use crate::error::{Error, Result};
use crate::failpoint;
use crate::pass::statements as sql;
use crate::pass::{lock, owner, script};
use crate::settings::Settings;

pub async fn run(args: &Restore, settings: &Settings) -> Result<()> {
    let table = Table::parse(&args.table.table)?;
    let what = format!("restoring {table}");
    if args.print.print_sql {
        output::line(script::of_restore(&table, &args.from));
        return Ok(());
    }
    let mut connection = db::connect_for(&table, settings).await.map_err(super::refused)?;
    let Some(lock) = lock::take(&mut connection, &table).await.map_err(super::refused)? else {
        return Err(Error::Incomplete(format!("another archiver is processing {table}: try again when it is done")));
    };
    if let Some(to) = &args.to {
        check_end(&mut connection, &table, to).await?;
    }
    owner::check(&mut connection, &table).await?;
    sqlx::query(
        "SELECT coldfront.drain(pg_catalog.format('%I.%I', schema_name, table_name)) FROM coldfront.tiered_views \
         WHERE schema_name = $1 AND table_name = $2 AND coldfront._write_path(foreign_table) = 'wal'",
    )
    .bind(&table.schema)
    .bind(&table.name)
    .execute(&mut connection)
    .await
    .during(&*what)?;
    let mut transaction = connection.begin().await.during(&*what)?;
    let row = sqlx::query(sql::RESTORE)
        .bind(&table.schema)
        .bind(&table.name)
        .bind(&args.from)
        .fetch_one(&mut *transaction)
        .await
        .during(&*what)
        .map_err(|error| super::refused(error.into()))?;
    let read = || -> Result<(Option<i32>, i64), sqlx::Error> { Ok((row.try_get(0)?, row.try_get(1)?)) };
    let (partitions, rows) = read().during(&*what)?;
    failpoint::reach(failpoint::RESTORING).await;
    transaction.commit().await.during(&*what)?;
    failpoint::reach(failpoint::RESTORED).await;
    sqlx::query(sql::PURGE_INVISIBLE)
        .bind(&table.schema)
        .bind(&table.name)
        .execute(&mut connection)
        .await
        .during(format!("{what}: the rows were restored, and the next run will remove them from Iceberg"))?;
    lock.release(&mut connection).await;
    output::line(format_args!("restored {rows} rows of {table} to {} partitions", partitions.unwrap_or(0)));
    if rows > 0 && is_archived(&mut connection, &table).await {
        output::line("the next run archives them again unless the hot period covers them: see `set --hot-period`");
    }
    Ok(())
}

/// Whether the table's lifecycle is enabled. Errors are ignored, because the restore has already succeeded.
async fn is_archived(connection: &mut sqlx::PgConnection, table: &Table) -> bool {
    sqlx::query_scalar(
        "SELECT EXISTS (SELECT FROM coldfront.partition_config WHERE schema_name = $1 AND table_name = $2 AND enabled)",
    )
    .bind(&table.schema)
    .bind(&table.name)
    .fetch_one(connection)
    .await
    .unwrap_or(true)
}

/// Refuses an end before the cutoff.
async fn check_end(connection: &mut sqlx::PgConnection, table: &Table, to: &str) -> Result<()> {
    let cutoff: Option<String> = sqlx::query_scalar(
        "SELECT w.cutoff FROM coldfront.archive_watermark w \
         JOIN coldfront.partition_config c USING (schema_name, table_name) \
         CROSS JOIN LATERAL coldfront._range_key(coldfront._hot_table($1, $2)) AS k \
         WHERE schema_name = $1 AND table_name = $2 \
         AND coldfront._time_of(w.cutoff, k.key_type, c) > $3::text::timestamptz",
    )
    .bind(&table.schema)
    .bind(&table.name)
    .bind(to)
    .fetch_optional(connection)
    .await
    .during(format!("restoring {table}"))?;
    match cutoff {
        None => Ok(()),
        Some(cutoff) => Err(Error::usage(format!(
            "rows of {table} are cold up to {cutoff}, and hot rows can have no gap: omit --to, or set it to {cutoff}"
        ))),
    }
}
