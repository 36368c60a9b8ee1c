//! What `coldfront.check()` asks that SQL cannot find out.

use std::{ffi::CString, mem::MaybeUninit, os::unix::ffi::OsStrExt, path::Path};

use pgrx::pg_extern;

use crate::{
    error::{Error, OrRaise, Result},
    pg::timeout,
};

/// Version of the library that the server runs with, which may be older than the file on disk.
#[pg_extern]
fn _library_version() -> &'static str {
    env!("CARGO_PKG_VERSION")
}

#[pg_extern]
fn _limit_wait(ms: i32) {
    timeout::limit(ms);
}

#[pg_extern]
fn _unlimit_wait() {
    timeout::unlimit();
}

/// Bytes that the server's user may still write to the disk of a path, and the size of that disk. A relative path starts at
/// the data directory.
#[pg_extern]
fn _disk_space(path: &str) -> Vec<i64> {
    disk_space(path).or_raise()
}

fn disk_space(path: &str) -> Result<Vec<i64>> {
    let unusable =
        |cause: String| Error::value("58030", format!("coldfront: cannot look at the disk of {path}: {cause}"));
    let text = CString::new(path).map_err(|e| unusable(e.to_string()))?;
    let mut found = MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: a NUL-terminated path, and room for the answer, which is there when the call succeeds.
    let found = unsafe {
        if libc::statvfs(text.as_ptr(), found.as_mut_ptr()) != 0 {
            return Err(unusable(std::io::Error::last_os_error().to_string()));
        }
        found.assume_init()
    };
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(found.f_frsize)).unwrap_or(i64::MAX);
    Ok(vec![bytes(found.f_bavail), bytes(found.f_blocks)])
}

/// Whether the server's user may write a directory, or make it where it is missing.
#[pg_extern]
fn _may_write(directory: &str) -> bool {
    let Some(there) = Path::new(directory).ancestors().find(|path| path.exists()) else { return false };
    let Ok(text) = CString::new(there.as_os_str().as_bytes()) else { return false };
    // SAFETY: a NUL-terminated path.
    unsafe { libc::access(text.as_ptr(), libc::W_OK | libc::X_OK) == 0 }
}
