//! The parse analysis hook, which redirects writes from a tiered table's view to its hot table.

use pgrx::pg_sys;

use crate::tier::target;

static mut PREVIOUS: pg_sys::post_parse_analyze_hook_type = None;

/// Called for every statement, so it decides before it does anything. No Rust value lives across the call of the
/// previous hook, which may leave by a long jump.
unsafe extern "C-unwind" fn analyzed(
    pstate: *mut pg_sys::ParseState,
    query: *mut pg_sys::Query,
    jumble: *mut pg_sys::JumbleState,
) {
    // SAFETY: the arguments are those of this call.
    unsafe {
        if let Some(previous) = PREVIOUS {
            previous(pstate, query, jumble);
        }
        if target::may_write_to_view(query) {
            target::redirect_all(query);
        }
    }
}

pub fn install() {
    // SAFETY: runs once, while libraries are preloaded, before any statement.
    unsafe {
        PREVIOUS = pg_sys::post_parse_analyze_hook;
        pg_sys::post_parse_analyze_hook = Some(analyzed);
    }
}
