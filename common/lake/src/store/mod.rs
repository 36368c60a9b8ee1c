//! Opens the object stores of a lake: S3-compatible ones, Azure, Google Cloud (HMAC keys or a vended token) and files.
//!
//! What is done with the objects is for others. No text of an error holds a credential.

pub mod access;
mod client;
pub mod object_url;
mod open;

pub use access::{Access, S3Access};
pub use client::{Removed, Stores};
pub use object_url::ObjectUrl;
pub use open::{Limits, open};

/// Why an object cannot be reached.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(
        "{0} is not in a store that can be reached with the configured credentials: see coldfront.set_storage_secret"
    )]
    Foreign(String),
    #[error("cannot set up access to the object store")]
    Setup(#[source] object_store::Error),
    #[error("{path} is not a valid object name")]
    Name { path: String, source: object_store::path::Error },
}
