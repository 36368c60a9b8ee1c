//! The TIDs of cold rows, which are never stored.
//!
//! The top bit of the block number is set, 18 bits identify the data file, and 28 bits hold the position. The offset is never
//! zero. A file's code is a hash of its name, so that a `ctid` keeps its meaning in a later transaction. If two files of one
//! transaction have the same hash, the second gets the next free code.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::sqlstate;
use pgrx::{itemptr, pg_sys};

use crate::{
    engine::{row_set, rowid},
    error::{Error, Result},
    pg::io,
};

const IS_COLD: u32 = 1 << 31;
const OFFSET_BITS: u32 = 15;
const BLOCK_BITS: u32 = 13;
/// The greatest code is unused, because it could produce the invalid block number.
const CODES: u32 = (1 << 18) - 1;

/// The ID of each file's first row, and its code.
#[derive(Default)]
struct Codes {
    of_file: HashMap<u64, u32>,
    files: HashMap<u32, u64>,
}

thread_local! {
    static KNOWN: RefCell<Codes> = RefCell::default();
}

pub fn reset() {
    KNOWN.take();
}

pub fn is_cold(tid: pg_sys::ItemPointerData) -> bool {
    itemptr::item_pointer_get_both(tid).0 & IS_COLD != 0
}

pub fn of_row(id: u64) -> Result<pg_sys::ItemPointerData> {
    let (file, position) = row_set::split(id);
    let code = KNOWN.with_borrow(|known| known.of_file.get(&file).copied()).map_or_else(|| assign_code(file), Ok)?;
    let mut tid = pg_sys::ItemPointerData::default();
    let offset = (position & ((1 << OFFSET_BITS) - 1)) as u16 + 1;
    itemptr::item_pointer_set_all(&mut tid, IS_COLD | code << BLOCK_BITS | position >> OFFSET_BITS, offset);
    Ok(tid)
}

fn assign_code(file: u64) -> Result<u32> {
    let first = (rowid::resolve(file, |name, _| io::hash(name.as_bytes())) % u64::from(CODES)) as u32;
    KNOWN.with_borrow_mut(|known| {
        let code = (first..CODES).chain(0..first).find(|code| !known.files.contains_key(code)).ok_or_else(|| {
            let message = format!("coldfront: the transaction touches more than {CODES} data files");
            Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Compact the table.")
        })?;
        known.of_file.insert(file, code);
        known.files.insert(code, file);
        Ok(code)
    })
}

/// Returns the ID of a cold row, unless this transaction has not read its file.
pub fn row(tid: pg_sys::ItemPointerData) -> Option<u64> {
    let (block, offset) = itemptr::item_pointer_get_both(tid);
    let file = KNOWN.with_borrow(|known| known.files.get(&((block & !IS_COLD) >> BLOCK_BITS)).copied())?;
    Some(file + u64::from((block & ((1 << BLOCK_BITS) - 1)) << OFFSET_BITS | u32::from(offset.checked_sub(1)?)))
}
