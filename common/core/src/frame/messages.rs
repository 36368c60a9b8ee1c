//! The JSON payloads of the frames.

use serde::{Deserialize, Serialize};

use crate::ident::TableRef;
use crate::pick::Pick;

/// First request of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    pub version: u32,
    /// PostgreSQL database; sessions of one database and one `lake` share a DuckDB instance.
    pub database: String,
    /// Backend process id, for logs.
    pub pid: i32,
    pub lake: Lake,
}

/// Where the lake is and how to get in. Two different values never share an engine instance,
/// so a corrected credential takes effect with the next session.
#[derive(Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Lake {
    /// Warehouse name as the catalog knows it; a directory for the embedded lake.
    pub warehouse: String,
    /// Base URI of the Iceberg REST catalog, without `/v1`; empty = none configured, [`EMBEDDED`] = PostgreSQL's own.
    pub catalog_uri: String,
    pub catalog_auth: CatalogAuth,
    /// None: the catalog vends credentials or the store needs none.
    pub storage: Option<Storage>,
}

/// Stands for a catalog's address where the catalog is a table of PostgreSQL.
pub const EMBEDDED: &str = "embedded";

/// How the catalog is asked.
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
}

/// Object store credentials.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Storage {
    S3 {
        key: String,
        secret: String,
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
}

impl Lake {
    /// Whether PostgreSQL itself has the catalog.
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
            CatalogAuth::None => {}
            CatalogAuth::OAuth2 { client_secret, .. } => out.push(client_secret.clone()),
            CatalogAuth::Bearer { token } => out.push(token.clone()),
        }
        match &self.storage {
            Some(Storage::S3 { secret, .. }) => out.push(secret.clone()),
            Some(Storage::Azure { connection_string }) => out.push(connection_string.clone()),
            Some(Storage::Vended { .. }) | None => {}
        }
        out
    }
}

impl std::fmt::Debug for Lake {
    /// Names the place, never a credential, also where a URL has one in it.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lake")
            .field("warehouse", &self.warehouse)
            .field("catalog_uri", &crate::redact::without_userinfo(&self.catalog_uri))
            .finish_non_exhaustive()
    }
}

/// Answer to [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    pub version: u32,
    /// `coldfront-engine` version, for logs.
    pub engine: String,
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortcut: Option<Shortcut>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pick: Option<Pick>,
    #[serde(default)]
    pub delivery: Delivery,
    /// Tables for which the engine records the snapshot that this query reads as the newest; [`Stats::served`] returns it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tracked: Vec<TableRef>,
    /// Read snapshots that are no longer needed.
    #[serde(default)]
    pub release: Vec<u64>,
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

/// A cheaper statement for the same rows, where a condition of the data allows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortcut {
    /// The one table that `unless` reads.
    pub table: TableRef,
    /// If this query has no row, `sql` is run in place of the query's own; both in the same transaction.
    pub unless: String,
    pub sql: String,
}

/// Names an open stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamId {
    pub stream: u32,
}

/// Runs a statement to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    pub scope: Scope,
    /// May read `coldfront_input(N)` for inputs of this session.
    pub sql: String,
    /// The input that the statement reads while it arrives. Inputs that were completed before need no naming.
    pub input: Option<u64>,
}

/// Tells what PostgreSQL alone knows of the tables that the next request names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places {
    /// Where those of the embedded lake are, as the client's snapshot has them.
    pub places: Vec<Place>,
    #[serde(default)]
    pub bound: Vec<Bound>,
    /// From now on, no request may be served from table metadata that was cached before (`coldfront.head_refresh_ms`).
    #[serde(default)]
    pub refresh_heads: bool,
}

/// Which Iceberg table a relation has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bound {
    pub table: TableRef,
    /// Iceberg's `table-uuid`: another table of that name is refused. None: any will do.
    pub uuid: Option<String>,
}

/// Where a table of the embedded lake is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub table: TableRef,
    /// Its metadata file.
    pub metadata: String,
}

/// Asks for the size of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    pub namespace: String,
    pub table: String,
    /// Ask the catalog now; otherwise an answer that is some seconds old will do.
    #[serde(default)]
    pub fresh: bool,
    /// Tell whether the table has this snapshot; needs `fresh`.
    #[serde(default)]
    pub has: Option<i64>,
    /// Metadata file of a table of the embedded lake.
    #[serde(default)]
    pub metadata: Option<String>,
    /// Iceberg's `table-uuid`, as in [`Bound`].
    #[serde(default)]
    pub uuid: Option<String>,
    /// Ask nobody: only `sequence` and `snapshot` are wanted, of the state that this session read last.
    #[serde(default)]
    pub served: bool,
}

/// Size of a table's current snapshot, from its summary; zeros for an empty table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableStats {
    pub rows: u64,
    pub bytes: u64,
    pub files: u64,
    /// Id of the current snapshot; none for an empty table.
    #[serde(default)]
    pub snapshot: Option<i64>,
    /// Whether the table has the snapshot that was asked for.
    #[serde(default)]
    pub has: bool,
    /// Ancestors of that snapshot from which only appends lead to it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub appended_to: Vec<i64>,
    /// Version of the table's format.
    #[serde(default)]
    pub format: u32,
    /// Whether writers have to sort its files.
    #[serde(default)]
    pub sorted: bool,
    /// Why the engine cannot write to it as other programs expect: the end of a sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Columns by which the engine leaves out files that have the rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub misplaced: Vec<String>,
    /// Number of the table's last change, or of the snapshot that was asked for. Of what a session read: it saw that one, and
    /// maybe later ones.
    #[serde(default)]
    pub sequence: i64,
}

/// What a finished stream delivered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub rows: u64,
    /// Bytes of Arrow sent to the client.
    pub bytes: u64,
    /// Data files the scan opened, where the engine knows.
    pub files: Option<u64>,
    /// The query's shortcut was run.
    #[serde(default)]
    pub shortcut: bool,
}

/// Rolls back the write transaction and leaves the rest as it is: older streams of it give what they would have given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// Streams from this number on are closed.
    pub streams_from: u32,
    /// Inputs from this number on are dropped.
    pub inputs_from: u64,
}

/// Every relation of the session's database that is on the write path `wal`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Deltas {
    pub deltas: Vec<Delta>,
}

/// What of a relation waits to be drained, and the drains since the server started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Delta {
    /// Schema and name.
    pub relation: String,
    pub rows: i64,
    pub bytes: i64,
    /// When the oldest of these rows was committed, in seconds since 1970; zero for none.
    pub since: f64,
    /// Transactions that keep the next drain waiting.
    pub holders: i64,
    pub drains: i64,
    /// How long they took, together.
    pub seconds: f64,
}

/// Outcome of a statement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// Rows changed, as DuckDB counts them; zero for statements that change none.
    pub rows: u64,
    /// Data files that it wrote, where the engine knows.
    #[serde(default)]
    pub files: Vec<String>,
}

/// What a commit leaves to the client; nothing of it counts before.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    #[serde(flatten)]
    pub done: Done,
    /// In the order in which it has to be done.
    #[serde(default)]
    pub moved: Vec<Moved>,
}

/// Tells whether PostgreSQL has committed what a `Commit` wrote to the embedded lake. Without it, nobody knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    pub committed: bool,
}

/// A table of the embedded lake that has another metadata file after a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moved {
    pub table: TableRef,
    /// None for a new table.
    pub from: Option<String>,
    /// None for one that was dropped.
    pub to: Option<String>,
    /// Its files are to go too, once the drop is committed.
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
