//! Renames a node in the text format of EXPLAIN.
//!
//! PostgreSQL names a node after its implementation, as in `Foreign Scan on "public.tickets"`, and has no hook to change
//! that. When it calls the node's callback, however, that heading is still in its buffer, where this module replaces it.
//! If the expected text is not there, the heading stays as it is.

use pgrx::pg_sys;

use crate::pg::{
    catalog,
    tree::{List, Tree},
};

/// Quotes a name only if SQL requires that, as PostgreSQL does in its headings.
pub fn quoted(name: &str) -> String {
    pgrx::spi::quote_identifier(name)
}

/// Replaces the name and the relation of the current node, and keeps its alias and its figures.
///
/// # Safety
/// `state` is the argument of a running EXPLAIN callback.
pub unsafe fn replace(state: *mut pg_sys::ExplainState, scan: Tree<pg_sys::Plan>, heading: &str) {
    // SAFETY: the buffer has `len` bytes, and the part that is kept is copied before the buffer changes.
    unsafe {
        let (buffer, former) = ((*state).str_, standard_heading(scan, List::new((*state).rtable), (*state).verbose));
        let output = std::slice::from_raw_parts((*buffer).data.cast::<u8>(), (*buffer).len as usize);
        let Some(start) = find(output, &former) else { return };
        let tail = [heading.as_bytes(), &output[start + former.len()..]].concat();
        (*buffer).len = start as i32;
        pg_sys::appendBinaryStringInfo(buffer, tail.as_ptr().cast(), tail.len() as i32);
    }
}

/// Returns what PostgreSQL has printed for a node, up to its alias.
fn standard_heading(scan: Tree<pg_sys::Plan>, entries: List<pg_sys::RangeTblEntry>, is_verbose: bool) -> String {
    let name = match scan.downcast::<pg_sys::CustomScan>() {
        Some(custom) => format!("Custom Scan ({})", custom.provider().to_string_lossy()),
        None => "Foreign Scan".to_owned(),
    };
    let Some(index) = scan.scanned_entry() else { return name };
    let (schema, table) = catalog::schema_and_name(entries.at(index as usize - 1).relid());
    match is_verbose {
        true => format!("{name} on {}.{}", quoted(&schema), quoted(&table)),
        false => format!("{name} on {}", quoted(&table)),
    }
}

/// Finds the last occurrence of a heading that begins its line. The same words could be in a string of the node's filter.
fn find(output: &[u8], heading: &str) -> Option<usize> {
    let begins_line = |at: usize| {
        let before = output[..at].rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        matches!(before.trim_ascii_start(), b"" | b"->  " | b"Parallel " | b"->  Parallel ")
    };
    (0..output.len()).rev().find(|at| output[*at..].starts_with(heading.as_bytes()) && begins_line(*at))
}
