//! The stream of batches that the engine returns for a scan.

use pgrx::{PgMemoryContexts, pg_sys};

use crate::error::Error;

#[derive(Default, Clone, Copy)]
pub struct ScanStats {
    pub rows: u64,
    pub bytes: u64,
    pub files: u64,
    pub files_known: bool,
    /// Whether the plan's shortcut was run, at least once; known at the end of a stream.
    pub shortcut: Option<bool>,
}

pub fn unreadable(error: &arrow_schema::ArrowError) -> Error {
    Error::EngineLost { cause: format!("The engine's rows could not be read: {error}.") }
}

/// A context for what input functions make for one batch.
///
/// # Safety
/// The executor's state.
pub unsafe fn batch_context(estate: *mut pg_sys::EState) -> PgMemoryContexts {
    // SAFETY: the caller's promise; the context goes with the executor's own.
    unsafe {
        PgMemoryContexts::For(pg_sys::AllocSetContextCreateInternal(
            (*estate).es_query_cxt,
            c"coldfront batch".as_ptr(),
            pg_sys::ALLOCSET_DEFAULT_MINSIZE as usize,
            pg_sys::ALLOCSET_DEFAULT_INITSIZE as usize,
            pg_sys::ALLOCSET_DEFAULT_MAXSIZE as usize,
        ))
    }
}
