//! Copies the rows of a plan node to an input of the engine. This loop runs for each heap row of a report.

use coldfront_core::allocator;
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use crate::{
    convert::KEPT_BUFFER_BYTES,
    engine::row_batches::RowBatches,
    error::{Error, Result},
    pg::{executor, handles::Slot, tree::Tree},
};

struct Destination<'a> {
    rows: &'a mut RowBatches,
    /// The memory for the conversion of one row.
    scratch: pg_sys::MemoryContext,
    error: Option<Error>,
}

/// Returns false if it has stopped at a value that the engine cannot represent.
///
/// # Safety
/// The node is initialized, and returns the columns of `rows` in their order.
pub unsafe fn all_rows(plan: Tree<pg_sys::PlanState>, rows: &mut RowBatches) -> Result<bool> {
    allocator::keep_buffers(KEPT_BUFFER_BYTES);
    let scratch = PgMemoryContexts::new("coldfront heap row");
    let columns = rows.targets().len() as i16;
    let mut destination = Destination { rows, scratch: scratch.value(), error: None };
    // SAFETY: the loop holds no value with a destructor, and `add` turns a panic into an ERROR. One boundary can therefore
    // serve all rows, instead of one for each call of PostgreSQL.
    unsafe {
        pg_sys::ffi::pg_guard_ffi_boundary(|| {
            while let Some(row) = executor::next_row(plan) {
                // Reading the last column deforms all of them.
                executor::value_of(row, columns);
                if !add(&raw mut destination, row) {
                    break;
                }
            }
        });
    }
    match destination.error {
        None => Ok(true),
        Some(error) if error.sqlstate().starts_with("22") => Ok(false),
        Some(error) => Err(error),
    }
}

/// Returns false after an error, which it leaves in the destination.
#[pg_guard]
unsafe extern "C-unwind" fn add(destination: *mut Destination<'_>, row: Slot<'_>) -> bool {
    // SAFETY: the batches copy the values, so nothing refers to the scratch memory after the row has been added.
    unsafe {
        let Destination { rows, scratch, error } = &mut *destination;
        let caller = std::ptr::replace(&raw mut pg_sys::CurrentMemoryContext, *scratch);
        row.deform_all();
        if let Err(failure) = rows.add_values(|number| row.value((number as usize).checked_sub(1)?)) {
            *error = Some(failure);
        }
        pg_sys::CurrentMemoryContext = caller;
        if !(**scratch).isReset {
            pg_sys::MemoryContextReset(*scratch);
        }
        error.is_none()
    }
}
