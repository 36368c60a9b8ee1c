//! Converts values between Arrow arrays and PostgreSQL datums.
//!
//! Reads convert a column at a time, so all datums of a batch are built before its first row is returned.

pub mod column_types;
pub mod declared;
pub mod engine_value;
mod excerpt;
pub mod nested;
mod parsed_text;
pub mod printed_text;
pub mod read;
pub mod relabel;
pub mod row;
pub mod row_hash;
pub mod seek_rows;
pub mod storable;
pub mod target;
pub mod text_rows;
pub mod write;

pub use column_types::{PADDED_TEXT, column_type, enumeration, vector_to_reals};

/// The backend's allocator retains freed batch buffers up to this size for reuse.
pub const KEPT_BUFFER_BYTES: i32 = 32 * 1024 * 1024;
