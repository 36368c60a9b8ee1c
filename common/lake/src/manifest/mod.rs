//! Decodes and encodes manifests and manifest lists.
//!
//! The `iceberg` crate (0.10.1) supplies the types, but its codec is not used. It resolves Avro fields by name instead of
//! by field ID, cannot write a partition field whose name is not an Avro name or two fields of one decimal type, and
//! rejects a whole manifest because of one invalid bound.

pub(crate) mod avro;
pub mod bounds;
pub(crate) mod container;
mod decode;
mod encode;
pub(crate) mod field;
mod repair;
mod schema;

pub use bounds::referenced_data_file;
pub use decode::{ManifestContent, decode, decode_list};
pub use encode::{Layout, encode, encode_list};
pub use repair::needs_repair;

/// Returns the number of a manifest's live files. The counts are optional in format version 1.
pub fn file_count(manifest: &iceberg::spec::ManifestFile) -> u64 {
    [manifest.added_files_count, manifest.existing_files_count].into_iter().flatten().map(u64::from).sum()
}
