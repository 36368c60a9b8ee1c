//! Sequences.

use pgrx::pg_sys;

unsafe extern "C-unwind" {
    /// `commands/sequence.h`; not part of the generated bindings.
    fn nextval_internal(sequence: pg_sys::Oid, check_permissions: bool) -> i64;
}

/// The next value of a sequence, whoever asks.
pub fn next(sequence: pg_sys::Oid) -> i64 {
    // SAFETY: raises for anything but a sequence; the boundary turns an ERROR into an unwinding panic.
    unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| nextval_internal(sequence, false)) }
}
