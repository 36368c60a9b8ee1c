//! What the worker that publishes tables shares with the engine, and the rules that need no server. See
//! `docs/internals/publishing.md`.
//!
//! The engine keeps no state of a location. Each request says all that it needs, and names objects relative to the location.

pub mod files;
pub mod rows;
pub mod window;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::files::Place;

/// The object that names the publisher of a location, and the metadata file of each table.
pub const INDEX: &str = "publication.json";
/// The directory of a table that has its data files, delete files and manifests. No other program uses this name, so an
/// unknown object in it is a leftover of ours.
pub const FILES: &str = "published-files";

#[derive(Serialize, Deserialize)]
pub struct Request {
    /// Its path is the location.
    pub place: Place,
    /// The free space that writes to a directory must leave.
    pub kept_bytes: Option<u64>,
    pub action: Action,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum Action {
    /// The response has `root`, which is the location as other engines spell it, the text of the `index`, and the `objects`
    /// in these directories, each with its `name`, `bytes` and `tag`.
    Survey {
        directories: Vec<String>,
    },
    /// Writes or replaces objects, which are given by name and text.
    Put {
        objects: Vec<(String, String)>,
    },
    Remove {
        names: Vec<String>,
    },
    /// Returns the marks of a database's runs, after replacing them if there is a text.
    Marks {
        uuid: String,
        text: Option<String>,
    },
    /// Starts to write the input of the job to data files, in the order in which its rows arrive.
    BeginData {
        table: Table,
    },
    /// Returns those files once the input has ended, and null before. It reports a failure at any time.
    AwaitData,
    /// Writes a delete file for each data file, and returns them in the same order.
    Deletes {
        table: Table,
        files: Vec<(String, rows::Bitmap)>,
    },
    /// Writes the manifests of a snapshot, whose ID is also its sequence number. The last object returned is their list.
    Manifests {
        table: Table,
        snapshot: i64,
        parent: Option<i64>,
        files: Vec<Listed>,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Table {
    pub directory: String,
    /// An Iceberg schema, in the format of table metadata.
    pub schema: Value,
}

/// An object that the engine has written.
#[derive(Clone, Serialize, Deserialize)]
pub struct Written {
    pub name: String,
    pub bytes: u64,
    pub rows: u64,
    /// What a manifest says about a data file or a delete file. Only the engine reads it.
    pub entry: Option<String>,
}

/// A data file or a delete file of a snapshot.
#[derive(Serialize, Deserialize)]
pub struct Listed {
    pub entry: String,
    /// The snapshot that first had the file.
    pub added_in: i64,
}
