//! Tunes the C library's allocator for the buffers of record batches.

use std::sync::Once;

/// Makes the allocator retain freed buffers of up to `bytes`, and twice that much at the top of each arena. Otherwise
/// the page faults from reallocating them cost as much as processing the rows. Only the first call has an effect, and
/// glibc accepts at most 32 MiB.
pub fn keep_buffers(bytes: i32) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // SAFETY: `mallopt` only sets allocator parameters. The trim threshold would be harmful without the mmap
        // threshold.
        unsafe {
            if libc::mallopt(libc::M_MMAP_THRESHOLD, bytes) == 1 {
                libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * bytes);
            }
        }
    });
}
