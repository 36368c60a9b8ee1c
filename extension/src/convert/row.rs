//! Converts whole rows to Arrow, and refuses one that would not fit into a frame between a backend and the engine.

use coldfront_core::frame::FRAME_MAX_BYTES;
use pgrx::pg_sys::Datum;

use super::write::Column;
use crate::error::{Error, Result};

/// Upper bounds of what a frame needs besides the values: headers and the row's file name, and each column's padded
/// buffers.
const FRAME_OVERHEAD_BYTES: usize = 8192;
const COLUMN_OVERHEAD_BYTES: usize = 512;

/// Appends a value to each column, and returns the approximate size of the row.
///
/// # Errors
/// 54000 for a row that is too large, and class 22 for a value that the lake cannot store. The columns are unusable
/// then.
///
/// # Safety
/// Each value has the PostgreSQL type of its column.
pub unsafe fn append(columns: &mut [Column], values: impl Iterator<Item = Option<Datum>>) -> Result<usize> {
    let max_bytes = FRAME_MAX_BYTES - FRAME_OVERHEAD_BYTES - COLUMN_OVERHEAD_BYTES * columns.len();
    let mut bytes = 0;
    for (column, value) in columns.iter_mut().zip(values) {
        // SAFETY: the value has the type of the column, or is marked as NULL.
        bytes += unsafe { column.append(value.unwrap_or(Datum::null()), value.is_none()) }?;
        if bytes > max_bytes {
            return Err(Error::Refused {
                sqlstate: "54000",
                message: format!("coldfront: a row is larger than {} MiB", FRAME_MAX_BYTES >> 20),
                detail: Some(format!("The row reaches {bytes} bytes with column \"{}\".", column.name())),
                hint: Some("Store large objects outside the table and keep their names in it.".into()),
            });
        }
    }
    Ok(bytes)
}
