//! The handles of the lists and the sets of integers in a tree.

use std::{marker::PhantomData, ops::Range};

use pgrx::pg_sys::{self, ListCell, Node, NodeTag, Oid};

use super::{
    field::{Field, Settable},
    handle::{NodeStruct, Tree, or_null},
};

/// What a list can hold: nodes, nodes with null pointers among them (`Option`), OIDs or integers.
pub trait Element {
    const LIST_TAG: NodeTag = NodeTag::T_List;
    type Item<'a>: Copy;

    /// # Safety
    /// The cell comes from a valid list of such elements, which lasts for `'a`.
    unsafe fn read<'a>(cell: ListCell) -> Self::Item<'a>;
}

impl<T: NodeStruct> Element for T {
    type Item<'a> = Tree<'a, T>;

    unsafe fn read<'a>(cell: ListCell) -> Self::Item<'a> {
        // SAFETY: the cell holds a pointer to a valid node.
        unsafe { Field::from_raw(cell.ptr_value.cast::<Node>()) }
    }
}

impl<T: NodeStruct> Element for Option<T> {
    type Item<'a> = Option<Tree<'a, T>>;

    unsafe fn read<'a>(cell: ListCell) -> Self::Item<'a> {
        // SAFETY: the cell holds null or a pointer to a valid node.
        unsafe { Field::from_raw(cell.ptr_value.cast::<Node>()) }
    }
}

impl Element for Oid {
    const LIST_TAG: NodeTag = NodeTag::T_OidList;
    type Item<'a> = Oid;

    unsafe fn read<'a>(cell: ListCell) -> Self::Item<'a> {
        // SAFETY: the cell holds an OID.
        unsafe { cell.oid_value }
    }
}

impl Element for i32 {
    const LIST_TAG: NodeTag = NodeTag::T_IntList;
    type Item<'a> = i32;

    unsafe fn read<'a>(cell: ListCell) -> Self::Item<'a> {
        // SAFETY: the cell holds an integer.
        unsafe { cell.int_value }
    }
}

/// A valid list, which may be NIL. Reading an element that is not a `T` panics.
#[repr(transparent)]
pub struct List<'a, T = Node>(Option<Tree<'a, pg_sys::List>>, PhantomData<T>);

impl<T> Clone for List<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for List<'_, T> {}

impl<T: Element> Default for List<'_, T> {
    fn default() -> Self {
        Self::EMPTY
    }
}

impl<'a, T: Element> List<'a, T> {
    pub const EMPTY: Self = Self(None, PhantomData);

    /// # Safety
    /// The list is NIL, or it holds such elements and meets the conditions of [`Tree::new`].
    pub unsafe fn new(list: *mut pg_sys::List) -> Self {
        // SAFETY: a list is a node.
        let list = unsafe { Tree::optional(list) };
        assert!(list.is_none_or(|list| list.tag() == T::LIST_TAG), "a list has the expected kind of elements");
        Self(list, PhantomData)
    }

    pub fn as_ptr(self) -> *mut pg_sys::List {
        or_null(self.0)
    }

    /// Returns the list itself as a node, unless it is NIL.
    pub fn node(self) -> Option<Tree<'a>> {
        self.0.map(Tree::node)
    }

    pub fn is_empty(self) -> bool {
        self.0.is_none()
    }

    pub fn len(self) -> usize {
        // SAFETY: the list is valid.
        self.0.map_or(0, |list| unsafe { (*list.as_ptr()).length } as usize)
    }

    pub fn get(self, position: usize) -> Option<T::Item<'a>> {
        // SAFETY: the position is within the list. The cells are found anew, because appending may move them.
        (position < self.len()).then(|| unsafe { T::read(*(*self.as_ptr()).elements.add(position)) })
    }

    /// Like [`Self::get`] for an element that must exist. Panics if it does not.
    #[track_caller]
    pub fn at(self, position: usize) -> T::Item<'a> {
        self.get(position).expect("the position is within the list")
    }

    pub fn first(self) -> Option<T::Item<'a>> {
        self.get(0)
    }

    pub fn last(self) -> Option<T::Item<'a>> {
        self.get(self.len().checked_sub(1)?)
    }

    /// Returns the elements if there are exactly `N`, as in `let [left, right] = call.args().exactly()?`.
    pub fn exactly<const N: usize>(self) -> Option<[T::Item<'a>; N]> {
        (self.len() == N).then(|| std::array::from_fn(|position| self.at(position)))
    }

    /// Iterates without allocating. Elements that are appended meanwhile are not visited.
    pub fn iter(self) -> Iter<'a, T> {
        Iter { list: self, positions: 0..self.len() }
    }

    pub fn to_vec(self) -> Vec<T::Item<'a>> {
        self.iter().collect()
    }
}

impl<'a> Tree<'a> {
    /// Returns the node as a list of nodes, if it is one.
    pub fn as_list(self) -> Option<List<'a>> {
        self.downcast().map(|list| List(Some(list), PhantomData))
    }
}

impl<T: Element> Field<*mut pg_sys::List> for List<'_, T> {
    unsafe fn from_raw(raw: *mut pg_sys::List) -> Self {
        // SAFETY: a list in a valid node is valid.
        unsafe { Self::new(raw) }
    }
}

pub struct Iter<'a, T> {
    list: List<'a, T>,
    positions: Range<usize>,
}

impl<'a, T: Element> Iterator for Iter<'a, T> {
    type Item = T::Item<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        self.list.get(self.positions.next()?)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.positions.size_hint()
    }
}

impl<'a, T: Element> IntoIterator for List<'a, T> {
    type Item = T::Item<'a>;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

/// A valid `Bitmapset`. PostgreSQL may free one when its members change, so do not keep the handle across a change.
#[derive(Clone, Copy)]
pub struct Set<'a>(*mut pg_sys::Bitmapset, PhantomData<&'a ()>);

const WORD_BITS: usize = pg_sys::bitmapword::BITS as usize;

impl<'a> Set<'a> {
    /// Collects the attributes that each tree uses of the range table entry whose index is given with it.
    pub fn of_attributes(trees: impl IntoIterator<Item = (Option<Tree<'a>>, pg_sys::Index)>) -> Self {
        let mut used = std::ptr::null_mut();
        for (tree, index) in trees {
            // SAFETY: the tree is null or valid, and nothing else refers to the set yet.
            unsafe { pg_sys::pull_varattnos(or_null(tree), index, &raw mut used) };
        }
        Self(used, PhantomData)
    }

    pub fn is_empty(self) -> bool {
        self.0.is_null()
    }

    fn words(&self) -> &[pg_sys::bitmapword] {
        if self.is_empty() {
            return &[];
        }
        // SAFETY: a valid set is followed by as many words as it records.
        unsafe { std::slice::from_raw_parts((&raw const (*self.0).words).cast(), (*self.0).nwords as usize) }
    }

    fn word(self, position: usize) -> pg_sys::bitmapword {
        self.words().get(position).copied().unwrap_or(0)
    }

    pub fn len(self) -> usize {
        self.words().iter().map(|word| word.count_ones() as usize).sum()
    }

    pub fn contains(self, member: i32) -> bool {
        usize::try_from(member).is_ok_and(|member| self.word(member / WORD_BITS) & (1 << (member % WORD_BITS)) != 0)
    }

    /// Like [`Self::contains`] for a set of attribute numbers, which are offset to make room for the system columns.
    pub fn has_attribute(self, attribute: i32) -> bool {
        self.contains(attribute - pg_sys::FirstLowInvalidHeapAttributeNumber)
    }

    pub fn is_subset_of(self, other: Set) -> bool {
        self.words().iter().enumerate().all(|(position, word)| word & !other.word(position) == 0)
    }

    pub fn equals(self, other: Set) -> bool {
        self.is_subset_of(other) && other.is_subset_of(self)
    }

    /// Returns the members in ascending order.
    pub fn iter(self) -> impl Iterator<Item = i32> {
        (0..(self.words().len() * WORD_BITS) as i32).filter(move |member| self.contains(*member))
    }
}

impl Field<*mut pg_sys::Bitmapset> for Set<'_> {
    unsafe fn from_raw(raw: *mut pg_sys::Bitmapset) -> Self {
        Self(raw, PhantomData)
    }
}

impl<'a> List<'a> {
    /// Replaces an element of a list of expressions in place. Panics unless the new one has the same type.
    pub fn replace_expression(self, position: usize, new: Tree<'a>) {
        assert_eq!(self.at(position).type_oid(), new.type_oid(), "an expression keeps its type");
        // SAFETY: the position and the type have just been checked.
        unsafe { (*(*self.as_ptr()).elements.add(position)).ptr_value = new.as_ptr().cast() };
    }
}

impl<T: NodeStruct> Settable<*mut pg_sys::List> for List<'_, T> {
    fn into_raw(self) -> *mut pg_sys::List {
        self.as_ptr()
    }
}
