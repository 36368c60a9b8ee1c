//! Keeps a copy of a database from changing the Iceberg tables of its original. See
//! `extension/sql/lake/table_owner.sql`.

use coldfront_program::table::Table;
use sqlx::PgConnection;

use super::statements as sql;
use crate::db::During;
use crate::error::Result;

/// Checks that this database owns the relation's Iceberg table, and records that in it.
pub async fn check(connection: &mut PgConnection, table: &Table) -> Result<()> {
    sqlx::query(sql::HOLD_LAKE_TABLE)
        .bind(&table.schema)
        .bind(&table.name)
        .execute(connection)
        .await
        .during("checking the owner of the Iceberg table")?;
    Ok(())
}
