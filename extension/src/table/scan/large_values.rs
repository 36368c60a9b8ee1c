//! Keeps large values in the lake until their rows have passed the conditions that only PostgreSQL can apply.
//!
//! The engine fetches such values after its own filter, but has to send them for all rows if `WHERE my_function(code)` follows.
//! A first query therefore reads only the columns of the conditions, and a second one names the rows that have passed.

use std::ffi::CString;

use pgrx::pg_sys;

use crate::{
    pg::{catalog, tree::Tree},
    scan::comparisons::attributes,
    table::lake::Lake,
};

/// A second query is not worth fewer bytes of each row.
const BYTES_MIN: f64 = 1024.0;
/// If more rows than this pass, the scan reads all values after all.
pub const ROWS_MAX: usize = 2_000;

/// Returns the average size of some attributes of the cold rows, if that is large. It is unknown without statistics.
pub fn bytes(lake: &Lake, attributes: impl IntoIterator<Item = i16>) -> Option<f64> {
    let width = |attribute: i16| {
        let name = CString::new(catalog::column_name(lake.table, attribute)).ok()?;
        let stored = catalog::column_number(lake.foreign_table, &name)?;
        // SAFETY: the lookup accepts any attribute.
        Some(f64::from(unsafe { pg_sys::get_attavgwidth(lake.foreign_table, stored) }))
    };
    Some(attributes.into_iter().filter_map(width).sum()).filter(|bytes| *bytes >= BYTES_MIN)
}

/// Like [`bytes`], for those attributes of `relid` that the conditions do not read, if one of these may stay in PostgreSQL.
pub fn untested_bytes(lake: &Lake, needed: &[i16], conditions: &[Tree], relid: pg_sys::Index) -> Option<f64> {
    conditions.iter().any(|condition| condition.leaks_columns()).then_some(())?;
    let tested = Vec::from_iter(conditions.iter().flat_map(|condition| attributes(*condition, relid)));
    bytes(lake, needed.iter().copied().filter(|attribute| !tested.contains(attribute)))
}
