//! What the archiver and the compactor need to read and commit Iceberg tables: the REST catalog, the object store,
//! manifests, and the kinds of commit that the `iceberg` crate lacks.
//!
//! It is a crate of its own because a PostgreSQL backend links `coldfront-core`, and may not link any of this.
//! "Spec" in comments is the Iceberg table specification, by the name of its section.

pub mod catalog;
pub mod commit;
pub mod deletes;
pub mod embedded;
mod error;
pub mod history;
pub mod io;
pub mod manifest;
pub mod nested;
mod net;
pub mod order;
pub mod parquet;
pub mod partition_schema;
pub mod read;
pub mod rest;
pub mod store;
pub mod vectors;
pub mod verify;
pub mod view;
pub mod write;

pub use error::{InArrow, InIceberg, InParquet, LakeError, Result};
pub use net::Profile;
