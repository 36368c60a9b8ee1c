//! Rejects a row that the lake cannot store, because it would make every drain of its table fail.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::{frame::BATCH_TARGET_BYTES, types::ColumnType};
use pgrx::pg_sys;

use super::{row, target::targets, write::Column};
use crate::{error::Result, pg::inval};

/// The converters of a table's columns, whose output is discarded.
struct Converters {
    /// The value of [`inval::changes`] for which they are valid.
    changes: u64,
    attributes: Vec<usize>,
    columns: Vec<Column>,
    bytes: usize,
}

thread_local! {
    static KNOWN: RefCell<HashMap<pg_sys::Oid, Converters>> = RefCell::default();
}

/// Returns the approximate size of the row.
///
/// # Safety
/// The table is open, and the slot has its row type.
pub unsafe fn check(table: pg_sys::Relation, slot: *mut pg_sys::TupleTableSlot) -> Result<u64> {
    use ColumnType::{Bool, Int2, Int4, Int8, Uuid};
    let changes = inval::changes();
    // SAFETY: the slot is deformed first, and each converter was created for the type of its attribute.
    unsafe {
        // An error leaves the converters unusable, so they are put back only after a success.
        let known = KNOWN.with_borrow_mut(|all| all.remove(&(*table).rd_id)).filter(|known| known.changes == changes);
        let mut known = match known {
            Some(known) => known,
            None => {
                let fallible = targets(table, |_| true)?
                    .into_iter()
                    .filter(|c| c.attribute > 0 && !matches!(c.ty, Bool | Int2 | Int4 | Int8 | Uuid));
                let (attributes, columns) =
                    fallible.map(|c| (c.attribute as usize - 1, Column::new(c.ty, c.name))).unzip();
                Converters { changes, attributes, columns, bytes: 0 }
            }
        };
        pg_sys::slot_getallattrs(slot);
        let values =
            known.attributes.iter().map(|at| (!*(*slot).tts_isnull.add(*at)).then(|| *(*slot).tts_values.add(*at)));
        let bytes = row::append(&mut known.columns, values)? + size_of::<u64>() * (*slot).tts_nvalid as usize;
        known.bytes += bytes;
        if known.bytes < BATCH_TARGET_BYTES / 16 {
            KNOWN.with_borrow_mut(|all| all.insert((*table).rd_id, known));
        }
        Ok(bytes as u64)
    }
}
