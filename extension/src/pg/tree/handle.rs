//! The handle of a node, with the operations that apply to every kind of node.

use std::{marker::PhantomData, ptr::NonNull};

use pgrx::pg_sys::{self, Node, NodeTag};

use crate::pg::{catalog, node, node_tags::Tagged};

/// A struct that begins with the tag of a node.
///
/// # Safety
/// The first field of the struct is a tag, or another such struct.
pub unsafe trait NodeStruct {
    /// The only tag of the struct. One that many kinds of node begin with has none.
    const ONLY_TAG: Option<NodeTag> = None;
}

// SAFETY: a tagged struct is a node.
unsafe impl<T: Tagged> NodeStruct for T {
    const ONLY_TAG: Option<NodeTag> = Some(T::TAG);
}
// SAFETY: the struct consists of the tag.
unsafe impl NodeStruct for Node {}
// SAFETY: the struct consists of the tag.
unsafe impl NodeStruct for pg_sys::Expr {}
// SAFETY: the struct begins with the tag.
unsafe impl NodeStruct for pg_sys::Path {}
// SAFETY: the struct begins with the tag.
unsafe impl NodeStruct for pg_sys::Plan {}

/// A valid node, together with everything below it. It owns nothing and has no destructor, so an error may pass it.
#[repr(transparent)]
pub struct Tree<'a, T = Node>(NonNull<T>, PhantomData<&'a ()>);

impl<T> Clone for Tree<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Tree<'_, T> {}

impl<T, U> PartialEq<Tree<'_, U>> for Tree<'_, T> {
    fn eq(&self, other: &Tree<'_, U>) -> bool {
        self.0 == other.0.cast()
    }
}

impl<T> Eq for Tree<'_, T> {}

impl<'a, T: NodeStruct> Tree<'a, T> {
    /// Wraps a pointer, and panics if it is null.
    ///
    /// # Safety
    /// The following holds for as long as the handle, or one that is derived from it, is used:
    ///
    /// * The node has the struct `T`. It and all that it points to are allocated and well formed. In particular, each
    ///   constant holds a value of its type, and each call has the arguments that its function declares.
    /// * No Rust reference to one of those nodes is in use at the same time.
    /// * A memory context in which nodes are copied or built through the handle is not reset while those are used.
    #[track_caller]
    pub unsafe fn new(node: *mut T) -> Self {
        Self(NonNull::new(node).expect("a required node is present"), PhantomData)
    }

    /// Wraps a pointer that may be null.
    ///
    /// # Safety
    /// As for [`Self::new`].
    pub unsafe fn optional(node: *mut T) -> Option<Self> {
        NonNull::new(node).map(|node| Self(node, PhantomData))
    }

    pub fn as_ptr(self) -> *mut T {
        self.0.as_ptr()
    }

    /// Forgets the kind of the node.
    pub fn node(self) -> Tree<'a> {
        Tree(self.0.cast(), PhantomData)
    }

    pub fn tag(self) -> NodeTag {
        // SAFETY: a valid node begins with its tag.
        unsafe { self.0.cast().read() }
    }

    pub fn is<U: Tagged>(self) -> bool {
        self.tag() == U::TAG
    }

    /// Returns the node as a `U` if it is of that kind.
    pub fn downcast<U: Tagged>(self) -> Option<Tree<'a, U>> {
        self.is::<U>().then_some(Tree(self.0.cast(), PhantomData))
    }

    /// Like [`Self::downcast`] where the node cannot be of another kind. Panics if it is.
    #[track_caller]
    pub fn expect_kind<U: Tagged>(self) -> Tree<'a, U> {
        self.downcast().expect("a node has the kind that its place requires")
    }

    /// Returns a deep copy in the current memory context.
    pub fn copy(self) -> Self {
        // SAFETY: the copy of a valid node is valid. A kind of node that cannot be copied raises an error.
        unsafe { Self::new(node::copy(self.as_ptr())) }
    }

    /// Whether two trees have the same contents.
    pub fn equals(self, other: Tree<impl NodeStruct>) -> bool {
        // SAFETY: both nodes are valid.
        unsafe { pg_sys::equal(self.as_ptr().cast(), other.as_ptr().cast()) }
    }
}

impl Tree<'_> {
    /// Returns the text in which the system catalogs would store a tree, or the absence of one.
    pub fn serialize(tree: Option<Self>) -> String {
        // SAFETY: the function accepts null and any valid node, and returns a C string.
        unsafe { catalog::text(pg_sys::nodeToString(or_null(tree).cast())) }
    }
}

/// Returns the pointer by which PostgreSQL represents an optional node.
pub fn or_null<T: NodeStruct>(tree: Option<Tree<T>>) -> *mut T {
    tree.map_or(std::ptr::null_mut(), Tree::as_ptr)
}
