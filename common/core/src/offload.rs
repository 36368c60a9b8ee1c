//! What the extension's SQL tells the engine and the compactor about offloading. See `docs/internals/offloading.md`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Returns the places in a replica that may correspond to a bucket's URL. It may have all of that URL's path, or its end.
pub fn replica_roots(replica: &str, buckets: &[String]) -> std::collections::BTreeSet<String> {
    let places = buckets.iter().filter_map(|bucket| Some(bucket.split_once("://")?.1));
    let paths = places.flat_map(|place| place.match_indices('/').map(move |(at, _)| &place[at..]));
    paths.chain([""]).map(|path| format!("{}{path}", replica.trim_end_matches('/'))).collect()
}

/// Which data files of a table belong in a bucket. It is the result of `coldfront._offload_rule()`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub bucket: String,
    pub min_bytes: u64,
    pub age: Option<Age>,
    /// When this server last left its list in the bucket, in Unix milliseconds. An upload needs a recent one.
    pub listed_at_ms: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Age {
    /// A file's rows must be older than this, in Unix milliseconds. Without bounds for their time, the file itself must be.
    pub before_ms: i64,
    /// The time column of a tiered table.
    pub column: Option<String>,
    /// The value that corresponds to `before_ms`, if that column has numbers or UUIDs.
    pub key: Option<String>,
}

/// What the server knows of the objects with the erased rows of a table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasedTable {
    pub objects: Vec<String>,
    /// The first request after an erasure also looks for the objects that the server had given up before it.
    pub search: Option<Search>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Search {
    /// The UUIDs of the table and of its purged predecessors.
    pub uuids: Vec<String>,
    /// The database, the schema and the table.
    pub names: [String; 3],
    /// The table's location in the warehouse.
    pub directory: String,
    /// The end of the erasure, in Unix milliseconds.
    pub before_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remains {
    pub objects: Vec<String>,
    pub keepers: Vec<Keeper>,
}

/// Another server whose last list keeps an object with erased rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keeper {
    pub server: String,
    pub listed_at_ms: i64,
    /// Whether the list names the object. Otherwise it was only written around the time of the upload.
    pub is_listed: bool,
}

/// A request about the bucket as a whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum BucketRequest {
    /// Returns the [`Remains`] of each table. `server` names the lists of this server, and `used` has its keys.
    Remains { server: Option<String>, used: BTreeSet<String>, tables: Vec<ErasedTable> },
    /// Fails unless an object can be written, listed and read back.
    Probe,
    /// Reads a server's newest list, and returns its time in Unix milliseconds, or null if it has none.
    NewestList { server: String },
    /// Leaves a list of the objects that this server needs, and returns a [`Survey`].
    WriteList {
        server: String,
        time_ms: i64,
        /// Describes the database to an administrator.
        database: String,
    },
    /// Returns the list that [`Self::WriteList`] would leave, without contacting the bucket.
    Needed { database: String },
    /// Ends the last list of this server, whose backups still count.
    Leave { server: String },
    /// Declares that a server is gone. Returns false if it has never left a list.
    Dismiss { server: String },
}

/// What a server finds in a bucket when it leaves its list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The objects that this server needs.
    pub used_objects: u64,
    pub used_bytes: u64,
    /// Those of them that the bucket lacks.
    pub missing_objects: u64,
    /// The size of the other objects, which backups or other servers may need.
    pub unused_bytes: u64,
    /// Where this server runs.
    pub place: Option<String>,
    /// The other servers that have not been dismissed.
    pub other_servers: Vec<OtherServer>,
    /// This server's horizon or, if it has none, the newest of any server.
    pub last_expiry: Option<Expiry>,
    /// Why the list could not be written. A server with a read-only key still gets the rest.
    pub write_error: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherServer {
    pub server: String,
    /// The time of its last list or, if it has none, the same as `seen_at_ms`.
    pub listed_at_ms: i64,
    /// When it last wrote a list or a horizon, or left the bucket.
    pub seen_at_ms: i64,
    /// Where it runs. A list of release 0.6.0 does not say.
    pub place: Option<String>,
    /// When it last stated its horizon or, if it never has, when it first appeared.
    pub stated_at_ms: i64,
}

/// A run of `coldfront-compactor expire-bucket`, which states a server's horizon. All times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    pub ran_at_ms: i64,
    /// The time of the oldest backup, or the state of a standby if that is earlier.
    pub oldest_backup_ms: i64,
    /// The beginning of each day whose backups are kept although they are older.
    pub kept_days_ms: Vec<i64>,
    /// The days that this server has given up, and does not take over from one that is gone.
    #[serde(default)]
    pub released_days_ms: Vec<i64>,
    /// The time of the last list of the server that this one was before, or was copied from.
    pub inherited_ms: Option<i64>,
    pub place: Option<String>,
}
