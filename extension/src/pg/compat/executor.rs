//! The hooks and calls of the executor whose signatures depend on the version.

use pgrx::pg_sys;

/// Decides which rows [`next_in_bitmap`] leaves out.
pub trait BitmapFilter {
    /// # Safety
    /// The scan has just stored the row in the slot.
    unsafe fn skips(scan: pg_sys::TableScanDesc, row: *mut pg_sys::TupleTableSlot) -> bool;
}

/// Heap's `scan_bitmap_next_tuple` with a filter. Errors pass through unchanged.
///
/// # Safety
/// Only a bitmap scan calls this function.
pub unsafe extern "C-unwind" fn next_in_bitmap<F: BitmapFilter>(
    scan: pg_sys::TableScanDesc,
    #[cfg(not(feature = "pg18"))] page: *mut pg_sys::TBMIterateResult,
    row: *mut pg_sys::TupleTableSlot,
    #[cfg(feature = "pg18")] rechecks: *mut bool,
    #[cfg(feature = "pg18")] lossy_pages: *mut u64,
    #[cfg(feature = "pg18")] exact_pages: *mut u64,
) -> bool {
    unsafe extern "C" {
        /// Declared without pgrx's guard, because it cannot fail and is called for every row.
        fn GetHeapamTableAmRoutine() -> *const pg_sys::TableAmRoutine;
    }
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        let next = (*GetHeapamTableAmRoutine()).scan_bitmap_next_tuple.expect("heap has bitmap scans");
        #[cfg(feature = "pg18")]
        let fetch = || next(scan, row, rechecks, lossy_pages, exact_pages);
        #[cfg(not(feature = "pg18"))]
        let fetch = || next(scan, page, row);
        while fetch() {
            if !F::skips(scan, row) {
                return true;
            }
        }
        false
    }
}

/// Begins an index scan without ordering operators or instrumentation.
///
/// # Safety
/// Both relations are open, and the snapshot stays registered during the scan.
pub unsafe fn index_beginscan(
    table: pg_sys::Relation,
    index: pg_sys::Relation,
    snapshot: pg_sys::Snapshot,
    keys: i32,
) -> pg_sys::IndexScanDesc {
    // SAFETY: both relations are open.
    unsafe {
        pg_sys::index_beginscan(
            table,
            index,
            snapshot,
            #[cfg(feature = "pg18")]
            std::ptr::null_mut(),
            keys,
            0,
        )
    }
}

/// Runs a started executor to its end, without pgrx's guard, so that errors pass through unchanged.
///
/// # Safety
/// No frame between here and PostgreSQL holds a value with a destructor.
pub unsafe fn run_executor(description: *mut pg_sys::QueryDesc) {
    unsafe extern "C-unwind" {
        fn ExecutorRun(
            description: *mut pg_sys::QueryDesc,
            direction: pg_sys::ScanDirection::Type,
            count: u64,
            #[cfg(not(feature = "pg18"))] once: bool,
        );
    }
    // SAFETY: the executor has started.
    unsafe {
        ExecutorRun(
            description,
            pg_sys::ScanDirection::ForwardScanDirection,
            0,
            #[cfg(not(feature = "pg18"))]
            true,
        );
    }
}
