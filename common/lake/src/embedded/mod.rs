//! The warehouse of the embedded lake: Iceberg tables in a directory or an object store. The engine and the programs write it,
//! each commit as a new metadata file. Which file counts is not known here: PostgreSQL's table says so.

mod avro;
pub mod catalog;
mod contents;
mod directory;
mod files;
mod flatten;
mod layout;
pub mod manifest;
mod next;
mod objects;
mod owner;
mod purge;
mod relocate;
mod reserve;
mod rewrite;

pub use files::Files;
pub use next::{Next, Written};

pub type Result<T> = std::result::Result<T, Error>;

/// Why a warehouse was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// What is asked for cannot be.
    #[error("{0}")]
    Refused(String),
    /// The table is not as the commit needs it.
    #[error("{0}")]
    Conflict(String),
    /// The object store does not know the credentials, or does not let them do this.
    #[error("{0}")]
    Denied(String),
    /// A file is missing or damaged, so a retry cannot help.
    #[error("{0}")]
    Lost(String),
    /// The disk or the store, or a file on it.
    #[error("{0}")]
    Broken(String),
}
