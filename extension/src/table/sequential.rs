//! The sequential scan of the access method, which returns the heap part and then the cold rows. COPY TO, ALTER TABLE and
//! other code that bypasses the planner use it, so such code is slow at worst.

use std::{cell::RefCell, collections::HashMap, ptr::null_mut};

use coldfront_core::sqlstate;
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::{
    cold_scan::{ColdScan, Request},
    lake::Lake,
    row_search::RowSearch,
};
use crate::{
    catalog::table_changes::{self, Change},
    delta::bulk::View,
    engine::rewrite,
    error::{Error, OrRaise},
    fdw::Nested,
    pg::compat,
    scan::verification,
};

enum Phase {
    HeapPart,
    Cold(ColdScan),
    Search(RowSearch),
    Done,
}

/// The state of a scan that may reach cold rows. The memory context of the heap scan owns it.
struct State {
    scan: pg_sys::TableScanDesc,
    phase: Phase,
    view: View,
}

thread_local! {
    static SCANS: RefCell<HashMap<pg_sys::TableScanDesc, *mut State>> = RefCell::default();
}

impl Drop for State {
    fn drop(&mut self) {
        SCANS.with_borrow_mut(|all| {
            // A later scan may have the same address.
            if all.get(&self.scan).is_some_and(|state| std::ptr::eq(*state, self)) {
                all.remove(&self.scan);
            }
        });
    }
}

impl State {
    unsafe fn of<'a>(scan: pg_sys::TableScanDesc) -> Option<&'a mut Self> {
        // SAFETY: a state removes its entry when it is dropped.
        SCANS.with_borrow(|all| all.get(&scan).map(|state| unsafe { &mut **state }))
    }

    fn switch_to(&mut self, phase: Phase) {
        match std::mem::replace(&mut self.phase, phase) {
            Phase::Cold(cold) => cold.close(),
            Phase::Search(search) => search.close().or_raise(),
            Phase::HeapPart | Phase::Done => {}
        }
    }
}

/// Only a subscription scans with a dirty snapshot, when it looks for the row to change.
unsafe fn is_search(snapshot: pg_sys::Snapshot) -> bool {
    // SAFETY: the snapshot is valid.
    unsafe { (*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_DIRTY }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin(
    table: pg_sys::Relation,
    snapshot: pg_sys::Snapshot,
    key_count: i32,
    keys: *mut pg_sys::ScanKeyData,
    parallel: pg_sys::ParallelTableScanDesc,
    flags: u32,
) -> pg_sys::TableScanDesc {
    use pg_sys::ScanOptions::{SO_TYPE_BITMAPSCAN, SO_TYPE_SAMPLESCAN, SO_TYPE_SEQSCAN, SO_TYPE_TIDRANGESCAN};
    // SAFETY: the arguments are those of the callback, and a sequential scan has a snapshot.
    unsafe {
        let begin = || pg_sys::heap_beginscan(table, snapshot, key_count, keys, parallel, flags);
        let is_by_blocks = flags & (SO_TYPE_SAMPLESCAN | SO_TYPE_TIDRANGESCAN) != 0;
        let is_by_bitmap = flags & SO_TYPE_BITMAPSCAN != 0 && !compat::BEGINS_BITMAP_SCANS_AT_START;
        if is_by_blocks || (is_by_bitmap && !verification::is_permitted((*table).rd_id, snapshot)) {
            verification::refuse((*table).rd_id);
        }
        // Index builds, VACUUM FULL, CLUSTER, ANALYZE and the widening of a column work on the heap part.
        if flags & SO_TYPE_SEQSCAN == 0
            || !parallel.is_null()
            || table_changes::of((*table).rd_id).contains(&Change::Widened)
            || (*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_ANY
        {
            return begin();
        }
        let Some(lake) = Lake::of(table).or_raise() else { return begin() };
        if key_count > 0 || !(is_search(snapshot) || (*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_MVCC) {
            let message = format!("coldfront: cannot scan the cold rows of {} in this way", lake.cold.relation);
            Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Read the table with a query.").raise();
        }
        let view = match is_search(snapshot) {
            true => lake.lock_rows().map(|()| View::default()),
            false => View::new(Some(lake.delta), (*snapshot).curcid, false),
        };
        // Choosing the view can add rows to the heap part.
        let (view, scan) = (view.or_raise(), begin());
        let state = PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(State {
            scan,
            phase: Phase::HeapPart,
            view,
        });
        SCANS.with_borrow_mut(|all| all.insert(scan, state));
        scan
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn next(
    scan: pg_sys::TableScanDesc,
    direction: pg_sys::ScanDirection::Type,
    slot: *mut pg_sys::TupleTableSlot,
) -> bool {
    // SAFETY: `begin` has started the scan, and the slot has the row type that the caller expects.
    unsafe {
        // A parallel index build begins such a scan too, but continues it with heap's own routine.
        if !(*scan).rs_parallel.is_null() && !verification::is_permitted_in_parallel((*(*scan).rs_rd).rd_id) {
            verification::refuse((*(*scan).rs_rd).rd_id);
        }
        let Some(state) = State::of(scan) else { return pg_sys::heap_getnextslot(scan, direction, slot) };
        assert_eq!(direction, pg_sys::ScanDirection::ForwardScanDirection, "cold rows are read forward");
        if matches!(state.phase, Phase::HeapPart) {
            while pg_sys::heap_getnextslot(scan, direction, slot) {
                if !state.view.has_original((*slot).tts_tid) {
                    return true;
                }
            }
            rewrite::reach_cold_rows((*(*scan).rs_rd).rd_id);
            let request = Request {
                descriptor: (*slot).tts_tupleDescriptor,
                needs: &|_| true,
                conditions: &[],
                parameters: null_mut(),
                snapshot: (*scan).rs_snapshot,
                ignores_isolation: true,
                nested: Nested { view: state.view.clone(), ..Nested::default() },
            };
            let context = pg_sys::GetMemoryChunkContext(scan.cast());
            let lake = Lake::of((*scan).rs_rd).or_raise();
            state.phase = match lake {
                Some(lake) if is_search(request.snapshot) => {
                    // The last row of the heap part may have left a writer to wait for.
                    let dirty = &mut *request.snapshot;
                    (dirty.xmin, dirty.xmax) = (pg_sys::InvalidTransactionId, pg_sys::InvalidTransactionId);
                    Phase::Search(RowSearch::open(((*scan).rs_rd, &lake), &[], context))
                }
                Some(lake) => Phase::Cold(ColdScan::open(&lake, &request, context)),
                None => Phase::Done,
            };
        }
        let found = match &mut state.phase {
            Phase::Cold(cold) => cold.next(slot).or_raise().is_some(),
            Phase::Search(search) => search.next_into(slot).or_raise(),
            _ => false,
        };
        if !found {
            state.switch_to(Phase::Done);
        }
        found
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn rescan(
    scan: pg_sys::TableScanDesc,
    keys: *mut pg_sys::ScanKeyData,
    sets_parameters: bool,
    allows_strategy: bool,
    allows_sync: bool,
    allows_page_mode: bool,
) {
    // SAFETY: `begin` has started the scan.
    unsafe {
        if let Some(state) = State::of(scan) {
            state.switch_to(Phase::HeapPart);
        }
        pg_sys::heap_rescan(scan, keys, sets_parameters, allows_strategy, allows_sync, allows_page_mode);
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn end(scan: pg_sys::TableScanDesc) {
    // SAFETY: `begin` has started the scan, which is ended once.
    unsafe {
        if let Some(state) = State::of(scan) {
            state.switch_to(Phase::Done);
            SCANS.with_borrow_mut(|all| all.remove(&scan));
        }
        pg_sys::heap_endscan(scan);
    }
}
