//! Requests that change a lake table in the session's write transaction.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::{backlog::Period, conversion::Conversion, ident::TableRef, vector::Training};

/// One statement's change to one table. It is applied completely or not at all, and adds at most one snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Write {
    pub table: TableRef,
    /// Actions on rows see the table as it was before the request. Metadata is updated afterwards, in the given order.
    pub actions: Vec<Action>,
    /// The stamp for the data files that the transaction writes from now on.
    #[serde(default)]
    pub stamp: Option<crate::file_stamp::Stamp>,
}

/// A part of a [`Write`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Creates an empty table of format version 2. It must be the only action.
    Create(Definition),
    /// Removes the table from the catalog, and keeps its committed files. It must be the only action.
    Drop,
    /// Adds rows. If a [`Stage`] request has read their input, the files that it wrote are added.
    Insert(Rows),
    /// Adds the files of a staged input. Unlike with `Insert`, they stay staged if the write is rolled back.
    AddStaged(u64),
    /// Bases the request on the table's latest state, even if the transaction has read an older one. It has no effect
    /// if the transaction has changed the table.
    UseLatest,
    /// Adds a copy of each row of the table, in which the named columns have the values of the input's only row.
    CopyWith(Rows),
    /// Deletes rows. Those that do not exist are ignored, and are not counted in [`Written::deleted`].
    Delete(RowIds),
    /// Rewrites the data files from which the transaction has deleted rows, if the table is set to copy-on-write. It
    /// must be the only action, and nothing may refer to the positions of rows any more.
    CopyOnWrite,
    /// Rewrites the data files that lack the default of an added column, under the same conditions.
    WriteDefaults,
    /// Removes all files from the table.
    Truncate,
    /// Lists these periods in the summary of the request's snapshot.
    NoteBacklog(Vec<Period>),
    /// Deletes and reports the recent rows of other programs that have the key of a row which the transaction has added.
    /// It must be the only action, and follow a drain that saw all transactions before `oldest_xid`.
    SetDuplicatesAside {
        keys: crate::commit::Keys,
        oldest_xid: i64,
        next_xid: i64,
    },
    /// Adds a snapshot with the contents of an earlier one. It must be the request's only action on rows.
    Restore(Restore),
    /// Trains a vector index, and rewrites all rows in the order of their clusters. It must be the only action.
    TrainVectors(Training),
    /// Removes the vector index of the named column, and its cluster column, if they exist.
    DropVectorIndex(String),
    SetProperties(HashMap<String, String>),
    RemoveProperties(Vec<String>),
    /// Applies these changes in order, and adds one schema for all of them. It must be the only action.
    AlterSchema(Vec<ColumnChange>),
    /// Records which values a new field has in the earlier snapshots, whose files are being replaced.
    SetPastValues {
        name: String,
        values: PastValues,
    },
    /// Sets the partition spec of new files to these terms, such as `month(ts)`.
    PartitionBy(Vec<String>),
    /// Sets the sort order of new files to these keys, such as `id DESC NULLS LAST`.
    SortBy(Vec<String>),
    /// Like `SortBy`. If that changes the order, the compactor also sorts the files that the table has now.
    SortAllBy(Vec<String>),
    /// Applies a table update of the Iceberg REST specification, such as `{"action": "add-spec", …}`.
    Metadata(serde_json::Value),
    /// Fails with a conflict unless the table meets a requirement of the Iceberg REST specification.
    Require(serde_json::Value),
}

impl Action {
    pub fn changes_rows(&self) -> bool {
        matches!(
            self,
            Self::Insert(_)
                | Self::AddStaged(_)
                | Self::CopyWith(_)
                | Self::Delete(_)
                | Self::Truncate
                | Self::Restore(_)
                | Self::TrainVectors(_)
        )
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    pub columns: Vec<Column>,
    /// The terms of the partition spec, as in [`Action::PartitionBy`].
    pub partition_by: Vec<String>,
    pub properties: HashMap<String, String>,
}

/// An optional column. Its type is in the format of table metadata, but the engine assigns the field IDs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub r#type: serde_json::Value,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ColumnChange {
    Add(Column),
    Drop(String),
    Rename {
        from: String,
        to: String,
    },
    /// Widens a column to a type in which its existing files can be read.
    Promote(Column),
    /// Gives a column a new, hidden field of another type, which is read from the former one in the existing files.
    Convert {
        name: String,
        conversion: Conversion,
        /// Other engines go on seeing the former field until the new one is revealed.
        keeps_stand_in: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PastValues {
    /// Those of a dropped field, which is given in the format of table metadata.
    Former {
        field: serde_json::Value,
        conversion: Option<Conversion>,
    },
    /// A constant, as [`crate::default_property`] encodes it.
    Default(String),
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Restore {
    /// A snapshot ID, null for the newest one of the transaction, or a snapshot in the JSON format of table metadata. The
    /// table need not list the latter.
    pub snapshot: serde_json::Value,
    /// Copies the rows of files that have left the table, instead of adding those files again. When Iceberg for Java
    /// expires the snapshot that removed a file, it may delete the file without checking whether it has come back.
    #[serde(default)]
    pub copy_files: bool,
}

/// An input whose last columns hold values for the named columns of the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rows {
    pub input: u64,
    pub columns: Vec<String>,
}

/// A source whose first two columns are `filename` and `file_row_number` of existing rows. Instead of a position, the
/// second column may hold a serialized 32-bit Roaring bitmap of positions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowIds {
    Input(u64),
    /// A query, which runs in the write scope.
    Query(String),
}

/// Writes an input to data files while it arrives. Other requests can run meanwhile. The table does not change until an
/// [`Action::Insert`] names the same input, so the client does not need the table's write lock yet.
///
/// The engine responds at once. A repeated request returns the writer's error, if any, and waits for the files if the
/// input is complete. The response is then the list of their names, unless the table would not keep those names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    pub table: TableRef,
    pub rows: Rows,
    /// Only the first request for an input needs this.
    #[serde(default)]
    pub origin: Origin,
    /// The stamp for the data files that the transaction writes from now on.
    #[serde(default)]
    pub stamp: Option<crate::file_stamp::Stamp>,
}

/// Where staged rows come from, which decides how their files are written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The rows come from the table's own files, one file after the other.
    pub is_rewrite: bool,
    /// Another program may have written some of them, which the names of their files must show.
    #[serde(default)]
    pub is_foreign: bool,
    /// The key column, if the rows belong to the cold tier of a table that is tiered by partitions. Such files are rarely
    /// written again, so they are sorted by that column and compressed well, however small they are.
    pub archived_by: Option<String>,
    /// Set for the rows of an archive pass, whose files go to the table's bucket before they are logged.
    pub offload: Option<crate::offload::Rule>,
    /// Set for ColdFront's own bulk work, whose files must leave this much free on the disk of a warehouse directory.
    pub kept_bytes: Option<u64>,
}

/// The response to a [`Write`]. A truncated row does not count as deleted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub inserted: u64,
    pub deleted: u64,
    /// Another program has added rows that a check of keys may have missed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_foreign_rows: bool,
}

/// Returns whether raw SQL is a single query, judging by its first word. All other raw SQL counts as a write.
pub fn is_query(sql: &str) -> bool {
    let first = sql.trim_start().split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
    ["SELECT", "FROM", "VALUES", "DESCRIBE", "SHOW", "SUMMARIZE"].iter().any(|word| word.eq_ignore_ascii_case(first))
        && !crate::lake_names::is_script(sql)
}
