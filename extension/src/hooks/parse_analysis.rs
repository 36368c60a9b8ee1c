//! The parse analysis hook, which completes statements that use the rows of raw SQL, and adjusts the queries of pg_dump.

use pgrx::pg_sys;

use crate::{
    ddl::guard::{search_path, views},
    delta::heap_part,
    dump::dump_catalogs,
    pg::{gate, tree::Tree, triggers},
    pushdown::raw_calls::values,
    rollup,
};

static mut PREVIOUS: pg_sys::post_parse_analyze_hook_type = None;

unsafe extern "C-unwind" fn analyzed(
    pstate: *mut pg_sys::ParseState,
    query: *mut pg_sys::Query,
    jumble: *mut pg_sys::JumbleState,
) {
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged.
    unsafe {
        if let Some(previous) = PREVIOUS {
            previous(pstate, query, jumble);
        }
        let query = Tree::new(query);
        search_path::refuse(pstate, query);
        values::after_analysis(pstate, query);
        if heap_part::is_in_dump() {
            dump_catalogs::analyzed(pstate, query);
        }
        if views::is_target(query) {
            views::before_write(query);
        }
        if gate::is_analyzing((*pstate).p_sourcetext) {
            gate::after_analysis(query, rollup::access::is_withheld_from_work);
        } else if triggers::are_disabled() && (query.result_relation() != 0 || query.has_modifying_cte()) {
            gate::check::before_write((*pstate).p_sourcetext);
        }
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS = pg_sys::post_parse_analyze_hook;
        pg_sys::post_parse_analyze_hook = Some(analyzed);
    }
}
