//! What the rows that the archiver inserts need in addition to those of other direct writes.

use coldfront_core::{allocator, cpu_yield::CpuYield};
use pgrx::pg_sys;

use crate::{
    convert::KEPT_BUFFER_BYTES,
    error::{Error, Result},
    pg::{catalog, handles::Slot, io},
    txn::row_sender::RowSender,
};

/// Number of rows between opportunities to yield the CPU.
const ROWS_PER_YIELD: u64 = 64;
/// An error identifies a row by this many of its leading values, skipping those longer than this.
const SHOWN_VALUES_MAX: usize = 8;
const SHOWN_VALUE_MAX_BYTES: usize = 64;

/// The state of one INSERT into the cold tier of a table that is tiered by partitions.
pub struct ArchivedRows {
    rows: u64,
    cpu_yield: CpuYield,
}

impl ArchivedRows {
    pub fn new() -> Self {
        allocator::keep_buffers(KEPT_BUFFER_BYTES);
        Self { rows: 0, cpu_yield: CpuYield::begin() }
    }

    /// Sends a row. An export is background work, so it regularly lets the application's sessions have the CPU.
    pub fn add(&mut self, sender: &mut RowSender, slot: Slot<'_>) -> Result<()> {
        sender.add(slot).map_err(|error| with_row(error, slot))?;
        self.rows += 1;
        if self.rows.is_multiple_of(ROWS_PER_YIELD) {
            self.cpu_yield.offer();
        }
        Ok(())
    }
}

/// Adds the row's leading values to the error of a value that the lake cannot store, so that an operator can find the row
/// from the archiver's log.
fn with_row(mut error: Error, slot: Slot<'_>) -> Error {
    let Error::Refused { sqlstate, message, .. } = &mut error else { return error };
    // These are the classes of data exceptions and of exceeded limits.
    if !(sqlstate.starts_with("22") || sqlstate.starts_with("54")) {
        return error;
    }
    let show = |column: &pg_sys::FormData_pg_attribute| {
        let value = slot.column(column.attnum)?;
        // SAFETY: the value has the type of its column.
        unsafe {
            let is_short = column.attlen != -1 || pg_sys::toast_raw_datum_size(value) <= SHOWN_VALUE_MAX_BYTES;
            is_short.then(|| format!("{} = {}", catalog::name(&column.attname), io::output(value, column.atttypid)))
        }
    };
    let shown: Vec<String> = slot.descriptor().attributes().filter_map(show).take(SHOWN_VALUES_MAX).collect();
    message.push_str(&format!("; the failing row has {}", shown.join(", ")));
    error
}
