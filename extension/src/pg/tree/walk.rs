//! Searches and rewrites analyzed trees. PostgreSQL raises an error for any other node, such as a raw statement.

use std::ffi::c_void;

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, Query},
};

use super::{
    handle::{NodeStruct, Tree, or_null},
    list::{Element, List},
};
use crate::pg::{
    node::{self, Step},
    node_tags::Tagged,
};

/// A node, an optional node or a list. Nothing is found in `None` or in an empty list.
pub trait Walk<'a>: Copy {
    fn root(self) -> Option<Tree<'a>>;

    /// Visits the tree in preorder, passing each node and the number of queries that enclose it. Returns true if the
    /// visitor returns [`Step::Found`].
    fn walk(self, mut visit: impl FnMut(Tree<'a>, u32) -> Step) -> bool {
        // SAFETY: the tree is valid, and so is each node in it.
        unsafe { node::walk(or_null(self.root()), &mut |found, queries| visit(Tree::new(found), queries)) }
    }

    /// Whether any node passes a test, including those of nested queries.
    fn has_node(self, mut test: impl FnMut(Tree<'a>) -> bool) -> bool {
        self.walk(|found, _| if test(found) { Step::Found } else { Step::Into })
    }

    /// Whether any query in the tree passes a test, including the root.
    fn has_query(self, mut test: impl FnMut(Tree<'a, Query>) -> bool) -> bool {
        self.has_node(|found| found.downcast().is_some_and(&mut test))
    }

    /// Visits each query in the tree. The children of a query are read after it has been visited.
    fn for_each_query(self, mut visit: impl FnMut(Tree<'a, Query>)) {
        self.walk(|found, _| {
            if let Some(query) = found.downcast() {
                visit(query);
            }
            Step::Into
        });
    }

    /// Returns the nodes of one kind, parents first. Nested queries are not searched.
    fn own_nodes<T: Tagged>(self) -> Vec<Tree<'a, T>> {
        let mut nodes = Vec::new();
        self.walk(|found, _| {
            nodes.extend(found.downcast());
            if found.is::<Query>() && Some(found) != self.root() { Step::Past } else { Step::Into }
        });
        nodes
    }

    /// Whether the tree has too many levels to be rewritten.
    fn is_deep(self) -> bool {
        // SAFETY: the tree is null or valid.
        unsafe { node::is_deep(or_null(self.root())) }
    }

    fn has_volatile_functions(self) -> bool {
        // SAFETY: the tree is null or valid.
        unsafe { pg_sys::contain_volatile_functions(or_null(self.root())) }
    }

    fn has_mutable_functions(self) -> bool {
        // SAFETY: the tree is null or valid.
        unsafe { pg_sys::contain_mutable_functions(or_null(self.root())) }
    }

    /// Whether the tree calls a function that passes a test, also through an operator or a cast.
    fn has_function(self, mut test: impl FnMut(pg_sys::Oid) -> bool) -> bool {
        type Test<'f> = &'f mut dyn FnMut(pg_sys::Oid) -> bool;
        #[pg_guard]
        unsafe extern "C-unwind" fn apply(function: pg_sys::Oid, context: *mut c_void) -> bool {
            // SAFETY: the context is the closure of `has_function`.
            unsafe { (*context.cast::<Test>())(function) }
        }
        let mut test: Test = &mut test;
        let context = (&raw mut test).cast();
        // SAFETY: the node is valid, and the context is what `apply` expects.
        self.has_node(|found| unsafe { pg_sys::check_functions_in_node(found.as_ptr(), Some(apply), context) })
    }

    fn has_user_defined_functions(self) -> bool {
        self.has_function(|function| function.to_u32() >= pg_sys::FirstNormalObjectId)
    }

    /// Whether an expression refers to a column of its own query level. Subqueries must have been planned.
    fn has_columns(self) -> bool {
        // SAFETY: the tree is null or valid.
        unsafe { pg_sys::contain_var_clause(or_null(self.root())) }
    }

    /// Whether an expression has a subquery, planned or not.
    fn has_subplans(self) -> bool {
        // SAFETY: the tree is null or valid.
        unsafe { pg_sys::contain_subplans(or_null(self.root())) }
    }

    /// Whether the tree has an aggregate of its own query level.
    fn has_own_aggregates(self) -> bool {
        // SAFETY: the tree is null or valid.
        unsafe { pg_sys::contain_aggs_of_level(or_null(self.root()), 0) }
    }

    /// Whether the tree refers to a column of its own query level.
    fn has_own_columns(self) -> bool {
        // SAFETY: the tree is null or valid.
        unsafe { pg_sys::contain_vars_of_level(or_null(self.root()), 0) }
    }
}

impl<'a, T: NodeStruct> Walk<'a> for Tree<'a, T> {
    fn root(self) -> Option<Tree<'a>> {
        Some(self.node())
    }
}

impl<'a, T: NodeStruct> Walk<'a> for Option<Tree<'a, T>> {
    fn root(self) -> Option<Tree<'a>> {
        self.map(Tree::node)
    }
}

impl<'a, T: Element> Walk<'a> for List<'a, T> {
    fn root(self) -> Option<Tree<'a>> {
        self.node()
    }
}

type Mutator<'a, 'f> = &'f mut dyn FnMut(Tree<'a>) -> Tree<'a>;

impl<'a> Tree<'a> {
    /// Returns a copy of this node with the result of `replace` in place of each child, which may be a list. To rewrite
    /// a whole tree, `replace` calls this method in turn. Unlike `expression_tree_mutator`, it also enters a query.
    ///
    /// # Safety
    /// Each result can take the place of its child. For an expression, that requires the same SQL type.
    pub unsafe fn map_children(self, mut replace: impl FnMut(Self) -> Self) -> Self {
        let mut replace: Mutator = &mut replace;
        let context = (&raw mut replace).cast();
        // SAFETY: the node is valid, and the context is what `mutate` expects.
        unsafe {
            Self::new(match self.downcast::<Query>() {
                Some(query) => pg_sys::query_tree_mutator_impl(query.as_ptr(), Some(mutate), context, 0).cast(),
                None => pg_sys::expression_tree_mutator_impl(self.as_ptr(), Some(mutate), context),
            })
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn mutate(child: *mut Node, context: *mut c_void) -> *mut Node {
    // SAFETY: the child is null or valid, and the context is the closure of `map_children`.
    unsafe { or_null(Tree::optional(child).map(&mut *context.cast::<Mutator>())) }
}
