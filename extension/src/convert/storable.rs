//! Rejects a row that the lake cannot store, because it would make every drain of its table fail.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::{frame::BATCH_TARGET_BYTES, types::ColumnType};
use pgrx::pg_sys;

use super::{
    row,
    target::{Target, targets},
    write::Column,
};
use crate::{
    error::Result,
    pg::{
        handles::{Rel, Slot},
        inval,
    },
};

/// The converters of a table's columns, whose output is discarded.
struct Converters {
    /// The value of [`inval::changes`] for which they are valid.
    changes: u64,
    targets: Vec<Target>,
    columns: Vec<Column>,
    bytes: usize,
}

thread_local! {
    static KNOWN: RefCell<HashMap<pg_sys::Oid, Converters>> = RefCell::default();
}

/// Returns the approximate size of the row.
pub fn check(table: Rel<'_>, slot: Slot<'_>) -> Result<u64> {
    use ColumnType::{Bool, Int2, Int4, Int8, Uuid};
    let changes = inval::changes();
    // An error leaves the converters unusable, so they are put back only after a success.
    let known = KNOWN.with_borrow_mut(|all| all.remove(&table.oid())).filter(|known| known.changes == changes);
    let mut known = match known {
        Some(known) => known,
        None => {
            let mut fallible = targets(table, |_| true)?;
            fallible.retain(|c| c.attribute > 0 && !matches!(c.ty, Bool | Int2 | Int4 | Int8 | Uuid));
            let columns = fallible.iter().map(|c| Column::new(c.ty, &c.name)).collect();
            Converters { changes, targets: fallible, columns, bytes: 0 }
        }
    };
    slot.deform_all();
    let values = known.targets.iter().map(|target| target.value_in(slot));
    // SAFETY: each converter was created for its target, which checks the type of its value.
    let bytes = unsafe { row::append(&mut known.columns, values) }? + size_of::<u64>() * slot.descriptor().count();
    known.bytes += bytes;
    if known.bytes < BATCH_TARGET_BYTES / 16 {
        KNOWN.with_borrow_mut(|all| all.insert(table.oid(), known));
    }
    Ok(bytes as u64)
}
