//! The operating system's account that this process runs as.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::mem::MaybeUninit;

/// Enough for the entry of any account, in bytes.
const ENTRY_BYTES: usize = 64 * 1024;

/// Its name, which is the default for the user of a database as well.
pub fn name() -> Option<String> {
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut text = vec![0; ENTRY_BYTES];
    let mut found = std::ptr::null_mut();
    // SAFETY: the pointers are to places of the sizes given, which outlive the call.
    unsafe { libc::getpwuid_r(libc::geteuid(), entry.as_mut_ptr(), text.as_mut_ptr(), text.len(), &raw mut found) };
    // SAFETY: `found` is null, or `entry`, which the call has filled with strings inside `text`.
    let name = unsafe { found.as_ref().map(|entry| CStr::from_ptr(entry.pw_name)) };
    name.map(|name| name.to_string_lossy().into_owned())
}
