//! Commits the files of an export to the Iceberg table while holding its write lock.

use std::collections::HashMap;

use coldfront_lake::LakeError;
use coldfront_lake::commit::locked::Commits;
use coldfront_lake::commit::{self, Change};
use coldfront_lake::metadata::NewFile;
use sqlx::{Postgres, Transaction};

use super::{Export, WHAT};
use crate::cold::{self, Cold};
use crate::db::During;
use crate::error::{Error, Result};

/// Commits the files, or removes them on failure. The write lock is held until the transaction ends.
pub async fn commit(export: &Export, transaction: &mut Transaction<'_, Postgres>, files: Vec<NewFile>) -> Result<()> {
    let mut in_doubt = false;
    let outcome = try_commit(export, transaction, &files, &mut in_doubt).await;
    // Unless the catalog rejected the commit, the files may be part of the table.
    if outcome.is_err() && !in_doubt {
        export.remove(&files).await;
    }
    outcome
}

async fn try_commit(
    export: &Export,
    transaction: &mut Transaction<'_, Postgres>,
    files: &[NewFile],
    in_doubt: &mut bool,
) -> Result<()> {
    let Cold { reference, table, catalog, reader, .. } = &export.cold;
    // No drain is needed: undrained changes refer to existing files, which an append does not touch.
    sqlx::query("SELECT coldfront._reject_on_standby(), coldfront._claim_iceberg_lock($1)")
        .bind(reference)
        .execute(&mut **transaction)
        .await
        .during(WHAT)?;
    let token: String = sqlx::query_scalar("SELECT coldfront._next_token($1)")
        .bind(reference)
        .fetch_one(&mut **transaction)
        .await
        .during(WHAT)?;
    let mut commits = Commits::new(catalog, table, reader);
    loop {
        let head = catalog.load(table).await?;
        cold::check_owner_token(transaction, reference, &head).await?;
        if head.metadata.current_schema_id() != export.cold.head.metadata.current_schema_id()
            || head.metadata.default_partition_spec_id() != export.cold.head.metadata.default_partition_spec_id()
        {
            return Err(LakeError::Conflict { what: format!("the columns or the partitioning of {table}") }.into());
        }
        let change = Change {
            added: files.to_vec(),
            notes: HashMap::from([("coldfront.task".to_owned(), "archive".to_owned())]),
            ..Change::default()
        };
        let prepared = commit::build(reader, table, &head, change).await?;
        let prepared = prepared.with_property(cold::OWNER, token.clone());
        // If the connection is alive, the transaction still holds the lock.
        let held = async { Ok(sqlx::query("SELECT 1").execute(&mut **transaction).await.during(WHAT).map(drop)?) };
        match commits.send(prepared, held).await {
            Ok(None) => {}
            Ok(Some(_)) => return Ok(()),
            Err(error) => {
                *in_doubt = matches!(&error, Error::Lake(answer) if !answer.is_refusal());
                return Err(error);
            }
        }
    }
}
