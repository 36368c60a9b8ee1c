//! Prepares the stored expressions of a table for the queries that ColdFront's SQL builds from them.

use pgrx::{pg_extern, pg_sys};

use crate::pg::{catalog, named_operators, node};

/// Returns a stored expression, or a member of a stored list of them, optionally after [`named_operators::of`]. SQL declares
/// the argument as a `pg_node_tree`, which only PostgreSQL can make.
#[pg_extern]
fn _expression_at(tree: &str, member: i32, names_operators: bool) -> Option<String> {
    // SAFETY: the text is that of a node tree, and only a list is read as one.
    unsafe {
        let stored = pg_sys::stringToNode(node::c_string(tree)).cast::<pg_sys::Node>();
        let all = node::cast(stored, pg_sys::NodeTag::T_List).map_or(vec![stored], |list| node::members(list));
        let expression = *all.get(usize::try_from(member).ok()?.checked_sub(1)?)?;
        let expression = if names_operators { named_operators::of(expression) } else { expression };
        Some(catalog::text(pg_sys::nodeToString(expression.cast())))
    }
}
