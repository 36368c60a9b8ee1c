//! Connects to the database, and reads the cold tables and their maintenance settings.

use coldfront_core::file_stamp::Stamp;
use coldfront_core::ident::TableRef;
use coldfront_lake::catalog::TableId;
use coldfront_program::database;
pub use coldfront_program::database::During;
use sqlx::Row;
use sqlx::postgres::{PgConnection, PgRow};

use crate::error::{Error, Result};
use crate::policy::Configured;
use crate::settings::Settings;

const TABLES: &str = "
SELECT v.schema_name::text, v.table_name::text, v.iceberg_table, coalesce(c.enabled, v.is_writable) AS enabled,
       v.table_uuid, v.hot_table IS NOT NULL AS is_tiered_by_partitions,
       EXISTS (SELECT FROM coldfront.archive_watermark AS w WHERE (w.schema_name, w.table_name) = (v.schema_name, v.table_name)
                  AND w.restored_files IS NOT NULL) AS has_restored_files,
       c.target_file_bytes, c.small_file_bytes, c.min_input_files, c.delete_ratio, c.delete_files, c.sort_by,
       c.manifests_max, extract(epoch FROM c.snapshot_age)::float8 AS snapshot_age_s, c.snapshots_min,
       extract(epoch FROM c.orphan_age)::float8 AS orphan_age_s,
       c.compact_schedule, c.manifests_schedule, c.expire_schedule, c.orphans_schedule, c.metadata_schedule,
       (SELECT coldfront._kept_seconds()) AS recovery_window_s,
       (SELECT coldfront._has_other_readers()) AS has_other_readers,
       EXISTS (SELECT FROM pg_index JOIN pg_class AS t ON t.oid = indrelid JOIN pg_namespace AS n ON n.oid = t.relnamespace
                WHERE (n.nspname, t.relname) = (v.schema_name, v.table_name)) AS is_indexed,
       ARRAY(SELECT coldfront._pinned_snapshots(v.iceberg_table)) AS pins,
       o.revision IS NOT NULL AS has_offload_policy, CASE WHEN o.bucket IS NOT NULL THEN o.min_bytes END AS offloaded_bytes,
       o.revision IS NOT NULL AND coldfront._offload_is_due(v) AS is_offload_due
  FROM coldfront.tiered_views AS v
  LEFT JOIN coldfront.maintenance_config AS c USING (schema_name, table_name)
  LEFT JOIN LATERAL (SELECT * FROM coldfront._entry_policy(v.iceberg_table)
                      WHERE EXISTS (SELECT FROM coldfront.offload_policy)) AS o ON true
 ORDER BY 1, 2";

/// A relation with a cold part.
#[derive(Debug, Clone)]
pub struct Relation {
    pub schema: String,
    pub table: String,
    /// The Iceberg table's name in the registry, which is also the key of its write lock.
    pub reference: String,
    pub id: TableId,
    /// The UUID of the Iceberg table, once it is known.
    pub uuid: Option<String>,
    pub enabled: bool,
    pub has_offload_policy: bool,
    pub is_offload_due: bool,
    pub configured: Configured,
}

impl std::fmt::Display for Relation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

pub async fn connect(settings: &Settings) -> Result<PgConnection> {
    Ok(database::open(&settings.connection, settings.lock_wait).await?)
}

/// Returns the stamp of a new transaction.
pub async fn new_stamp(connection: &mut PgConnection) -> Result<Stamp> {
    let query = sqlx::query_scalar::<_, i64>("SELECT coldfront._file_stamp()");
    Ok(Stamp(query.fetch_one(connection).await.during("getting a transaction ID for new files")?.cast_unsigned()))
}

/// All relations with a cold part.
pub async fn relations(connection: &mut PgConnection) -> Result<Vec<Relation>> {
    let rows = sqlx::query(TABLES).fetch_all(connection).await.during("reading the registry of cold tables")?;
    rows.iter().map(|row| relation(row).during("reading the registry of cold tables")?.checked()).collect()
}

fn relation(row: &PgRow) -> std::result::Result<Relation, sqlx::Error> {
    let count = |value: Option<i32>| value.and_then(|v| usize::try_from(v).ok());
    let bytes = |value: Option<i64>| value.and_then(|v| u64::try_from(v).ok());
    let schedule = |name: &str| row.try_get::<Option<String>, _>(name);
    Ok(Relation {
        schema: row.try_get("schema_name")?,
        table: row.try_get("table_name")?,
        reference: row.try_get("iceberg_table")?,
        id: TableId { namespace: Vec::new(), name: String::new() },
        uuid: row.try_get("table_uuid")?,
        enabled: row.try_get("enabled")?,
        has_offload_policy: row.try_get("has_offload_policy")?,
        is_offload_due: row.try_get("is_offload_due")?,
        configured: Configured {
            offloaded_bytes: bytes(row.try_get("offloaded_bytes")?),
            is_tiered_by_partitions: row.try_get("is_tiered_by_partitions")?,
            has_restored_files: row.try_get("has_restored_files")?,
            has_other_readers: row.try_get("has_other_readers")?,
            is_indexed: row.try_get("is_indexed")?,
            target_file_bytes: bytes(row.try_get("target_file_bytes")?),
            small_file_bytes: bytes(row.try_get("small_file_bytes")?),
            min_input_files: count(row.try_get("min_input_files")?),
            delete_ratio: row.try_get("delete_ratio")?,
            delete_files: count(row.try_get("delete_files")?),
            sort_by: row.try_get("sort_by")?,
            manifests_max: count(row.try_get("manifests_max")?),
            snapshot_age_s: row.try_get("snapshot_age_s")?,
            snapshots_min: count(row.try_get("snapshots_min")?),
            orphan_age_s: row.try_get("orphan_age_s")?,
            recovery_window_s: row.try_get("recovery_window_s")?,
            pins: row.try_get("pins")?,
            schedules: [
                schedule("compact_schedule")?,
                schedule("manifests_schedule")?,
                schedule("expire_schedule")?,
                schedule("metadata_schedule")?,
                schedule("orphans_schedule")?,
            ],
        },
    })
}

impl Relation {
    fn checked(mut self) -> Result<Self> {
        let reference = TableRef::parse(&self.reference)
            .map_err(|error| Error::Refused(format!("the registry has an invalid entry for {self}: {error}")))?;
        self.id = TableId::new(&reference.namespace, &reference.name);
        Ok(self)
    }
}

/// Snapshots that archive attempts or readers need, as of now.
pub async fn pins(connection: &mut PgConnection, relation: &Relation) -> Result<Vec<i64>> {
    let pins = sqlx::query_scalar("SELECT coldfront._pinned_snapshots($1)").bind(&relation.reference);
    Ok(pins.fetch_all(connection).await.during(format!("reading the pinned snapshots of {relation}"))?)
}

/// Whether a relation still uses the Iceberg table that has this name and this UUID.
pub async fn is_registered(connection: &mut PgConnection, relation: &Relation, uuid: Option<&String>) -> Result<bool> {
    let query = "SELECT EXISTS (SELECT FROM coldfront.tiered_views \
                 WHERE iceberg_table = $1 AND (lower(table_uuid) <> lower($2)) IS NOT TRUE)";
    let ask = sqlx::query_scalar(query).bind(&relation.reference).bind(uuid.cloned());
    Ok(ask.fetch_one(connection).await.during(format!("looking for {relation} in the registry"))?)
}

/// Waits until a running commit to the table has been published. The key is that of the extension's `locks::commits_xact`.
pub async fn await_commit(connection: &mut PgConnection, relation: &Relation) -> Result<()> {
    let wait = sqlx::query("SELECT coldfront._share_lock(hashtextextended('coldfront_commit:' || $1, 0))");
    wait.bind(&relation.reference).execute(connection).await.during(format!("waiting for a commit to {relation}"))?;
    Ok(())
}

/// Fails in a copy of the database, which does not know what files the original needs. `token` is the table's owner token. It is
/// ignored for a read-only relation, whose table another database archives to.
pub async fn require_owner(connection: &mut PgConnection, relation: &Relation, token: Option<&String>) -> Result<()> {
    let check = sqlx::query(
        "SELECT coldfront._require_file_owner($1, (SELECT $2 FROM coldfront.tiered_views WHERE iceberg_table = $1 AND is_writable)), \
         coldfront._require_silent_predecessor($1), \
         coldfront._require_published($1)",
    );
    let checked = check.bind(&relation.reference).bind(token.cloned()).execute(connection).await;
    checked.during(format!("checking that this database owns the files of {relation}"))?;
    Ok(())
}
