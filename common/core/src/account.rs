//! Looks up the operating system user of this process.

use std::ffi::CStr;
use std::mem::MaybeUninit;

/// A buffer size that fits any passwd entry.
const ENTRY_BYTES: usize = 64 * 1024;

/// Returns the user's name, which is also the default database user.
pub fn name() -> Option<String> {
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut text = vec![0; ENTRY_BYTES];
    let mut found = std::ptr::null_mut();
    // SAFETY: all pointers refer to buffers of the given sizes that outlive the call.
    unsafe { libc::getpwuid_r(libc::geteuid(), entry.as_mut_ptr(), text.as_mut_ptr(), text.len(), &raw mut found) };
    // SAFETY: `found` is null, or `entry`, which the call has filled with strings inside `text`.
    let name = unsafe { found.as_ref().map(|entry| CStr::from_ptr(entry.pw_name)) };
    name.map(|name| name.to_string_lossy().into_owned())
}
