//! The JSON payloads of the frames.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use crate::commit::{State, View};
use crate::ident::TableRef;
use crate::landmark::Landmark;

/// First request of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub version: u32,
    /// PostgreSQL database; sessions that agree on it, `lake` and `limits` share a DuckDB instance.
    pub database: String,
    /// Backend process id, for logs.
    pub pid: i32,
    /// The OID of the role that has logged in. Roles take turns in the engine's queue.
    #[serde(default)]
    pub role: u32,
    pub lake: Lake,
    #[serde(default)]
    pub limits: SessionLimits,
    /// What the backend finds at a warehouse directory, if the engine might find something else.
    #[serde(default)]
    pub landmark: Option<Landmark>,
}

/// Limits that apply to a session if they are below the engine's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLimits {
    pub memory_mb: Option<u64>,
    pub threads: Option<u32>,
    pub temp_file_kb: Option<u64>,
    /// Limits the sum of the memory limits of all instances that are in use with such limits.
    pub total_memory_mb: Option<u64>,
}

/// The location and credentials of a lake. Different values never share an engine instance, so a corrected credential
/// takes effect with the next session.
#[derive(Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Lake {
    /// Warehouse name as the catalog knows it; a directory for the embedded lake.
    pub warehouse: String,
    /// Base URI of the Iceberg REST catalog, without `/v1`; empty = none configured, [`EMBEDDED`] = PostgreSQL's own.
    pub catalog_uri: String,
    pub catalog_auth: CatalogAuth,
    /// None: the catalog vends credentials or the store needs none.
    pub storage: Option<Storage>,
    /// The properties given to `coldfront.set_catalog_properties`.
    #[serde(default)]
    pub properties: BTreeMap<String, String>,
    /// Other warehouses that an embedded lake may read, but not change, while it copies its original's tables.
    #[serde(default)]
    pub originals: Vec<String>,
    /// The buckets to which the files of a warehouse directory may have been [offloaded](crate::offload).
    #[serde(default)]
    pub buckets: Vec<String>,
}

/// The catalog URI that selects the embedded catalog.
pub const EMBEDDED: &str = "embedded";

/// How to authenticate to the catalog.
#[derive(Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum CatalogAuth {
    #[default]
    None,
    /// OAuth2 client credentials.
    OAuth2 {
        client_id: String,
        client_secret: String,
        token_url: Option<String>,
        scope: Option<String>,
    },
    Bearer {
        token: String,
    },
    /// An AWS key for SigV4 signatures.
    Aws {
        key: String,
        secret: String,
        session_token: Option<String>,
    },
    /// The identity that a cloud has assigned to the machine.
    Identity {
        cloud: Cloud,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cloud {
    Aws,
    Gcp,
    Azure,
}

/// Object store credentials.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Storage {
    S3 {
        key: String,
        secret: String,
        session_token: Option<String>,
        /// `scheme://host:port`, `host:port`, or none for the provider's own.
        endpoint: Option<String>,
        region: String,
        /// `path` or `vhost`
        url_style: String,
        use_ssl: bool,
    },
    Azure {
        connection_string: String,
    },
    /// The catalog hands out credentials with each table (`s3`, `azure`, `gcs`).
    Vended {
        kind: String,
    },
    /// The identity that a cloud has assigned to the machine.
    Identity {
        cloud: Cloud,
        endpoint: Option<String>,
        /// Applies to AWS.
        region: String,
        /// The storage account on Azure.
        account: Option<String>,
    },
}

impl Lake {
    /// Whether the catalog is a table in PostgreSQL.
    pub fn is_embedded(&self) -> bool {
        self.catalog_uri == EMBEDDED
    }

    /// Whether the files of an embedded lake are in a directory, and not in an object store.
    pub fn has_directory(&self) -> bool {
        !self.warehouse.contains("://")
    }

    /// Every secret value in here, for [`crate::redact::mask`].
    pub fn secrets(&self) -> Vec<String> {
        let mut out = Vec::new();
        match &self.catalog_auth {
            CatalogAuth::None | CatalogAuth::Identity { .. } => {}
            CatalogAuth::Aws { secret, session_token, .. } => out.extend(session_token.iter().chain([secret]).cloned()),
            CatalogAuth::OAuth2 { client_secret, .. } => out.push(client_secret.clone()),
            CatalogAuth::Bearer { token } => out.push(token.clone()),
        }
        match &self.storage {
            Some(Storage::S3 { secret, session_token, .. }) => {
                out.extend(session_token.iter().chain([secret]).cloned())
            }
            Some(Storage::Azure { connection_string }) => out.push(connection_string.clone()),
            Some(Storage::Vended { .. } | Storage::Identity { .. }) | None => {}
        }
        let is_secret = |name: &str| {
            ["auth", "cookie", "key", "password", "secret", "token"].iter().any(|word| name.contains(word))
        };
        out.extend(
            self.properties.iter().filter(|(name, _)| is_secret(&name.to_lowercase())).map(|(_, value)| value.clone()),
        );
        out
    }
}

impl std::fmt::Debug for Lake {
    /// Omits all credentials, including any inside the URL.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lake")
            .field("warehouse", &self.warehouse)
            .field("catalog_uri", &crate::redact::without_userinfo(&self.catalog_uri))
            .finish_non_exhaustive()
    }
}

/// The response to [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    pub version: u32,
    /// `coldfront-engine` version, for logs.
    pub engine: String,
    #[serde(default)]
    pub sizing: Option<Sizing>,
    #[serde(default)]
    pub stuck: Vec<StuckStatement>,
}

/// A statement that has not obeyed its cancellation. The engine's own work has no session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StuckStatement {
    pub database: Option<String>,
    pub role: Option<u32>,
    pub pid: Option<i32>,
    /// Seconds since 1970.
    pub canceled_at: u64,
    /// If it is not, the engine has restarted to end it.
    pub is_running: bool,
}

/// The payload of a `Rollback` that tests the connection before a transaction uses it. The engine does not restart by
/// its own choice from then until the next `Rollback`.
pub const BEGIN: &[u8] = b"begin";

/// The engine's limits, and what its machine and control group had when it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sizing {
    /// The memory that the open instances may use together.
    pub memory_mb: u64,
    /// The threads of each instance.
    pub threads: u32,
    pub machine_memory_mb: Option<u64>,
    pub machine_cores: u32,
    pub default_memory_total_mb: u64,
}

/// Which DuckDB transaction a statement runs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// A read transaction named by the client. All queries with one number see one state of each table;
    /// it lives until released or until the transaction ends.
    Read(u64),
    /// The session's write transaction, begun by its first use.
    Write,
}

/// Opens a result stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    /// Chosen by the client, unique among its open streams.
    pub stream: u32,
    pub scope: Scope,
    pub sql: String,
    /// The query may skip the clusters of one table that are far from a vector.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<crate::vector::Search>,
    /// DuckDB's Iceberg extension reads the tables. Otherwise they may appear only in FROM clauses, and the engine scans them.
    #[serde(default)]
    pub is_raw: bool,
    #[serde(default)]
    pub delivery: Delivery,
    /// For [`Delivery::WholeFiles`], the only files to consider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_choice: Option<FileChoice>,
    /// The first `Fetch` waits for all rows, so that no error can follow a row. They spill to disk if necessary.
    #[serde(default)]
    pub is_spooled: bool,
    /// Without a weight, the query does not pass through the engine's queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<Weight>,
    /// Tables for which the engine records the snapshot that this query reads as the newest; [`Stats::served`] returns it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tracked: Vec<TableRef>,
    /// Tables that a read scope sees as the write transaction had them after the given number of writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncommitted: Vec<(TableRef, u32)>,
    /// Read snapshots that are no longer needed.
    #[serde(default)]
    pub release: Vec<u64>,
}

/// How the memory of a query depends on the rows that it reads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Weight {
    /// It passes its rows on, or keeps only the best few. It never waits for a report.
    #[default]
    Scan,
    /// It aggregates, sorts or joins its rows. If those are many, it waits for other such queries.
    Computation,
}

impl Weight {
    pub fn of(is_computation: bool) -> Self {
        if is_computation { Self::Computation } else { Self::Scan }
    }
}

/// Some of a table's data files, which the engine finds without reading every manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileChoice {
    Named(Vec<String>),
    /// The files that this earlier snapshot lacks.
    AddedSince(i64),
}

/// When the engine responds to a [`Query`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// It responds before the first row is ready, so that both sides can work at the same time.
    Ahead,
    /// It responds when the first rows are ready.
    #[default]
    Streamed,
    /// It responds likewise, but the first `Fetch` waits for as many rows as fit in a buffer. An error in these rows is
    /// reported before any row, while the client can still run the query in another way.
    Buffered,
    /// It reads no data file, and returns the files whose statistics prove that the query selects all of their rows,
    /// each as its name and a serialized Roaring bitmap of its live rows. The query must only filter one table.
    WholeFiles,
    /// It responds as for `Streamed`, but ignores the delete files. Such a query sees the same rows of a data file in
    /// every snapshot that has the file.
    WithDeleted,
    /// It responds as for `Streamed`, but the tables have only about this many of their rows, from evenly spaced row
    /// groups.
    Sample(u64),
}

/// Why PostgreSQL executed a query that was planned for pushdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FallbackCause {
    /// The engine could not bind or plan the query.
    Bind,
    /// The engine raised a data error.
    Data,
    /// A parameter could not be evaluated, or the engine cannot represent its value.
    Parameter,
    /// The heap rows that the query needs are too many, or the engine cannot represent one of their values.
    HeapRows,
}

impl FallbackCause {
    /// The name in metrics and in EXPLAIN.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Bind => "bind",
            Self::Data => "data",
            Self::Parameter => "parameter",
            Self::HeapRows => "heap_rows",
        }
    }
}

/// Names an open stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamId {
    pub stream: u32,
}

/// Asks for the schema or the next batch of another session's stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedFetch {
    pub key: u64,
    pub wants_schema: bool,
}

/// Runs a statement to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    pub scope: Scope,
    /// May read `coldfront_input(N)` for inputs of this session.
    pub sql: String,
}

/// Information that only PostgreSQL has about the tables of the next request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableContext {
    /// The states of the tables, as seen by the client's snapshot.
    pub places: Vec<MetadataLocation>,
    #[serde(default)]
    pub bound: Vec<TableIdentity>,
    /// From now on, no request may be served from table metadata that was cached before (`coldfront.head_refresh_ms`).
    #[serde(default)]
    pub refresh_heads: bool,
    /// The table that the request writes, and whether it has an index, which decides the size of its Parquet pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written: Option<(TableRef, bool)>,
}

/// The expected identity of a relation's Iceberg table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableIdentity {
    pub table: TableRef,
    /// Iceberg's `table-uuid`. A table with a different UUID is rejected, and `None` accepts any.
    pub uuid: Option<String>,
}

/// Tells the engine where to find the metadata of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataLocation {
    pub table: TableRef,
    pub metadata: Source,
}

/// Selects a state of a table. Without one, a table in a REST catalog is read as the catalog has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// A metadata file of the embedded lake.
    File(String),
    /// The rows of the metadata file `seen`, under the columns of its successor `newest`. A statement names its columns
    /// as the current catalogs of PostgreSQL do, however old its snapshot is.
    Earlier {
        seen: String,
        newest: String,
    },
    View(Box<View>),
}

impl Source {
    /// Returns the metadata file that has the rows of a state in the embedded lake.
    pub fn file(&self) -> Option<&str> {
        match self {
            Self::File(seen) | Self::Earlier { seen, .. } => Some(seen),
            Self::View(_) => None,
        }
    }
}

/// Requests the definition of a table. In the write scope, it includes the transaction's changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Describe {
    pub table: TableRef,
    pub scope: Scope,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// A table of format version 1 may have none.
    pub uuid: Option<String>,
    pub location: String,
    pub format_version: u32,
    /// The fields of the current schema, in the format of table metadata.
    pub columns: Vec<serde_json::Value>,
    pub properties: HashMap<String, String>,
    /// The columns that can be converted without new files, by name. Each has its type without a precision, such as
    /// `decimal`, or `decimal[]` for a list.
    pub convertible: HashMap<String, String>,
    /// The IDs of the hidden fields that other engines see with their former types.
    pub represented: Vec<i32>,
    pub updated_ms: i64,
}

/// Requests the statistics of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    pub namespace: String,
    pub table: String,
    /// Bypass the cache, whose entries may be a few seconds old.
    #[serde(default)]
    pub fresh: bool,
    /// Also report whether the table has this snapshot. This requires `fresh`.
    #[serde(default)]
    pub has: Option<i64>,
    #[serde(default)]
    pub metadata: Option<Source>,
    /// Iceberg's `table-uuid`, as in [`TableIdentity`].
    #[serde(default)]
    pub uuid: Option<String>,
    /// Return only `sequence` and `snapshot` of the state that this session last read, without contacting the catalog.
    #[serde(default)]
    pub served: bool,
}

/// Size of a table's current snapshot, from its summary; zeros for an empty table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableStats {
    pub rows: u64,
    pub bytes: u64,
    pub files: u64,
    #[serde(default)]
    pub delete_files: u64,
    /// Id of the current snapshot; none for an empty table.
    #[serde(default)]
    pub snapshot: Option<i64>,
    /// Whether the table has the snapshot that was asked for.
    #[serde(default)]
    pub has: bool,
    /// Ancestors of that snapshot from which only appends lead to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub appended_to: Vec<i64>,
    /// The sequence number of the table's last change, or of the requested snapshot. With [`Stats::served`], it is a
    /// lower bound of what the session read.
    #[serde(default)]
    pub sequence: i64,
}

/// The statistics of a finished stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub rows: u64,
    /// Bytes of Arrow sent to the client.
    pub bytes: u64,
    pub scans: Option<ScanCounts>,
    /// The number of clusters that an approximate search probed.
    #[serde(default)]
    pub clusters: Option<u32>,
}

/// What the scans of a query have done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanCounts {
    /// The data files that were read, and those that were not needed.
    pub files: u64,
    pub files_pruned: u64,
    /// Reads from the store, and blocks that came from the cache instead.
    pub requests: u64,
    pub cache_hits: u64,
}

impl std::ops::AddAssign for ScanCounts {
    fn add_assign(&mut self, other: Self) {
        self.files += other.files;
        self.files_pruned += other.files_pruned;
        self.requests += other.requests;
        self.cache_hits += other.cache_hits;
    }
}

/// Rolls the write transaction back to a savepoint. Older streams are not affected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// The number of successful writes to keep: `Write`, `Exec`, and each raw `Query` that is not [`crate::write::is_query`].
    pub writes: u32,
    /// Streams from this number on are closed.
    pub streams_from: u32,
    /// Inputs from this number on are dropped, except complete ones that a query can read.
    pub inputs_from: u64,
}

/// The relations of the session's database that are on the write path `wal`. The response is true if the engine has had
/// only partial reports.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Deltas {
    pub deltas: Vec<Delta>,
    /// The relations that are missing are unchanged, not dropped.
    #[serde(default)]
    pub is_partial: bool,
}

/// A relation's undrained rows, and its drain statistics since the server started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Delta {
    /// Schema and name.
    pub relation: String,
    pub rows: i64,
    pub bytes: i64,
    /// When the oldest of these rows was committed, in seconds since 1970; zero for none.
    pub since: f64,
    /// The number of transactions that block the next drain.
    pub holders: i64,
    pub drains: i64,
    /// The total duration of the drains.
    pub seconds: f64,
}

/// Outcome of a statement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// Rows changed, as DuckDB counts them; zero for statements that change none.
    pub rows: u64,
}

/// The response to `Commit`. Nothing has been published yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    #[serde(flatten)]
    pub done: Done,
    /// The catalog updates for the client to apply, in order.
    #[serde(default)]
    pub moved: Vec<Moved>,
    /// The rows of `coldfront.lake_state` for the client to write.
    #[serde(default)]
    pub states: Vec<(TableRef, State)>,
}

/// Reports whether PostgreSQL committed the prepared changes. The engine has no other way to know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    pub committed: bool,
}

/// A commit's change to the metadata location of an embedded table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    pub table: TableRef,
    /// None for a new table.
    pub from: Option<String>,
    /// None for one that was dropped.
    pub to: Option<String>,
    /// Whether to remove the table's files once the drop is committed.
    #[serde(default)]
    pub purge: bool,
}

/// Why a request failed. Never holds a credential.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub sqlstate: String,
    /// Names what is at fault: the catalog, the object store, the spill directory, …
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
}
