//! Requests for work on the lake that is not part of an engine transaction. The extension's SQL builds them as JSON.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::offload::{BucketRequest, Rule};
use crate::warehouse::stub_file::StubFile;

/// How the path of a server's mark begins, below the location of a table in a REST catalog. The mark is named like a
/// statistics file, because a table bucket rejects all paths that Iceberg does not use.
pub const RUN_MARK_PREFIX: &str = "metadata/coldfront-run-";

/// Each request can be repeated safely. Those about metadata files, owners and file names need the embedded lake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "task", rename_all = "snake_case")]
pub enum Upkeep {
    /// Fails unless the object store lists a directory, which need not exist.
    ProbeStore { directory: String },
    /// Fails if the files of a table in a REST catalog cannot be accessed or, with SQLSTATE 58P01, if its store removes
    /// some of them although they are needed.
    ProbeTable { table: String },
    /// Fails unless the store of a table in a REST catalog accepts a new file.
    ProbeWrite { table: String },
    /// Acts on a bucket to which files are offloaded.
    Bucket {
        url: String,
        request: BucketRequest,
        /// The metadata files of all tables, if the request makes a list. They name the files whose stub files are missing.
        #[serde(default)]
        metadata: Vec<String>,
    },
    /// Returns the bytes of the current data files that are `offloaded`, that are `local`, and that are local although
    /// `rule` has `selected` them.
    Placement { table: String, metadata: String, rule: Option<Rule> },
    /// Returns the tables for which the session's transaction needs [`crate::write::Action::CopyOnWrite`].
    TablesToCopy,
    /// Returns the tables that the session's transaction has changed, renamed or dropped, without having created them.
    AffectedTables,
    /// Returns the tables whose rows the session's transaction has changed, each with the ID of its newest snapshot,
    /// and that of the transaction's last one that does more than append.
    NewSnapshots,
    /// Creates a namespace in a REST catalog unless it exists.
    CreateNamespace { name: String },
    /// Returns the `uuid` and the owner `token` of the table that a REST catalog has under a name, or null.
    Identify { table: String },
    /// Returns whether a REST catalog says that it will refuse to drop a table.
    IsProtected { table: String },
    /// Renames a table in a REST catalog, under the conditions of `Drop`. Returns false if the catalog refuses, or
    /// shows the table under neither name.
    Rename { table: String, to: String, uuid: String, token: Option<String> },
    /// Drops a table and its files from a REST catalog, unless the name now belongs to a table with another UUID. `id`
    /// identifies the drop. The `outcome` is `done`, `not shown`, `refused` with a `reason`, or `incomplete` if the data
    /// was removed but the catalog cannot remove its entry yet.
    Drop {
        id: String,
        table: String,
        uuid: String,
        /// The table's owner token at the time of the drop. With another one, a restored backup has taken the table over.
        token: Option<String>,
    },
    /// Removes the files that a metadata file names.
    Purge { metadata: String },
    /// Returns why `Purge` must not run, or null. `uuid` is that of the table to purge, if it is known, and `others` has
    /// the metadata file of each other table in the catalog.
    PurgeObstacle { metadata: String, uuid: Option<String>, others: BTreeMap<String, String> },
    /// Returns `strays`, the metadata files beside the current one that have not led to it and that this engine has not
    /// written, newest first. The files with the names in `excused` are left out, and `gone` has those that do not exist.
    StrayMetadata { uuid: String, metadata: String, excused: HashSet<String> },
    /// Returns the first of these strays that is a commit to the table whose current metadata file is `metadata`, or null.
    FirstCommit { metadata: String, files: Vec<String> },
    /// Returns the files and the directory that `Purge` would remove.
    FilesToPurge { metadata: String },
    /// Returns the files and directories that the metadata file `to` needs, and its predecessor `from` did not.
    AddedFiles { from: Option<String>, to: String },
    /// Returns the content of a metadata file.
    ReadMetadata { metadata: String },
    /// Returns whether a metadata file is missing or damaged.
    IsLost { metadata: String },
    /// Returns the manifest list of the current snapshot if it is missing or damaged, and otherwise null. `metadata` is
    /// null with a REST catalog.
    LostManifestList { table: String, metadata: Option<String> },
    /// Returns the database that the owner mark of a table names, or null.
    Owner { uuid: String },
    /// Returns the location of the mark.
    SetOwner { uuid: String, owner: String },
    /// Returns the text of the mark with a UUID that is kept with a table in a REST catalog, or null.
    RunMark { table: String, uuid: String },
    /// Creates or replaces such a mark.
    SetRunMark { table: String, uuid: String, text: String },
    /// Returns the SHA-256 of a file of the warehouse, in hexadecimal digits.
    Digest { file: String },
    /// Gives the tables of the default warehouse the short layout.
    ShortenNames,
    /// Returns `metadata`, a new metadata file with current paths, and `files`, the current path of each given data file.
    Relocate {
        metadata: String,
        files: Vec<String>,
        /// The former warehouse, unless it is the default warehouse of some data directory.
        from: Option<String>,
    },
    /// Returns `partition_by` and `sort_by`, the terms of a table's layout. `metadata` is null with a REST catalog.
    Layout { table: String, metadata: Option<String> },
    /// Returns the names of the columns whose default some current data file lacks. `metadata` is null with a REST catalog.
    PendingDefaults {
        table: String,
        metadata: Option<String>,
        /// A later metadata file. With it, the columns whose default its commit could lose are returned instead.
        next: Option<String>,
    },
    /// Returns the [`ForeignFiles`] after a position, or in all of the known history. `metadata` is null with a REST catalog.
    ForeignFiles {
        table: String,
        metadata: Option<String>,
        after: Option<Position>,
        /// With this, the commits of any other ColdFront database count as foreign too.
        writer: Option<String>,
    },
    /// Returns the files that are missing or have the wrong size. `metadata` is null with a REST catalog.
    Verify {
        table: String,
        metadata: Option<String>,
        /// Limits the search to this time and to the current snapshot.
        limit_ms: Option<u64>,
    },
    /// Returns the missing and damaged files that this server knows of, after checking that they still are.
    Findings {
        tables: Vec<VerifiedTable>,
        /// The database has no other tables.
        is_complete: bool,
        /// Also finds out whether earlier snapshots still need the files in an object store.
        is_thorough: bool,
        /// After this time, the findings are returned as they were.
        limit_ms: Option<u64>,
    },
    /// Continues the slow verification of a warehouse directory. It is sent about every `period_s`.
    VerifySome { tables: Vec<VerifiedTable>, period_s: u64 },
    /// Continues the slow verification of the content of offloaded files. It is sent about every `period_s`.
    VerifyObjects { tables: Vec<VerifiedTable>, period_s: u64, bytes_per_day: u64 },
    /// Has the next `Findings` check these files.
    Suspect { paths: Vec<String> },
    /// Returns an [`Examination`] of a file, or null if none of the tables has it. With `copy`, that file of the
    /// warehouse is examined in its place.
    Examine { tables: Vec<VerifiedTable>, path: String, copy: Option<String> },
    /// Replaces a faulty object with the copy in `source`. Returns a [`Restoration`], or null if no table has the object.
    RestoreObject { tables: Vec<VerifiedTable>, path: String, source: Option<String> },
    /// Looks for an object with the bytes of a faulty data file of the default warehouse, and returns a [`Retrieval`].
    RetrieveFile {
        tables: Vec<VerifiedTable>,
        path: String,
        /// The URL of the object, or of a replica of a bucket. Without it, the database's buckets are searched.
        source: Option<String>,
        /// The name of this server's lists in each bucket.
        servers: BTreeMap<String, String>,
        /// The new file beside `path` that gets the bytes.
        temporary: String,
    },
    /// Writes the missing or damaged object of an offloaded file again, if `copy` has the bytes that its stub file
    /// describes. Returns whether it has.
    ReturnObject { tables: Vec<VerifiedTable>, path: String, copy: String },
    /// Records that a step has refused to destroy rows or files of a table, which its rollback would forget.
    NoteFailedCheck { uuid: String, message: String },
    /// Returns the messages of the last week's failed checks, by the UUIDs of their tables.
    FailedChecks,
    /// Returns `metadata`, the newest intact predecessor of a lost metadata file, and `files`, its data files; or null.
    NewestIntact { metadata: String, uuid: String },
}

/// The sequence number and the ID of a snapshot. Both are zero before the first one.
pub type Position = (i64, i64);

/// The current data files that may have rows which another program has added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForeignFiles {
    pub head: Position,
    /// A later request with this position finds the same rows.
    pub before: Position,
    pub files: Vec<String>,
    /// The number of rows in these files, and in all files.
    pub rows: u64,
    pub total_rows: u64,
    /// Some of those rows may have left these files for the heap, so only a search of the whole table is complete.
    pub have_moved: bool,
}

/// A row of `coldfront._verified_tables()`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedTable {
    /// Identifies the table, if possible across a change of its name.
    pub id: String,
    pub table: String,
    /// The name of its relation, for the metrics.
    pub relation: String,
    /// This is null with a REST catalog.
    pub metadata: Option<String>,
    /// The files that have been reported elsewhere, and are to be checked.
    pub reported: Vec<String>,
    /// The files that the user has given up.
    pub discarded: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examination {
    /// Completes a sentence that begins with the file's name, unless no fault was found.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restoration {
    Intact,
    Restored,
    /// No source was given. The text is that of [`Examination::problem`].
    Faulty(String),
    NoCopy,
    UnfitCopy {
        copy: String,
        problem: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retrieval {
    /// Only the stub file is lost. The object is intact, and this server's list keeps it.
    Stub(StubFile),
    /// The temporary file has the bytes of this object.
    Downloaded(String),
    NoCopy,
    UnfitCopy {
        copy: String,
        problem: String,
    },
}
