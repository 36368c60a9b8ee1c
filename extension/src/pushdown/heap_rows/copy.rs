//! Copies the rows of a plan node to an input of the engine. A sequential scan is read [a page at a
//! time](super::page_copy), and any other node row by row.

use coldfront_core::allocator;
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::page_copy::PageCopy;
use crate::{
    convert::KEPT_BUFFER_BYTES,
    engine::row_batches::RowBatches,
    error::{Error, Result},
    pg::{executor, handles::Slot, tree::Tree},
    scan::pages::PlainScan,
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
    // SAFETY: the condition is the same.
    is_complete(|| unsafe { copy(plan, rows) })
}

/// Runs a copy. Returns false if it has stopped at a value that the engine cannot represent.
pub fn is_complete<T>(copy: impl FnOnce() -> Result<T>) -> Result<bool> {
    allocator::keep_buffers(KEPT_BUFFER_BYTES);
    match copy() {
        Err(error) if error.sqlstate().starts_with("22") => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

/// Returns the children of an Append that runs each of them once, in one process or in several.
pub fn partitions(plan: Tree<pg_sys::PlanState>) -> Option<impl Iterator<Item = Tree<pg_sys::PlanState>>> {
    // SAFETY: the node is initialized, and the state of its pruning is null or valid.
    let (append, pruning) = unsafe {
        let append = &*plan.downcast::<pg_sys::AppendState>()?.as_ptr();
        (append, append.as_prune_state.as_ref())
    };
    let chooses = append.as_nasyncplans > 0 || pruning.is_some_and(|it| it.do_exec_prune);
    plan.appended().filter(|_| !chooses)
}

/// Returns the number of rows.
///
/// # Safety
/// As for [`all_rows`].
unsafe fn copy(plan: Tree<pg_sys::PlanState>, rows: &mut RowBatches) -> Result<u64> {
    let children = partitions(plan).filter(|_| !plan.plan().parallel_aware());
    let pages = PlainScan::of(plan).and_then(|scan| Some((scan.pages()?, PageCopy::of(scan)?)));
    // SAFETY: this does what `ExecProcNode` does around the work of a node. The children of an Append have its columns.
    unsafe {
        if children.is_none() && pages.is_none() {
            return row_by_row(plan, rows);
        }
        if !(*plan.as_ptr()).chgParam.is_null() {
            plan.rescan();
        }
        let counts = (*plan.as_ptr()).instrument;
        counts.as_mut().into_iter().for_each(|counts| pg_sys::InstrStartNode(counts));
        let copied = match pages {
            Some((pages, copy)) => copy.run(&|| pages.next(), rows),
            None => children.into_iter().flatten().try_fold((0, 0), |(sum, _), it| Ok((sum + copy(it, rows)?, 0))),
        };
        if let Some(counts) = counts.as_mut() {
            let (returned, discarded) = copied.as_ref().copied().unwrap_or_default();
            counts.nfiltered1 += discarded as f64;
            pg_sys::InstrStopNode(counts, returned as f64);
        }
        copied.map(|(returned, _)| returned)
    }
}

/// # Safety
/// As for [`all_rows`].
unsafe fn row_by_row(plan: Tree<pg_sys::PlanState>, rows: &mut RowBatches) -> Result<u64> {
    let scratch = PgMemoryContexts::new("coldfront heap row");
    let (columns, mut count) = (rows.targets().len() as i16, 0);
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
                count += 1;
            }
        });
    }
    destination.error.map_or(Ok(count), Err)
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
