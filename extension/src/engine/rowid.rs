//! Row IDs, which encode a data file and a position in it, and pass through the executor as a `ctid`.
//!
//! A ctid has 48 bits. For a row in a data file, the top bit is clear, 19 bits hold a file number that is valid only in
//! the current transaction, and 28 bits hold the position. For a delta row, the top bit is set and the rest is its
//! ctid.

use std::{cell::RefCell, collections::HashMap};

use arrow_array::{Array, ArrayRef, cast::AsArray, types::Int64Type};
use coldfront_core::sqlstate;
use pgrx::pg_sys;

use crate::error::{Error, Result};

pub(super) const POSITION_BITS: u32 = 28;
const FILES_MAX: usize = 1 << 19;
const IS_DELTA: u64 = 1 << 47;

#[derive(Default)]
struct Files {
    names: Vec<String>,
    numbers: HashMap<String, u64>,
}

thread_local! {
    static FILES: RefCell<Files> = RefCell::new(Files::default());
}

/// Clears the file numbers at the end of PostgreSQL's transaction. They must outlive the engine's, because bulk writes are
/// materialized after its commit has failed.
pub fn reset() {
    FILES.with_borrow_mut(|files| *files = Files::default());
}

/// Computes the row IDs of a batch from its file name and row number columns.
pub fn of_batch(names: &ArrayRef, positions: &ArrayRef) -> Result<Vec<u64>> {
    let positions = positions.as_primitive::<Int64Type>();
    let names = names.as_string::<i32>();
    let mut last: Option<(&str, u64)> = None;
    let mut out = Vec::with_capacity(names.len());
    for i in 0..names.len() {
        let name = names.value(i);
        let number = match last {
            Some((known, number)) if known == name => number,
            _ => number_of(name)?,
        };
        last = Some((name, number));
        out.push(pack(number, positions.value(i))?);
    }
    Ok(out)
}

/// Returns the ID of a row in a data file.
pub fn of_file(name: &str, position: i64) -> Result<u64> {
    pack(number_of(name)?, position)
}

pub fn is_in_file(id: u64) -> bool {
    id & IS_DELTA == 0
}

pub fn pack(file: u64, position: i64) -> Result<u64> {
    if position >> POSITION_BITS != 0 {
        return Err(too_large(format!("a data file has more than {} rows", 1u64 << POSITION_BITS)));
    }
    Ok(file << POSITION_BITS | position as u64)
}

pub fn number_of(name: &str) -> Result<u64> {
    FILES.with_borrow_mut(|files| {
        if let Some(number) = files.numbers.get(name) {
            return Ok(*number);
        }
        if files.names.len() >= FILES_MAX {
            return Err(too_large(format!("the transaction touches more than {FILES_MAX} data files")));
        }
        let number = files.names.len() as u64;
        files.names.push(name.to_owned());
        files.numbers.insert(name.to_owned(), number);
        Ok(number)
    })
}

fn too_large(what: String) -> Error {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: cannot assign row IDs: {what}"),
        "Compact the table, or change it in smaller steps.",
    )
}

/// Calls `f` with the file name and the position that a row ID encodes.
pub fn resolve<T>(id: u64, f: impl FnOnce(&str, i64) -> T) -> T {
    FILES.with_borrow(|files| {
        let name = files.names.get((id >> POSITION_BITS) as usize).map_or("", String::as_str);
        f(name, (id & ((1 << POSITION_BITS) - 1)) as i64)
    })
}

/// Returns the row ID of a delta row. This limits a delta to 2³¹ pages, or 16 TiB.
pub fn of_delta(at: pg_sys::ItemPointerData) -> u64 {
    IS_DELTA | from_item_pointer(at)
}

/// Reverses [`of_delta`]. Returns `None` for a row in a data file.
pub fn delta_tid(id: u64) -> Option<pg_sys::ItemPointerData> {
    (!is_in_file(id)).then(|| to_item_pointer(id & !IS_DELTA))
}

/// Packs a row ID into a ctid.
pub fn to_item_pointer(id: u64) -> pg_sys::ItemPointerData {
    pg_sys::ItemPointerData {
        ip_blkid: pg_sys::BlockIdData { bi_hi: (id >> 32) as u16, bi_lo: (id >> 16) as u16 },
        ip_posid: id as u16,
    }
}

/// Unpacks a row ID from a ctid.
pub fn from_item_pointer(at: pg_sys::ItemPointerData) -> u64 {
    u64::from(at.ip_blkid.bi_hi) << 32 | u64::from(at.ip_blkid.bi_lo) << 16 | u64::from(at.ip_posid)
}
