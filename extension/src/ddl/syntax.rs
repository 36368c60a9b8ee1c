//! Parses SQL, and finds the relations that raw statements name.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, Oid, RVROption::RVR_MISSING_OK, RangeVar};

use crate::pg::{
    node, privilege, syscache,
    tree::{List, Tree, or_null},
};

/// Resolves a name without locking the relation. Returns `InvalidOid` if there is no name or no such relation.
///
/// PostgreSQL resolves the name again, and may then find another relation. No right may rest on the two being the same: a
/// handler checks the user's privilege on this OID before it does privileged work, and [`super::guard::rights`] has the refusals.
pub fn resolve<'a>(range: impl Into<Option<Tree<'a, RangeVar>>>) -> Oid {
    range.into().map_or(pg_sys::InvalidOid, |range| look_up(range, pg_sys::NoLock, RVR_MISSING_OK))
}

/// Like [`resolve`], but also returns `InvalidOid` unless the current user owns the relation.
pub fn resolve_owned<'a>(range: impl Into<Option<Tree<'a, RangeVar>>>) -> Oid {
    let relation = resolve(range);
    let is_owned = syscache::class(relation)
        .is_some_and(|class| privilege::has_privileges_of(privilege::current_user(), class.relowner));
    if is_owned { relation } else { pg_sys::InvalidOid }
}

/// Resolves a name and locks the relation, or raises an error if it does not exist.
pub fn require(range: Tree<RangeVar>, lock: u32) -> Oid {
    look_up(range, lock, 0)
}

fn look_up(range: Tree<RangeVar>, lock: u32, flags: u32) -> Oid {
    // SAFETY: the name is valid, and the callback is optional.
    unsafe { pg_sys::RangeVarGetRelidExtended(range.as_ptr(), lock as i32, flags, None, null_mut()) }
}

/// Returns the relation names in a raw query, including references to WITH queries.
pub fn range_vars<'a>(query: impl Into<Option<Tree<'a>>>) -> Vec<Tree<'a, RangeVar>> {
    nodes(query).into_iter().filter_map(Tree::downcast).collect()
}

/// Returns all nodes of a raw query.
pub fn nodes<'a>(query: impl Into<Option<Tree<'a>>>) -> Vec<Tree<'a>> {
    // SAFETY: the nodes belong to the tree, and the walk raises an error for one that is not raw.
    unsafe { node::raw_nodes(or_null(query.into())).into_iter().map(|found| Tree::new(found)).collect() }
}

/// Parses SQL in the current memory context. The result has the lifetime of the tree for which it is made.
pub fn parse<'a, T>(_beside: Tree<'a, T>, text: &str) -> List<'a, pg_sys::RawStmt> {
    // SAFETY: the parser returns a list of nodes, and the handle vouches for the memory context.
    unsafe { List::new(pg_sys::raw_parser(node::c_string(text), pg_sys::RawParseMode::RAW_PARSE_DEFAULT)) }
}

/// Returns the columns that a COPY lists.
pub fn listed_columns(copy: Tree<pg_sys::CopyStmt>) -> Vec<String> {
    copy.attlist().iter().map(|name| name.sval()).collect()
}

/// Returns the extensions that a DROP EXTENSION names.
pub fn extension_names(drop: Tree<pg_sys::DropStmt>) -> Vec<String> {
    drop.objects().iter().map(|name| name.expect_kind::<pg_sys::String>().sval()).collect()
}
