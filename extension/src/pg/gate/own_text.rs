//! Tells the gate's own statement from those that the owner's functions run beneath it, by the address of its text.

use std::{cell::Cell, ffi::c_char, ptr::null};

use crate::pg::config;

thread_local! {
    static TEXT: Cell<*const c_char> = const { Cell::new(null()) };
}

pub(super) fn during<T>(text: *const c_char, f: impl FnOnce() -> T) -> T {
    config::with_local(&TEXT, text, f)
}

pub fn is(text: *const c_char) -> bool {
    !text.is_null() && TEXT.get() == text
}
