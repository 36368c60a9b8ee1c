//! Access to sequences.

use pgrx::pg_sys;

use super::{inval::Cache, node};

unsafe extern "C-unwind" {
    /// `commands/sequence.h`; not part of the generated bindings.
    fn nextval_internal(sequence: pg_sys::Oid, check_permissions: bool) -> i64;
}

/// Returns the next value of a sequence without checking privileges.
pub fn next(sequence: pg_sys::Oid) -> i64 {
    // SAFETY: the function raises an ERROR for an OID that is not a sequence, and the FFI boundary turns it into a
    // panic.
    unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| nextval_internal(sequence, false)) }
}

/// Returns the first sequence that a locked table owns.
pub fn owned_by(table: pg_sys::Oid) -> Option<pg_sys::Oid> {
    thread_local! {
        static KNOWN: Cache<u32, pg_sys::Oid> = const { Cache::new() };
    }
    // SAFETY: the function returns a list of OIDs.
    let find = || unsafe { node::oids(pg_sys::getOwnedSequences(table)) }.first().copied();
    KNOWN.with(|known| known.get(table.to_u32(), find))
}
