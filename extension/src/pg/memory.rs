//! Memory contexts.
//!
//! Two rules keep safe code from using freed memory. Whatever resets or deletes a context is unsafe. And no safe function
//! invents a lifetime: a new node or tuple gets that of an existing handle, whose creator has vouched for the current context.
//!
//! pgrx does not follow the first rule, because the end of `Spi::connect` or of a transaction frees a context. A closure that
//! is passed to those must return plain Rust values.

use std::{ffi::CStr, marker::PhantomData, ptr::NonNull};

use pgrx::{PgMemoryContexts, pg_sys};

/// A live memory context. It is a borrowed handle in the sense of [`super::handles`].
#[derive(Clone, Copy)]
pub struct Memory<'a>(NonNull<pg_sys::MemoryContextData>, PhantomData<&'a ()>);

impl Memory<'_> {
    /// # Safety
    /// The context is not deleted while the handle, or anything that was allocated through it, is in use.
    pub unsafe fn new(context: pg_sys::MemoryContext) -> Self {
        Self(NonNull::new(context).expect("a memory context is not null"), PhantomData)
    }

    pub fn as_ptr(self) -> pg_sys::MemoryContext {
        self.0.as_ptr()
    }

    /// Runs `f` with this context as the current one.
    pub fn run<T>(self, f: impl FnOnce() -> T) -> T {
        // SAFETY: the context is live.
        unsafe { PgMemoryContexts::For(self.as_ptr()).switch_to(|_| f()) }
    }

    /// Creates a context that is deleted when this one is reset or deleted.
    pub fn child(self, name: &'static CStr) -> Self {
        // SAFETY: the parent is live.
        unsafe { Self::new(child_of(self.as_ptr(), name)) }
    }

    /// Keeps a value until the context is reset or deleted, and drops it then.
    pub fn keep<T: 'static>(self, value: T) -> *mut T {
        PgMemoryContexts::For(self.as_ptr()).leak_and_drop_on_delete(value)
    }

    /// # Safety
    /// Nothing that was allocated in the context is used afterward.
    pub unsafe fn reset(self) {
        // SAFETY: the context is live, and its contents are no longer in use.
        unsafe { pg_sys::MemoryContextReset(self.as_ptr()) }
    }
}

/// Runs `f` in a memory context of its own. The executor calls these callbacks in one that lasts for the whole statement.
///
/// # Safety
/// `f` neither returns nor stores a pointer to what it has allocated in PostgreSQL's memory. The compiler cannot check that,
/// because a new node or tuple has the lifetime of the handle through which it was made.
pub unsafe fn in_temporary_context<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: the condition is the same.
    unsafe { RowMemory::new().run(f) }
}

/// # Safety
/// `parent` is a live context.
pub unsafe fn child_of(parent: pg_sys::MemoryContext, name: &'static CStr) -> pg_sys::MemoryContext {
    // SAFETY: the name outlives the context.
    unsafe { pg_sys::AllocSetContextCreateInternal(parent, name.as_ptr(), 0, 8 << 10, 1 << 20) }
}

/// A context for the allocations of one row in a loop. It is an owner in the sense of [`super::handles`].
pub struct RowMemory(pg_sys::MemoryContext);

impl RowMemory {
    pub fn new() -> Self {
        // `PgMemoryContexts::new` would leave a copy of the name in the parent, once for each row.
        // SAFETY: the current context is live. After an error, it frees the new one.
        Self(unsafe { child_of(pg_sys::CurrentMemoryContext, c"coldfront row") })
    }

    /// Runs `f`, and frees what it has allocated in PostgreSQL's memory.
    ///
    /// # Safety
    /// As for [`in_temporary_context`].
    pub unsafe fn run<T>(&mut self, f: impl FnOnce() -> T) -> T {
        // SAFETY: the context is live, and nothing in it is used afterward.
        unsafe {
            let result = PgMemoryContexts::For(self.0).switch_to(|_| f());
            pg_sys::MemoryContextReset(self.0);
            result
        }
    }
}

impl Drop for RowMemory {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // SAFETY: this value has created the context, which is not the current one.
            unsafe { pg_sys::MemoryContextDelete(self.0) };
        }
    }
}
