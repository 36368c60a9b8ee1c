//! Scalar functions that give PostgreSQL's results where DuckDB's own functions differ or are missing.
//!
//! A function that cannot reproduce PostgreSQL's result or error for a value fails with [`unsupported`], and PostgreSQL
//! then runs the query itself.

mod array;
mod bucket;
mod byte_runs;
mod collation;
mod digits;
mod distance;
mod exact;
mod float;
mod integer;
mod interval;
mod json;
mod json_excerpts;
mod json_keys;
mod json_members;
mod json_path;
mod json_scan;
mod json_search;
mod nested;
mod network;
mod number;
mod number_order;
mod number_text;
mod number_vector;
mod ordered_set;
mod parse;
mod quotient;
mod scalar;
mod substring;
mod text;
mod time;
mod total;

pub use json_excerpts::{needed_members, write_excerpt};
pub(super) use json_members::forget as forget_documents;
pub(super) use time::common_bucket;

use super::{Connection, Error};

/// Registers all functions in the connection's database.
pub(super) fn register(connection: &Connection) -> Result<(), Error> {
    let modules = [
        array::register,
        collation::register,
        distance::register,
        exact::register,
        float::register,
        integer::register,
        interval::register,
        json::register,
        json_path::register,
        json_search::register,
        nested::register,
        network::register,
        number_text::register,
        ordered_set::register,
        parse::register,
        substring::register,
        text::register,
        time::register,
    ];
    modules.into_iter().try_for_each(|register| register(connection))
}

/// The error for a value that only PostgreSQL can handle.
fn unsupported<T>(what: &str) -> Result<T, String> {
    Err(format!("22000: the engine does not support {what}"))
}

/// Fails if so many copies of a text exceed PostgreSQL's largest value. A failed allocation would abort the process.
fn check_growth(copies: usize, text: &str) -> Result<(), String> {
    checked(copies.saturating_mul(text.len()) < 1 << 30, (), "a string of more than 1 GB")
}

/// Returns `value` if `is_supported`, and fails otherwise.
fn checked<T>(is_supported: bool, value: T, what: &str) -> Result<T, String> {
    if is_supported { Ok(value) } else { unsupported(what) }
}
