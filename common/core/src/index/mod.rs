//! What a backend and the engine exchange about the indexes of cold rows (`docs/internals/indexes.md`).
//!
//! Each request carries the definition of its index, so the engine needs no catalog of them.

pub mod filter;
pub mod inverted;
pub mod key;
pub mod positions;
pub mod requests;
pub mod seek;

use serde::{Deserialize, Serialize};

use crate::{frame::Source, ident::TableRef, types::ColumnType};

/// A column, by its name in the current schema of the state that is read.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub ty: ColumnType,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Keys {
    /// The engine encodes the stored values of these columns.
    Stored(Vec<(Column, key::Order)>),
    /// PostgreSQL computes the keys from these columns. The identity changes with anything else that affects them.
    /// In an [inverted] index, a row has any number of keys.
    Computed { identity: String, inputs: Vec<Column>, is_inverted: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Definition {
    pub keys: Keys,
    /// The runs have these columns too.
    pub included: Vec<Column>,
    /// The runs have filters. Keys may repeat all the same, because runs include deleted rows.
    pub is_unique: bool,
}

/// An index in one state of its table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub table: TableRef,
    /// As in [`crate::frame::TableIdentity`].
    pub uuid: Option<String>,
    /// As in [`crate::frame::MetadataLocation`].
    pub source: Option<Source>,
    /// The table is read as the session's write transaction has it.
    pub is_in_write: bool,
    /// The inputs whose files count as files of the table.
    pub staged: Vec<u64>,
    pub index: Definition,
    /// `coldfront.index_size_mb`, or `None` for its default.
    pub size_mb: Option<u64>,
}
