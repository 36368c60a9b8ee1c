//! The description of the columns of a row.

use std::{marker::PhantomData, ptr::NonNull};

use pgrx::pg_sys::{self, FormData_pg_attribute};

use crate::pg::compat;

/// A valid `TupleDesc`.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(transparent)]
pub struct Descriptor<'a>(NonNull<pg_sys::TupleDescData>, PhantomData<&'a ()>);

impl<'a> Descriptor<'a> {
    /// # Safety
    /// The descriptor stays valid and unchanged during `'a`.
    pub unsafe fn new(pointer: *mut pg_sys::TupleDescData) -> Self {
        debug_assert!(!pointer.is_null());
        // SAFETY: a valid pointer is not null.
        Self(unsafe { NonNull::new_unchecked(pointer) }, PhantomData)
    }

    pub fn as_ptr(self) -> *mut pg_sys::TupleDescData {
        self.0.as_ptr()
    }

    /// Returns the number of attributes, including dropped ones.
    pub fn count(self) -> usize {
        // SAFETY: the descriptor is valid.
        unsafe { (*self.as_ptr()).natts as usize }
    }

    /// Returns the attribute with a zero-based index.
    pub fn attribute(self, at: usize) -> &'a FormData_pg_attribute {
        assert!(at < self.count(), "the row has no such attribute");
        // SAFETY: the descriptor is valid, and has this attribute.
        unsafe { &*compat::attribute(self.as_ptr(), at as i32) }
    }

    /// Returns the attribute with a number, which counts from one.
    pub fn column(self, number: i16) -> &'a FormData_pg_attribute {
        self.attribute((number - 1) as usize)
    }

    /// Returns all attributes, including dropped ones.
    pub fn attributes(self) -> impl DoubleEndedIterator<Item = &'a FormData_pg_attribute> + ExactSizeIterator + Clone {
        (0..self.count()).map(move |at| self.attribute(at))
    }

    /// Returns the attributes that have not been dropped.
    pub fn columns(self) -> impl DoubleEndedIterator<Item = &'a FormData_pg_attribute> + Clone {
        self.attributes().filter(|attribute| !attribute.attisdropped)
    }

    /// Returns the attributes whose values the rows have.
    pub fn stored_columns(self) -> impl DoubleEndedIterator<Item = &'a FormData_pg_attribute> + Clone {
        self.attributes().filter(|attribute| attribute.is_stored())
    }

    pub fn constraints(self) -> Option<&'a pg_sys::TupleConstr> {
        // SAFETY: the constraints belong to the descriptor.
        unsafe { (*self.as_ptr()).constr.as_ref() }
    }

    /// Whether a column of a table has a valid NOT NULL constraint.
    pub fn is_never_null(self, number: i16) -> bool {
        // SAFETY: the descriptor has the attribute, or `column` would have panicked.
        self.column(number).attnotnull && unsafe { compat::is_not_null_valid(self.as_ptr(), number as usize - 1) }
    }

    pub fn checks(self) -> &'a [pg_sys::ConstrCheck] {
        match self.constraints().filter(|all| all.num_check > 0) {
            // SAFETY: the array has `num_check` constraints, and belongs to the descriptor.
            Some(all) => unsafe { std::slice::from_raw_parts(all.check, all.num_check.into()) },
            None => &[],
        }
    }
}

pub trait Stored {
    /// Whether the column is neither dropped nor virtual. A row may have anything in the place of other columns, and the
    /// lake lacks them.
    fn is_stored(&self) -> bool;
}

impl Stored for FormData_pg_attribute {
    fn is_stored(&self) -> bool {
        !self.attisdropped && self.attgenerated as u8 != b'v'
    }
}
