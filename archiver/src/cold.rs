//! Direct access to a relation's Iceberg table, for operations that bypass the engine.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_core::ident::TableRef;
use coldfront_lake::catalog::{Catalog, TableId};
use coldfront_lake::commit::locked::Commits;
use coldfront_lake::commit::{self, Change};
use coldfront_lake::metadata::Loaded;
use coldfront_lake::read::Reader;
use coldfront_program::claim::Claim;
use coldfront_program::error::ProgramError;
use coldfront_program::table::Table;
use coldfront_program::{embedded, lake};
use iceberg::spec::{DataContentType, DataFile, ManifestContentType, PrimitiveLiteral};
use sqlx::PgConnection;

use crate::db::During;
use crate::error::{Error, Result};
use crate::work::Work;

/// Table property with the token of the database that archives: see `extension/sql/lake/table_owner.sql`.
pub const OWNER: &str = "coldfront.owner";

pub struct Cold {
    /// The table's name in the registry.
    pub reference: String,
    pub table: TableId,
    pub catalog: Catalog,
    pub reader: Reader,
    pub head: Loaded,
    pub key_column: String,
}

/// Checks that this database owns the relation's Iceberg table, and records that in it. See `extension/sql/lake/table_owner.sql`.
pub async fn check_owner(connection: &mut PgConnection, table: &Table) -> Result<()> {
    sqlx::query("SELECT coldfront._hold_lake_table($1, $2)")
        .bind(&table.schema)
        .bind(&table.name)
        .execute(connection)
        .await
        .during("checking the owner of the Iceberg table")?;
    Ok(())
}

/// Rejects a table that another database now owns. A database that does not share our write locks may have taken it
/// over.
pub async fn check_owner_token(connection: &mut PgConnection, reference: &str, head: &Loaded) -> Result<()> {
    sqlx::query("SELECT coldfront._refuse_foreign_token($1, $2)")
        .bind(reference)
        .bind(head.metadata.properties().get(OWNER))
        .execute(connection)
        .await
        .during("checking the owner of the Iceberg table")?;
    Ok(())
}

/// The cold rows to remove.
#[derive(Debug, Clone, Copy)]
pub enum Rows {
    /// Rows left by an earlier try of an archive attempt.
    Attempt(i64),
    /// Rows past the retention period.
    Expired,
}

impl Rows {
    /// Returns their current key range, or `None` if there are no such rows or the keys are not numeric.
    async fn keys(self, connection: &mut PgConnection, table: &Table) -> Result<Option<Keys>> {
        let query = match self {
            Self::Attempt(attempt) => sqlx::query_as(
                "SELECT coldfront._key_number((a).lower_bound, key_type), coldfront._key_number((a).upper_bound, key_type) \
                 FROM coldfront._attempt($1)",
            )
            .bind(attempt),
            Self::Expired => sqlx::query_as(
                // Rows that a foreign key may refer to have to be deleted individually.
                "SELECT NULL::bigint, CASE WHEN NOT coldfront._is_referenced($1, $2) THEN coldfront._key_number(\
                 coldfront._cold_expiry($1, $2), (coldfront._range_key(coldfront._hot_table($1, $2))).key_type) END",
            )
            .bind(&table.schema)
            .bind(&table.name),
        };
        let (lower, upper): (Option<i64>, Option<i64>) =
            query.fetch_one(connection).await.during("finding the cold rows to remove")?;
        Ok(upper.map(|upper| Keys { lower, upper }))
    }
}

/// The half-open key range `lower..upper` in Iceberg's representation: days, microseconds or integers.
#[derive(Debug, Clone, Copy)]
struct Keys {
    lower: Option<i64>,
    upper: i64,
}

impl Cold {
    pub async fn open(work: &mut Work<'_>) -> Result<Self> {
        let lake = lake::read(&mut work.connection).await.map_err(ProgramError::from)?;
        let (reference, uuid, key_column): (String, Option<String>, String) = sqlx::query_as(
            // Older registries have no uuid.
            "SELECT v.iceberg_table, pg_catalog.to_jsonb(v) ->> 'table_uuid', k.key_column::text FROM coldfront.tiered_views AS v, \
             coldfront._range_key(coldfront._hot_table(v.schema_name, v.table_name)) AS k \
             WHERE v.schema_name = $1 AND v.table_name = $2",
        )
        .bind(&work.table.schema)
        .bind(&work.table.name)
        .fetch_one(&mut work.connection)
        .await
        .during("reading the registry")?;
        let name = TableRef::parse(&reference).map_err(|error| Error::Registry(format!("{}: {error}", work.table)))?;
        let table = TableId::new(&name.namespace, &name.name);
        let catalog = embedded::catalog(&lake, &work.settings.connection)?;
        catalog.bind(&table, uuid);
        let head = catalog.load(&table).await?;
        let reader = Reader::new(catalog.stores().clone(), Arc::default());
        Ok(Self { reference, table, catalog, reader, head, key_column })
    }

    async fn remove_files(&self, work: &mut Work<'_>, rows: Rows, keys: Keys) -> Result<u64> {
        let Some(id) = self.head.metadata.current_schema().field_id_by_name(&self.key_column) else { return Ok(0) };
        // Check without the write lock first, because usually nothing matches. This also caches the manifests.
        if self.files_in(&self.head, keys, id).await?.paths.is_empty() {
            return Ok(0);
        }
        check_owner(&mut work.connection, &work.table).await?;
        let mut claim = Claim::take(&mut work.connection, &work.table.to_string(), &self.reference).await?;
        // The retention period may have changed while we waited for the lock.
        let removed = match rows.keys(claim.connection(), &work.table).await? {
            Some(keys) => self.commit_without(&mut claim, keys, id).await?,
            None => 0,
        };
        claim.release().await?;
        Ok(removed)
    }

    async fn commit_without(&self, claim: &mut Claim<'_>, keys: Keys, id: i32) -> Result<u64> {
        let mut commits = Commits::new(&self.catalog, &self.table, &self.reader);
        loop {
            let head = self.catalog.load(&self.table).await?;
            check_owner_token(claim.connection(), &self.reference, &head).await?;
            let Found { touched, paths: removed, rows } = self.files_in(&head, keys, id).await?;
            if removed.is_empty() {
                return Ok(0);
            }
            let change = Change {
                removed,
                rewritten: touched,
                notes: HashMap::from([("coldfront.task".to_owned(), "expire".to_owned())]),
                ..Change::default()
            };
            let prepared = commit::build(&self.reader, &self.table, &head, change).await?;
            if commits.send::<Error>(prepared, claim.is_held()).await?.is_some() {
                return Ok(rows);
            }
        }
    }

    async fn files_in(&self, head: &Loaded, keys: Keys, id: i32) -> Result<Found> {
        let manifests = self.reader.current_manifests(&head.metadata).await?;
        let (mut paths, mut touched, mut rows) = (HashSet::new(), HashSet::new(), 0);
        for manifest in manifests.iter().filter(|m| m.content == ManifestContentType::Data) {
            for entry in self.reader.manifest(manifest).await?.entries.iter().filter(|entry| entry.is_alive()) {
                if keys.contain(&entry.data_file, id) {
                    rows += entry.data_file.record_count();
                    paths.insert(entry.data_file.file_path().to_owned());
                    touched.insert(manifest.manifest_path.clone());
                }
            }
        }
        Ok(Found { touched, paths, rows })
    }
}

/// Removes the data files that contain only such rows, with a metadata-only commit. SQL statements delete the remaining
/// rows. Returns the row count of the removed files.
pub async fn remove_files(work: &mut Work<'_>, rows: Rows) -> Result<i64> {
    let Some(keys) = rows.keys(&mut work.connection, &work.table).await? else { return Ok(0) };
    let removed = Cold::open(work).await?.remove_files(work, rows, keys).await?;
    Ok(i64::try_from(removed).unwrap_or(i64::MAX))
}

/// Files of a snapshot whose keys lie in a range.
struct Found {
    /// The paths of the manifests that list the files.
    touched: HashSet<String>,
    paths: HashSet<String>,
    rows: u64,
}

impl Keys {
    /// Whether all keys of a file lie in this range, according to its manifest. Bounds are exact for numbers and
    /// timestamps.
    fn contain(self, file: &DataFile, id: i32) -> bool {
        let number = |bounds: &HashMap<i32, iceberg::spec::Datum>| match bounds.get(&id)?.literal() {
            PrimitiveLiteral::Int(value) => Some(i64::from(*value)),
            PrimitiveLiteral::Long(value) => Some(*value),
            _ => None,
        };
        let (Some(low), Some(high)) = (number(file.lower_bounds()), number(file.upper_bounds())) else { return false };
        file.content_type() == DataContentType::Data
            // A file without a null count may have NULL keys, which lie in no range.
            && file.null_value_counts().get(&id) == Some(&0)
            && self.lower.is_none_or(|lower| lower <= low)
            && high < self.upper
    }
}
