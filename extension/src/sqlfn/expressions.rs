//! Prepares the stored expressions of a table for the queries that ColdFront's SQL builds from them.

use pgrx::{pg_extern, pg_sys};

use crate::pg::{catalog, named_operators, node};

/// Applies [`named_operators::of`] to a stored expression, or to a member of a stored list of them. SQL declares the
/// argument as a `pg_node_tree`, which only PostgreSQL can make.
#[pg_extern]
fn _with_named_operators(tree: &str, member: i32) -> Option<String> {
    // SAFETY: the text is that of a node tree, and only a list is read as one.
    unsafe {
        let mut expression = pg_sys::stringToNode(node::c_string(tree)).cast::<pg_sys::Node>();
        if let Some(list) = node::cast(expression, pg_sys::NodeTag::T_List) {
            expression = *node::members(list).get(usize::try_from(member).ok()?.checked_sub(1)?)?;
        }
        Some(catalog::text(pg_sys::nodeToString(named_operators::of(expression).cast())))
    }
}
