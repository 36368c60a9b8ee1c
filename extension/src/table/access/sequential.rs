//! The sequential scan of the access method, which returns the heap part and then the cold rows.
//!
//! COPY TO, ALTER TABLE and other extensions scan a table without the planner. With heap's scan, `ADD CHECK` would
//! accept a constraint that cold rows violate, and COPY would omit them. With this one, such code is slow at worst.
//! Index builds, VACUUM FULL, CLUSTER and ANALYZE work on stored tuples, and still get only the heap part.
//!
//! A rewrite gets the older rows first, because it may number them, as for a new serial column.

use std::{cell::RefCell, collections::HashMap, ptr::null_mut};

use coldfront_core::sqlstate;
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::row_search::RowSearch;
use crate::{
    catalog::table_changes::{self, Change},
    delta::{
        self,
        bulk::{self, View},
    },
    engine::rewrite,
    error::{Error, OrRaise},
    fdw::Nested,
    pg::{
        dead_pages,
        handles::{Rel, Slot, Snapshot},
        internals, interrupts, inval, portal,
        tree::Tree,
    },
    rollup::key::KeyType,
    scan::verification,
    table::{
        lake::Lake,
        scan::cold_scan::{ColdScan, Request},
        validation::new_constraints,
    },
};

enum Phase {
    Start,
    HeapPart,
    /// The TIDs of the remaining rows in a hot tier.
    Sorted(std::vec::IntoIter<pg_sys::ItemPointerData>),
    Cold(ColdScan),
    Search(RowSearch),
    Done,
}

/// The state of a scan that may reach cold rows. The memory context of the heap scan owns it.
struct State {
    scan: pg_sys::TableScanDesc,
    table: Rel<'static>,
    snapshot: Snapshot<'static>,
    phase: Phase,
    view: View,
    order: Order,
    /// The caller needs only the rows that meet this condition.
    condition: Option<Tree<'static>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    HeapPartFirst,
    ColdRowsFirst,
    /// Each tier is also sorted by the time column. Archiving reuses pages and divides files by period, so the TIDs of
    /// rows say little about their age.
    ByTime,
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
            Phase::Start | Phase::HeapPart | Phase::Sorted(_) | Phase::Done => {}
        }
    }

    unsafe fn next_of_heap_part(&self, slot: Slot<'_>) -> bool {
        // SAFETY: heap has started the scan, and the slot has the row type that its caller expects.
        unsafe { next_in_heap(self.scan, pg_sys::ScanDirection::ForwardScanDirection, slot) }
    }

    unsafe fn next_of_phase(&mut self, slot: Slot<'_>) -> bool {
        // SAFETY: the slot has the row type that the scan's caller expects.
        unsafe {
            match &mut self.phase {
                Phase::HeapPart => self.next_of_heap_part(slot),
                Phase::Sorted(rows) => rows.any(|at| internals::fetch_stored(self.table, at, self.snapshot, slot)),
                Phase::Cold(cold) => cold.next(slot).or_raise().is_some(),
                Phase::Search(search) => search.next_into(slot).or_raise(),
                Phase::Start | Phase::Done => false,
            }
        }
    }

    unsafe fn cold_rows(&self, slot: Slot<'_>) -> Phase {
        // SAFETY: the scan's memory context outlives this state, and its caller passes slots of one row type.
        unsafe {
            let (table, snapshot, context) =
                (self.table, self.snapshot, pg_sys::GetMemoryChunkContext(self.scan.cast()));
            let request = Request {
                descriptor: slot.descriptor(),
                conditions: self.condition.as_slice(),
                nested: Nested {
                    view: self.view.clone(),
                    needs_only_values: portal::copies_table_out(),
                    ..Nested::default()
                },
                ..Request::all(table, snapshot)
            };
            match Lake::of(table).or_raise() {
                Some(lake) if is_search(snapshot) => {
                    // The last row of the heap part may have left a writer to wait for.
                    snapshot.report_deleter(pg_sys::InvalidTransactionId);
                    Phase::Search(RowSearch::open((table, &lake), &[], context))
                }
                Some(lake) if self.order == Order::ByTime => Phase::Cold(ColdScan::by_time(&lake, &request, context)),
                Some(lake) => Phase::Cold(ColdScan::open(&lake, &request, context)),
                None if self.order == Order::HeapPartFirst => Phase::Done,
                None => Phase::HeapPart,
            }
        }
    }

    unsafe fn heap_part_by_time(&self, slot: Slot<'_>) -> Phase {
        // SAFETY: the slot is one that the scan can fill, and has the time column with the same number and type.
        unsafe {
            let time = Lake::of(self.table).or_raise().and_then(|lake| lake.upper_bound);
            let Some((column, ty)) = time.and_then(|time| Some((time.key, KeyType::of(time.ty())?))) else {
                return Phase::HeapPart;
            };
            let mut rows = Vec::new();
            while self.next_of_heap_part(slot) {
                interrupts::serve();
                let time = slot.column(column).map_or(i64::MAX, |time| ty.key(Some(time)));
                rows.push((time, slot.tid()));
            }
            rows.sort_by_key(|(time, _)| *time);
            Phase::Sorted(rows.into_iter().map(|(_, at)| at).collect::<Vec<_>>().into_iter())
        }
    }
}

/// Only a subscription scans with a dirty snapshot, when it looks for the row to change.
fn is_search(snapshot: Snapshot<'_>) -> bool {
    snapshot.is_dirty()
}

/// # Safety
/// The arguments are those of the callback, so the table and the snapshot outlive the scan. ANALYZE has no snapshot.
#[pg_guard]
pub unsafe extern "C-unwind" fn begin(
    table: Rel<'static>,
    snapshot: Option<Snapshot<'static>>,
    key_count: i32,
    keys: *mut pg_sys::ScanKeyData,
    parallel: pg_sys::ParallelTableScanDesc,
    flags: u32,
) -> pg_sys::TableScanDesc {
    use pg_sys::ScanOptions::{SO_TYPE_BITMAPSCAN, SO_TYPE_SAMPLESCAN, SO_TYPE_SEQSCAN, SO_TYPE_TIDRANGESCAN};
    let pointer = snapshot.map_or(null_mut(), Snapshot::as_ptr);
    // SAFETY: the arguments are those of the callback.
    let begin = || unsafe { pg_sys::heap_beginscan(table.as_ptr(), pointer, key_count, keys, parallel, flags) };
    let (is_sample, is_by_bitmap) = (flags & SO_TYPE_SAMPLESCAN != 0, flags & SO_TYPE_BITMAPSCAN != 0);
    if flags & SO_TYPE_TIDRANGESCAN != 0
        || (is_sample && !snapshot.is_some_and(|snapshot| verification::is_permitted(table.oid(), snapshot)))
        || (is_by_bitmap && !snapshot.is_some_and(|snapshot| verification::is_bitmap_permitted(table.oid(), snapshot)))
    {
        verification::refuse(table.oid());
    }
    // Index builds, VACUUM FULL, CLUSTER, ANALYZE and the widening of a column work on the heap part.
    let Some(snapshot) = snapshot else { return begin() };
    if flags & SO_TYPE_SEQSCAN == 0
        || !parallel.is_null()
        || table_changes::of(table.oid()).contains(&Change::Widened)
        || snapshot.kind() == pg_sys::SnapshotType::SNAPSHOT_ANY
    {
        return begin();
    }
    // The snapshot may see rows above the cutoff that this process knows. See `plan/stale_cutoff.rs`.
    inval::accept();
    let Some(lake) = Lake::of(table).or_raise() else { return begin() };
    if key_count > 0 || !(is_search(snapshot) || snapshot.is_mvcc()) {
        let message = format!("coldfront: cannot scan the cold rows of {} in this way", lake.cold.relation);
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Read the table with a query.").raise();
    }
    let view = match is_search(snapshot) {
        true => lake.lock_rows().and_then(|()| bulk::new_versions::materialize(lake.delta)).map(|_| View::default()),
        false => View::new(Some(lake.delta), snapshot, false),
    };
    // Choosing the view can add rows to the heap part.
    let (view, scan) = (view.or_raise(), begin());
    let changes = table_changes::of(lake.table);
    let adds_column = changes.iter().any(|change| matches!(change, Change::ColumnAdded(_)));
    let order = match changes.iter().any(|change| matches!(change, Change::Rewritten(_))) {
        true if adds_column && lake.upper_bound.is_some() => Order::ByTime,
        true => Order::ColdRowsFirst,
        false => Order::HeapPartFirst,
    };
    // SAFETY: the current memory context owns the state too.
    let condition = unsafe { new_constraints::violation(table) };
    let state = State { scan, table, snapshot, phase: Phase::Start, view, order, condition };
    let state = PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(state);
    SCANS.with_borrow_mut(|all| all.insert(scan, state));
    scan
}

#[pg_guard]
pub unsafe extern "C-unwind" fn next(
    scan: pg_sys::TableScanDesc,
    direction: pg_sys::ScanDirection::Type,
    slot: *mut pg_sys::TupleTableSlot,
) -> bool {
    // SAFETY: `begin` has started the scan, and the slot has the row type that the caller expects.
    unsafe {
        let (table, slot) = (Rel::new((*scan).rs_rd), Slot::new(slot));
        // A parallel index build begins such a scan too, but continues it with heap's own routine.
        if !(*scan).rs_parallel.is_null() && !verification::is_permitted_in_parallel(table.oid()) {
            verification::refuse(table.oid());
        }
        let Some(state) = State::of(scan) else { return next_in_heap(scan, direction, slot) };
        assert_eq!(direction, pg_sys::ScanDirection::ForwardScanDirection, "cold rows are read forward");
        while !state.next_of_phase(slot) {
            let phase = match (&state.phase, state.order) {
                (Phase::Done, _) => return false,
                (Phase::Start, Order::HeapPartFirst) => Phase::HeapPart,
                (Phase::Start, _) | (Phase::HeapPart, Order::HeapPartFirst) => state.cold_rows(slot),
                (Phase::Cold(_), Order::ColdRowsFirst) => Phase::HeapPart,
                (Phase::Cold(_), Order::ByTime) => state.heap_part_by_time(slot),
                _ => Phase::Done,
            };
            rewrite::note_part(table.oid(), matches!(phase, Phase::Cold(_)));
            state.switch_to(phase);
        }
        true
    }
}

unsafe fn next_in_heap(scan: pg_sys::TableScanDesc, direction: pg_sys::ScanDirection::Type, slot: Slot<'_>) -> bool {
    // SAFETY: heap has started the scan.
    unsafe {
        while pg_sys::heap_getnextslot(scan, direction, slot.as_ptr()) {
            if !delta::hides_row(slot, Snapshot::new((*scan).rs_snapshot)) {
                return true;
            }
        }
        false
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
            state.switch_to(Phase::Start);
        }
        pg_sys::heap_rescan(scan, keys, sets_parameters, allows_strategy, allows_sync, allows_page_mode);
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn share(table: pg_sys::Relation, scan: pg_sys::ParallelTableScanDesc) -> pg_sys::Size {
    // SAFETY: the arguments are those of the callback, which runs before the workers start.
    unsafe {
        let size = pg_sys::table_block_parallelscan_initialize(table, scan);
        skip_dead_pages(Rel::new(table), scan);
        size
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn share_again(table: pg_sys::Relation, scan: pg_sys::ParallelTableScanDesc) {
    // SAFETY: the arguments are those of the callback, which runs after the workers have ended.
    unsafe {
        pg_sys::table_block_parallelscan_reinitialize(table, scan);
        skip_dead_pages(Rel::new(table), scan);
    }
}

/// Index builds also share their scans, and read all pages.
unsafe fn skip_dead_pages(table: Rel<'_>, scan: pg_sys::ParallelTableScanDesc) {
    if verification::is_permitted_in_parallel(table.oid()) {
        // SAFETY: both callers have just had heap prepare the scan, and no worker is using it.
        unsafe { dead_pages::skip_in_parallel(table, scan) };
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
