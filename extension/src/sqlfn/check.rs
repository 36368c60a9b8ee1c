//! Helper functions for `coldfront.check()` that cannot be written in SQL.

use std::{ffi::CString, mem::MaybeUninit, path::Path};

use pgrx::pg_extern;

use crate::{
    engine::sizing,
    error::{Error, OrRaise, Result},
    pg::{process, timeout},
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

/// Returns the limits of the running engine as JSON.
#[pg_extern]
fn _engine_sizing() -> Option<String> {
    sizing::current().or_raise().and_then(|found| serde_json::to_string(&found).ok())
}

/// Returns the available and the total bytes of the file system that contains a path, and likewise its inodes. A relative
/// path is resolved against the data directory.
#[pg_extern]
fn _disk_space(path: &str) -> Vec<i64> {
    disk_space(path).or_raise()
}

fn disk_space(path: &str) -> Result<Vec<i64>> {
    let unusable = |cause: String| {
        Error::value("58030", format!("coldfront: could not determine the free space in {path}: {cause}"))
    };
    let text = CString::new(path).map_err(|e| unusable(e.to_string()))?;
    let mut found = MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the path is a C string, and `statvfs` initializes the struct if it succeeds.
    let found = unsafe {
        if libc::statvfs(text.as_ptr(), found.as_mut_ptr()) != 0 {
            return Err(unusable(std::io::Error::last_os_error().to_string()));
        }
        found.assume_init()
    };
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(found.f_frsize)).unwrap_or(i64::MAX);
    Ok(vec![bytes(found.f_bavail), bytes(found.f_blocks), found.f_favail.cast_signed(), found.f_files.cast_signed()])
}

/// Whether the server's operating system user can write to a directory, or create it if it is missing.
#[pg_extern]
fn _may_write(directory: &str) -> bool {
    Path::new(directory).ancestors().find(|path| path.exists()).is_some_and(process::may_create_in)
}
