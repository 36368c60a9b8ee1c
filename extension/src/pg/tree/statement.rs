//! Interprets the parts of utility statements, and builds the names and options in them.

use std::{
    ffi::{CStr, c_char},
    ptr::null_mut,
};

use pgrx::pg_sys::{self, DefElem, Oid, RangeVar};

use super::{
    build::Builder,
    field::Field,
    handle::{Tree, or_null},
    list::List,
};
use crate::pg::{catalog, node::c_string};

/// Unlike a `String`, this form preserves a name in any encoding, so it can be passed back to PostgreSQL.
impl Field<*mut c_char> for &CStr {
    unsafe fn from_raw(raw: *mut c_char) -> Self {
        assert!(!raw.is_null(), "a required name is present");
        // SAFETY: a name in a valid node is a C string that lives as long as the node.
        unsafe { CStr::from_ptr(raw) }
    }
}

impl<'a> Tree<'a> {
    /// Converts the list of names by which a statement such as DROP or COMMENT refers to a relation.
    pub fn to_range_var(self) -> Tree<'a, RangeVar> {
        let names = self.as_list().filter(|names| names.iter().all(Tree::is::<pg_sys::String>));
        let names = names.expect("a relation has a list of names");
        // SAFETY: the list holds String nodes.
        unsafe { Tree::new(pg_sys::makeRangeVarFromNameList(names.as_ptr())) }
    }

    /// Returns a CREATE TABLE, or the part that a CREATE FOREIGN TABLE shares with it. That part keeps its own tag.
    pub fn as_table_creation(self) -> Option<Tree<'a, pg_sys::CreateStmt>> {
        let is_creation = self.is::<pg_sys::CreateStmt>() || self.is::<pg_sys::CreateForeignTableStmt>();
        // SAFETY: a CreateForeignTableStmt begins with a CreateStmt.
        is_creation.then(|| unsafe { Tree::new(self.as_ptr().cast()) })
    }
}

impl<'a> Tree<'a, pg_sys::AlterTableCmd> {
    /// Returns the options of SET (…) or RESET (…).
    pub fn options(self) -> List<'a, DefElem> {
        // SAFETY: the definition is null or a node, and the handle checks its tag and those of the elements.
        unsafe { List::new(or_null(self.def()).cast()) }
    }
}

impl Tree<'_, DefElem> {
    /// Returns the value as text, or raises an error if there is none.
    pub fn text(self) -> String {
        // SAFETY: the function returns a C string or raises an error.
        unsafe { catalog::text(pg_sys::defGetString(self.as_ptr())) }
    }

    /// Returns true for an option without a value, and raises an error for a value that is not boolean.
    pub fn is_true(self) -> bool {
        // SAFETY: the function checks the kind of the value.
        unsafe { pg_sys::defGetBoolean(self.as_ptr()) }
    }
}

impl Tree<'_, pg_sys::RoleSpec> {
    /// Looks up the role, or raises an error if it does not exist.
    pub fn oid(self) -> Oid {
        // SAFETY: the node is valid.
        unsafe { pg_sys::get_rolespec_oid(self.as_ptr(), false) }
    }
}

impl Tree<'_, pg_sys::TypeName> {
    /// Looks up the type and its modifier, or raises an error if it does not exist.
    pub fn resolve(self) -> (Oid, i32) {
        let (mut ty, mut typmod) = (pg_sys::InvalidOid, -1);
        // SAFETY: the out-pointers are valid, and the parser's state is optional.
        unsafe { pg_sys::typenameTypeIdAndMod(null_mut(), self.as_ptr(), &raw mut ty, &raw mut typmod) };
        (ty, typmod)
    }
}

impl Tree<'_, RangeVar> {
    /// Returns the schema in which a relation of this name would be created.
    pub fn creation_schema(self) -> Oid {
        // SAFETY: the node is valid.
        unsafe { pg_sys::RangeVarGetCreationNamespace(self.as_ptr()) }
    }
}

impl<'a> Builder<'a> {
    pub fn range_var(self, schema: &str, name: &str) -> Tree<'a, RangeVar> {
        // SAFETY: both names are allocated in the current memory context, like the node.
        unsafe { Tree::new(pg_sys::makeRangeVar(c_string(schema), c_string(name), -1)) }
    }

    pub fn option(self, name: &str, value: &str) -> Tree<'a, DefElem> {
        // SAFETY: both strings are allocated in the current memory context, like the nodes.
        unsafe { Tree::new(pg_sys::makeDefElem(c_string(name), pg_sys::makeString(c_string(value)).cast(), -1)) }
    }
}
