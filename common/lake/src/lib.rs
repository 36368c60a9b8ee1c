//! What the engine and the compactor need to read and commit Iceberg tables: the REST catalog, the object store,
//! manifests, and the kinds of commit that the `iceberg` crate lacks.
//!
//! It is a crate of its own because a PostgreSQL backend links `coldfront-core`, and may not link any of this.
//! "Spec" in comments is the Iceberg table specification, by the name of its section.
//!
//! # Layers
//!
//! A module may import only from the rows below its own. `tests/repository/test_layers.py` enforces this table.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `commit`, `publishing`, `verify` | building and rebasing snapshots; the objects of published tables; checks of a table's files |
//! | `catalog`, `offload`, `write` | operations on either kind of catalog; the bucket behind the default warehouse; the table writer |
//! | `embedded` | the embedded catalog's file layout, relocation and ownership |
//! | `rest`, `deletes`, `vectors` | the REST client; delete files; vector indexes |
//! | `view`, `history` | the live files of a snapshot; history files |
//! | `parquet`, `read` | single Parquet files; reading manifests |
//! | `io`, `manifest`, `nested`, `partition_schema` | object I/O; the Avro codec; lists and structs; partition types |
//! | `metadata` | table metadata |
//! | `store` | object stores |
//! | `error` | errors |
//! | `net`, `order`, `percent` | HTTP and credentials; sort keys; URL encoding |

pub mod catalog;
pub mod commit;
pub mod deletes;
pub mod embedded;
pub mod error;
pub mod history;
pub mod io;
pub mod manifest;
pub mod metadata;
pub mod nested;
mod net;
pub mod offload;
pub mod order;
pub mod parquet;
pub mod partition_schema;
pub mod percent;
pub mod publishing;
pub mod read;
pub mod rest;
pub mod store;
pub mod vectors;
pub mod verify;
pub mod view;
pub mod write;

pub use error::{InArrow, InIceberg, InParquet, LakeError, Result};
pub use net::Profile;
