//! Keeps applications from reading the size zero for a table that may have cold rows.
//!
//! Programs that copy a table in [ranges of blocks](crate::table::system_columns::ctid_ranges) skip one that has none. The
//! planner therefore replaces the calls of PostgreSQL's size functions with one that counts block 0, where the cold rows have
//! their place. A stored empty page would not do: every truncation, rewrite and restore would have to write it again, and
//! the extension relies on a heap part without pages being empty.

use std::ffi::c_char;

use pgrx::{pg_guard, pg_sys};

use super::shown_catalogs;
use crate::pg::{
    catalog, functions, own_code,
    tree::{Step, Tree, Walk},
    tuples::{self, Row},
};

pub const SIZE_FUNCTIONS: [u32; 4] = [
    pg_sys::F_PG_RELATION_SIZE_REGCLASS,
    pg_sys::F_PG_RELATION_SIZE_REGCLASS_TEXT,
    pg_sys::F_PG_TABLE_SIZE,
    pg_sys::F_PG_TOTAL_RELATION_SIZE,
];

/// A longer text may be a script, which must not be searched for each of its statements.
const SEARCHED_BYTES_MAX: usize = 1024;

/// A cheap test of whether a statement may call one of the functions. One with a view has more than its text shows, and
/// the body of an SQL function may have no text.
///
/// # Safety
/// The text is null or a C string.
pub unsafe fn may_apply(statement: Tree<pg_sys::Query>, text: *const c_char) -> bool {
    if text.is_null() || shown_catalogs::may_apply(statement) {
        return true;
    }
    // SAFETY: no byte after the terminator is read.
    let bytes = unsafe {
        let length = (0..SEARCHED_BYTES_MAX).take_while(|at| *text.add(*at) != 0).count();
        std::slice::from_raw_parts(text.cast::<u8>(), length)
    };
    [0, SEARCHED_BYTES_MAX].contains(&bytes.len()) || bytes.windows(5).any(|part| part.eq_ignore_ascii_case(b"_size"))
}

pub fn has_calls(query: Tree<pg_sys::Query>) -> bool {
    let is_size = |call: Tree<pg_sys::FuncExpr>| SIZE_FUNCTIONS.contains(&call.funcid().to_u32());
    query.has_node(|found| found.downcast().is_some_and(is_size))
}

/// Whether an SQL function may call one of them. The planner would inline it only after [`apply`] has run.
#[pg_guard]
pub extern "C-unwind" fn must_not_inline(function: pg_sys::Oid) -> bool {
    let calls_one = |row: &Row| {
        let text = |column: u32| row.text(column as i16).unwrap_or_default();
        let (source, tree) = (text(pg_sys::Anum_pg_proc_prosrc).to_lowercase(), text(pg_sys::Anum_pg_proc_prosqlbody));
        ["pg_relation_size", "pg_table_size", "pg_total_relation_size"].iter().any(|name| source.contains(name))
            || SIZE_FUNCTIONS.iter().any(|id| tree.contains(&format!(":funcid {id} ")))
    };
    catalog::may_be_inlined(function)
        // SAFETY: the key of the cache is an OID.
        && unsafe { tuples::cached(pg_sys::SysCacheIdentifier::PROCOID, [function.into()], calls_one) } == Some(true)
        && !shown_catalogs::sees_stored_values()
}

#[pg_guard]
pub extern "C-unwind" fn apply(statement: Tree<pg_sys::Query>) {
    let mut calls = Vec::new();
    statement.walk(|found, _| {
        let call = found.downcast::<pg_sys::FuncExpr>();
        calls.extend(call.filter(|call| SIZE_FUNCTIONS.contains(&call.funcid().to_u32())));
        Step::Into
    });
    // The form with one argument is an SQL function that calls the other. It runs only if its own call has not been replaced,
    // but then hides the extension's function that has called it.
    let is_in_short_form =
        || own_code::innermost().is_some_and(|call| SIZE_FUNCTIONS.contains(&call.function.to_u32()));
    if calls.is_empty() || is_in_short_form() || shown_catalogs::sees_stored_values() {
        return;
    }
    let arguments = [pg_sys::OIDOID, pg_sys::REGCLASSOID, pg_sys::TEXTOID];
    // A database that has not been updated lacks the function.
    let Some(function) = functions::of_extension(c"_shown_size", &arguments) else { return };
    let build = statement.builder();
    // A node can be reached twice.
    for call in calls.into_iter().filter(|call| call.funcid() != function) {
        let fork = call.args().get(1).unwrap_or_else(|| build.text("main"));
        // SAFETY: the planner owns the statement. The function was found by its argument types, and returns a bigint too.
        unsafe {
            let original =
                pg_sys::makeConst(pg_sys::OIDOID, -1, pg_sys::InvalidOid, 4, call.funcid().into(), false, true);
            let arguments = build.list([Tree::new(original).node(), call.args().at(0), fork]);
            ((*call.as_ptr()).funcid, (*call.as_ptr()).args) = (function, arguments.as_ptr());
        }
    }
}
