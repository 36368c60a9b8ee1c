//! Fails the build if a closure of [`super::memory::in_temporary_context`] could return a handle, or store one in a variable
//! of its caller.

use std::{cell::Cell, panic::UnwindSafe};

use static_assertions::assert_not_impl_any;

use super::{
    handles::{Field, Slot, Tuple},
    tree::{List, Tree},
};

assert_not_impl_any!(Tree<'static>: Send);
assert_not_impl_any!(List<'static>: Send);
assert_not_impl_any!(Tuple<'static>: Send);
assert_not_impl_any!(Slot<'static>: Send);
assert_not_impl_any!(Field: Send);
assert_not_impl_any!(&'static mut Option<Tree<'static>>: UnwindSafe);
assert_not_impl_any!(&'static Cell<Option<Tree<'static>>>: UnwindSafe);
