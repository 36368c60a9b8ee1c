//! The Rust side of the C++ layer. `../shim/bridge.hpp` declares the same types and functions.
//!
//! The exported functions have unmangled names, which are unique because of the prefix `cf_`. C++ passes only objects that it
//! received from here and has not freed, so they arrive as references and boxes. Calls that can fail catch panics.

mod collation;
mod decoded;
mod deferred;
mod file_system;
mod interrupts;
pub(super) mod memory;
mod portions;
mod scan;
pub(super) mod transaction;

use std::borrow::Cow;
use std::ffi::{c_char, c_void};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use libduckdb_sys as ffi;

use super::connection::{OwnedResult, RawConnection};
use super::file_system::{Caller, FileSystem};
use super::{Database, Error, Kind, library_version};

/// The C++ layer depends on the class layouts of this release.
pub const REQUIRED_VERSION: &str = "v1.5.5";

unsafe extern "C" {
    fn cf_install(database: ffi::duckdb_database, file_system: *mut c_void) -> bool;
    fn cf_keep_error(result: *mut ffi::duckdb_result);
    fn cf_first_error(connection: ffi::duckdb_connection) -> *mut c_char;
    fn cf_assign(target: *mut c_void, text: Text<'_>);
}

impl Database {
    /// Adds a file system and the function `coldfront_scan` to the database.
    pub fn install(&self, file_system: Arc<dyn FileSystem>) -> Result<(), Error> {
        let is_installed = library_version() == REQUIRED_VERSION
            // SAFETY: the database is open, the library matches the headers, and C++ frees the box with `cf_fs_free`.
            && unsafe { cf_install(self.raw(), Box::into_raw(Box::new(file_system)).cast()) };
        is_installed.then_some(()).ok_or_else(|| Error::new(Kind::Fatal, "could not register the lake's file system"))
    }
}

/// Makes the error that may end a streaming result available to [`first_error`].
pub(super) fn keep_error(result: &mut OwnedResult) {
    // SAFETY: the result belongs to a statement that was executed successfully.
    unsafe { cf_keep_error(&mut result.raw) }
}

/// Returns the first error that a file system, a scan or a task of a stream raised in the connection's last statement.
pub(super) fn first_error(connection: &RawConnection) -> Option<Error> {
    // SAFETY: the connection is open. The result is null or a NUL-terminated string from malloc, which is freed once.
    unsafe {
        let text = cf_first_error(connection.handle);
        let error = (!text.is_null()).then(|| Error::from_c(text));
        ffi::duckdb_free(text.cast());
        error
    }
}

/// Borrowed bytes.
#[repr(C)]
#[derive(Clone, Copy)]
struct Text<'a> {
    data: *const u8,
    size: usize,
    borrowed: PhantomData<&'a [u8]>,
}

impl<'a> Text<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self { data: bytes.as_ptr(), size: bytes.len(), borrowed: PhantomData }
    }

    fn bytes(self) -> &'a [u8] {
        // SAFETY: a `Text` comes from a slice, or from a C++ string that outlives the call.
        unsafe { slice(self.data, self.size) }
    }

    fn string(self) -> Cow<'a, str> {
        String::from_utf8_lossy(self.bytes())
    }
}

/// # Safety
/// Unless `length` is zero, `data` points to that many values, which live for `'a`.
unsafe fn slice<'a, T>(data: *const T, length: usize) -> &'a [T] {
    // SAFETY: the pointer is used only for a non-empty array, for which it is valid.
    if length == 0 { &[] } else { unsafe { std::slice::from_raw_parts(data, length) } }
}

/// A pointer to a `std::string` that receives a result. Only C++ creates one.
#[repr(transparent)]
struct Output(*mut c_void);

impl Output {
    fn set(&self, text: &str) {
        // SAFETY: the string is a local variable of the C++ function that is calling Rust.
        unsafe { cf_assign(self.0, Text::new(text.as_bytes())) }
    }
}

#[repr(C)]
struct Call<'a> {
    interrupted: Option<&'a AtomicBool>,
    connection: u64,
    error: Output,
}

impl Call<'_> {
    /// Runs `body`. After an error or a panic, C++ ignores the returned value and throws an exception.
    fn run<T: Default>(&self, body: impl FnOnce(Caller<'_>) -> Result<T, String>) -> T {
        let caller = Caller { connection: self.interrupted.map(|_| self.connection), interrupted: self.interrupted };
        match catch_unwind(AssertUnwindSafe(|| body(caller))) {
            Ok(Ok(value)) => return value,
            Ok(Err(message)) if !message.is_empty() => self.error.set(&message),
            _ => self.error.set("internal error in the lake layer; see the server log"),
        }
        T::default()
    }
}
