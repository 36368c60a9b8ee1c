//! Short-lived memory contexts.

use std::ffi::CStr;

use pgrx::{PgMemoryContexts, pg_sys};

/// Runs `f` in a memory context of its own. The executor calls these callbacks in one that lasts for the whole statement.
pub fn in_temporary_context<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: the callers return no pointer into the context. After an error, its parent frees it.
    unsafe {
        // `PgMemoryContexts::new` would leave a copy of the name in the parent, once for each row.
        let context = child_of(pg_sys::CurrentMemoryContext, c"coldfront row");
        let result = PgMemoryContexts::For(context).switch_to(|_| f());
        pg_sys::MemoryContextDelete(context);
        result
    }
}

/// # Safety
/// `parent` is a live context.
pub unsafe fn child_of(parent: pg_sys::MemoryContext, name: &'static CStr) -> pg_sys::MemoryContext {
    // SAFETY: the name outlives the context.
    unsafe { pg_sys::AllocSetContextCreateInternal(parent, name.as_ptr(), 0, 8 << 10, 1 << 20) }
}
