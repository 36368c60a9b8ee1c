//! The hook for each node of EXPLAIN, which is new in PostgreSQL 18.

use pgrx::pg_sys;

pub type ExplainNodeHook = unsafe extern "C-unwind" fn(
    *mut pg_sys::PlanState,
    *mut pg_sys::List,
    *const std::ffi::c_char,
    *const std::ffi::c_char,
    *mut pg_sys::ExplainState,
);

/// Lets EXPLAIN call `hook` for each node, and returns the previous hook. This has no effect before PostgreSQL 18.
///
/// # Safety
/// The process is the postmaster, which is preloading libraries.
#[cfg_attr(not(feature = "pg18"), allow(unused_variables))]
pub unsafe fn install_explain_node_hook(hook: ExplainNodeHook) -> Option<ExplainNodeHook> {
    #[cfg(feature = "pg18")]
    // SAFETY: the postmaster has a single thread.
    return unsafe { (&raw mut pg_sys::explain_per_node_hook).replace(Some(hook)) };
    #[cfg(not(feature = "pg18"))]
    return None;
}
