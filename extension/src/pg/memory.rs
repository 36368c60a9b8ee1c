//! Short-lived memory contexts.

use pgrx::PgMemoryContexts;

/// Runs `f` in a memory context of its own. The executor calls these callbacks in one that lasts for the whole statement.
pub fn in_temporary_context<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: the callers return no pointer into the context.
    unsafe { PgMemoryContexts::new("coldfront row").switch_to(|_| f()) }
}
