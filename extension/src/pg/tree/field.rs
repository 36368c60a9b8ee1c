//! Turns a table of fields into accessors.

use std::ffi::c_char;

use super::handle::{NodeStruct, Tree, or_null};
use crate::pg::catalog;

/// The safe form of a field that has the type `Raw` in C.
pub trait Field<Raw> {
    /// # Safety
    /// The value comes from a valid node, whose handle has at least the lifetime of the result. If the result is a plan or
    /// a path, which have many tags, the value is one.
    unsafe fn from_raw(raw: Raw) -> Self;
}

impl<T: Copy> Field<T> for T {
    unsafe fn from_raw(raw: T) -> T {
        raw
    }
}

/// A code such as `relkind` is a `char`, which is signed only on some platforms.
impl Field<i8> for u8 {
    unsafe fn from_raw(raw: i8) -> u8 {
        raw as u8
    }
}

impl Field<*mut c_char> for String {
    unsafe fn from_raw(raw: *mut c_char) -> Self {
        // SAFETY: a name in a valid node is null or a C string.
        unsafe { catalog::text(raw) }
    }
}

impl<Raw: NodeStruct, T: NodeStruct> Field<*mut Raw> for Tree<'_, T> {
    #[track_caller]
    unsafe fn from_raw(raw: *mut Raw) -> Self {
        // SAFETY: the child of a valid node is valid. Only its tag is read until that has been checked.
        let child = unsafe { Self::new(raw.cast()) };
        assert!(T::ONLY_TAG.is_none_or(|tag| tag == child.tag()), "a node has the kind that its place requires");
        child
    }
}

impl<Raw, T: Field<*mut Raw>> Field<*mut Raw> for Option<T> {
    unsafe fn from_raw(raw: *mut Raw) -> Self {
        // SAFETY: the value comes from a valid node.
        (!raw.is_null()).then(|| unsafe { T::from_raw(raw) })
    }
}

/// The reverse of [`Field`], for the fields that have a setter.
pub trait Settable<Raw> {
    fn into_raw(self) -> Raw;
}

impl<T: Copy> Settable<T> for T {
    fn into_raw(self) -> T {
        self
    }
}

impl<T: NodeStruct> Settable<*mut T> for Tree<'_, T> {
    fn into_raw(self) -> *mut T {
        self.as_ptr()
    }
}

impl<T: NodeStruct> Settable<*mut T> for Option<Tree<'_, T>> {
    fn into_raw(self) -> *mut T {
        or_null(self)
    }
}

/// Declares accessors. The comment of the module `fields` describes the table.
macro_rules! accessors {
    ($($node:ident {
        $($(#[$doc:meta])* $field:ident $(as $name:ident)?: $ty:ty $(=> $setter:ident)?,)*
    })*) => {$(
        #[allow(dead_code, reason = "a table describes a node, whichever of its fields are in use")]
        impl<'a> Tree<'a, pg_sys::$node> {$(
            accessors!(@get $(#[$doc])* [$($name)? $field] $field: $ty);
            $(pub fn $setter(self, value: $ty) {
                // SAFETY: the node is valid, no reference points to it, and the table admits any value of this type.
                unsafe { (*self.as_ptr()).$field = $crate::pg::tree::field::Settable::into_raw(value) }
            })?
        )*}
    )*};
    (@get $(#[$doc:meta])* [$name:ident $($renamed:ident)?] $field:ident: $ty:ty) => {
        $(#[$doc])*
        #[inline]
        pub fn $name(self) -> $ty {
            // SAFETY: the node is valid, and the result has the lifetime of its handle.
            unsafe { Field::from_raw((*self.as_ptr()).$field) }
        }
    };
}

pub(super) use accessors;
