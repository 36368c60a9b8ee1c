//! The warehouse of the embedded lake: Iceberg tables in a directory or an object store. The engine and the programs
//! write a new metadata file for each commit. Only PostgreSQL's catalog table knows which one is current.

mod added;
pub mod catalog;
mod contents;
mod directory;
mod files;
mod flatten;
mod history;
mod layout;
mod lineage;
mod next;
mod objects;
mod owner;
mod purge;
mod relocate;
pub mod reserve;
mod rewrite;

pub use directory::PARTS;
pub use files::Files;
pub use flatten::is_staging_property;
pub use layout::is_short_name;
pub use lineage::file_name;
pub use next::{Next, Written, version};
pub use owner::MARKS;

pub type Result<T> = std::result::Result<T, Error>;

/// An error in reading or writing a warehouse.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
    /// The table does not meet the commit's requirements.
    #[error("{0}")]
    Conflict(String),
    /// The object store rejected the credentials or denied access.
    #[error("{0}")]
    Denied(String),
    /// A file is missing or damaged, so a retry cannot help.
    #[error("{0}")]
    Lost(String),
    /// An I/O error, or a file that cannot be parsed.
    #[error("{0}")]
    Broken(String),
}
