//! One file per command; `run` and `serve` have modules of their own.

pub mod export;
pub mod import;
pub mod list;
pub mod register;
pub mod remove;
pub mod restore;
pub mod set;
pub mod status;
pub mod take_over;

use coldfront_program::output;
use sqlx::AssertSqlSafe;

use crate::cli::PrintSql;
use crate::db::{self};
use crate::error::{Error, Result};
use crate::settings::Settings;

/// Runs statements in one transaction and returns the number of changed rows, or prints them and returns `None`.
async fn write(statements: &[String], what: &str, print: &PrintSql, settings: &Settings) -> Result<Option<u64>> {
    if print.print_sql {
        output::line(statements.join("\n"));
        return Ok(None);
    }
    let mut connection = db::connect(settings).await?;
    // A change may abandon an attempt, and stopping its change capture locks the partitions.
    let changed = db::with_lock_retries(&mut connection, what, settings.lock_wait, async |transaction| {
        let mut changed = 0;
        for statement in statements {
            // All names and values in the statement went through the quoting module.
            let done = sqlx::query(AssertSqlSafe(statement.as_str())).execute(&mut **transaction).await?;
            changed += done.rows_affected();
        }
        Ok(changed)
    })
    .await
    .map_err(refused)?;
    Ok(Some(changed))
}

/// Reclassifies a database error as a usage error if the arguments caused it.
fn refused(error: Error) -> Error {
    match error {
        Error::Database(error) if error.sqlstate().is_some_and(|code| is_argument_error(&code)) => {
            Error::Refused(error)
        }
        other => other,
    }
}

/// Returns true for invalid values, constraint violations, and undefined tables or schemas.
fn is_argument_error(sqlstate: &str) -> bool {
    ["22", "23", "42P01", "3F000"].iter().any(|wrong| sqlstate.starts_with(wrong))
}

/// Prints a table with aligned columns.
fn print_table(heading: &[&str], rows: &[Vec<String>]) {
    let width = |i: usize| rows.iter().map(|row| row[i].chars().count()).chain([heading[i].len()]).max().unwrap_or(0);
    let widths: Vec<usize> = (0..heading.len()).map(width).collect();
    let line = |cells: Vec<&str>| {
        let padded: Vec<String> = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        output::line(padded.join("  ").trim_end());
    };
    line(heading.to_vec());
    for row in rows {
        line(row.iter().map(String::as_str).collect());
    }
}
