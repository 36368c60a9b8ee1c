//! Prepares the stored expressions of a table for the queries that ColdFront's SQL builds from them.

use coldfront_core::sqlstate;
use pgrx::{pg_extern, pg_sys};

use crate::{
    catalog::stable_names,
    error::Error,
    pg::{catalog, exact_text, named_operators, node, privilege, tree::Tree},
};

/// Returns a stored expression, or a member of a stored list of them, optionally after [`named_operators::of`].
///
/// # Safety
/// `tree` is a stored tree, as the type `pg_node_tree` guarantees to SQL.
#[pg_extern]
unsafe fn _expression_at(tree: &str, member: i32, names_operators: bool) -> Option<String> {
    // SAFETY: the text is that of a node tree, and only a list is read as one.
    unsafe {
        let stored = pg_sys::stringToNode(node::c_string(tree)).cast::<pg_sys::Node>();
        let all = node::cast::<pg_sys::List>(stored).map_or(vec![stored], |list| node::members(list));
        let expression = *all.get(usize::try_from(member).ok()?.checked_sub(1)?)?;
        let expression = Tree::optional(expression);
        Some(Tree::serialize(if names_operators { expression.map(named_operators::of) } else { expression }))
    }
}

/// Returns true, or raises an error if the text of a stored expression of `table` would now call other code.
///
/// # Safety
/// `tree` is a stored tree, as the type `pg_node_tree` guarantees to SQL.
#[pg_extern]
unsafe fn _require_exact_text(tree: &str, table: pg_sys::Oid) -> bool {
    stable_names::keep();
    // SAFETY: the text is that of a node tree.
    let stored = unsafe { Tree::optional(pg_sys::stringToNode(node::c_string(tree)).cast::<pg_sys::Node>()) };
    if let Some(change) = stored.and_then(|it| privilege::as_bootstrap_superuser(|| exact_text::first_change(it))) {
        let name = catalog::qualified_name(table);
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!("coldfront: the {change} in the definition of {name} would now call other code"),
            "Drop the cast, function or operator that was added later, or define the constraint, index or column again.",
        )
        .raise();
    }
    true
}

/// Prints the WHEN condition of a trigger after [`named_operators::of`], or returns NULL if that changes nothing.
/// `pg_get_expr` cannot do this, because the condition refers to two rows.
///
/// # Safety
/// `tree` is a stored tree, as the type `pg_node_tree` guarantees to SQL.
#[pg_extern]
unsafe fn _trigger_condition(tree: &str, table: pg_sys::Oid) -> Option<String> {
    // SAFETY: the text is that of an expression, whose range table entries 1 and 2 are the old and the new row.
    unsafe {
        let stored = pg_sys::stringToNode(node::c_string(tree)).cast::<pg_sys::Node>();
        let stored = Tree::optional(stored)?;
        let named = Some(named_operators::of(stored)).filter(|named| !named.equals(stored))?.as_ptr();
        let (names, plan) = (["old", "new"].map(node::c_string), node::make::<pg_sys::PlannedStmt>());
        (*plan).rtable = node::list(names.map(|name| {
            let entry = node::make::<pg_sys::RangeTblEntry>();
            ((*entry).relid, (*entry).eref) = (table, pg_sys::makeAlias(name, std::ptr::null_mut()));
            entry
        }));
        let context = pg_sys::deparse_context_for_plan_tree(plan, node::list(names));
        Some(catalog::text(pg_sys::deparse_expression(named, context, true, false)))
    }
}
