//! Runs a foreign scan in a parallel plan.
//!
//! The leader opens the stream before the workers start, with its own snapshot, uncommitted changes and undrained rows.
//! Every process then takes batches from that one stream, and converts and filters their rows.

use std::{ffi::c_void, sync::atomic::AtomicU64};

use pgrx::{pg_guard, pg_sys};

use super::{SharedKey, callbacks::state};
use crate::error::OrRaise;

#[pg_guard]
pub unsafe extern "C-unwind" fn estimate(
    _node: *mut pg_sys::ForeignScanState,
    _context: *mut pg_sys::ParallelContext,
) -> usize {
    size_of::<AtomicU64>()
}

/// Runs in the leader before the workers are started, also for a rescan.
#[pg_guard]
pub unsafe extern "C-unwind" fn initialize(
    node: *mut pg_sys::ForeignScanState,
    _context: *mut pg_sys::ParallelContext,
    shared: *mut c_void,
) {
    // SAFETY: `begin` has initialized the node, and `shared` is aligned and has the size that `estimate` returned.
    unsafe {
        let Some(scan) = state(node) else { return };
        let key = scan.share().map_err(|e| e.on_relation(&scan.plan.relation)).or_raise();
        shared.cast::<AtomicU64>().write(AtomicU64::new(key));
        scan.shared_key = Some(SharedKey(shared.cast()));
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn attach(
    node: *mut pg_sys::ForeignScanState,
    _table: *mut pg_sys::shm_toc,
    shared: *mut c_void,
) {
    // SAFETY: `begin` has initialized the node.
    if let Some(scan) = unsafe { state(node) } {
        scan.shared_key = Some(SharedKey(shared.cast()));
    }
}
