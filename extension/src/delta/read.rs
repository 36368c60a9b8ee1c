//! The rows of a delta, for a scan of the relation.

use pgrx::{PgMemoryContexts, pg_sys};

use super::{FILE, places};
use crate::{
    engine::{rowid, transaction::Amount},
    pg::{expressions, interrupts},
};

/// Makes keys for a scan of a delta, of the places of the relation's columns in it.
pub type Keys<'a> = &'a dyn Fn(&[(usize, usize)]) -> Vec<pg_sys::ScanKeyData>;

/// Reads a delta with the snapshot of a statement.
pub struct Rows {
    delta: pg_sys::Oid,
    open: Option<Open>,
    at_end: bool,
}

struct Open {
    delta: pg_sys::Relation,
    scan: pg_sys::TableScanDesc,
    slot: *mut pg_sys::TupleTableSlot,
    places: Vec<(usize, usize)>,
}

impl Rows {
    pub fn new(delta: pg_sys::Oid) -> Self {
        Self { delta, open: None, at_end: false }
    }

    /// The next row that meets the scan's conditions, into the scan's slot; false at the end. What it refers to is valid until
    /// the next call. The keys are asked for when the scan begins.
    ///
    /// # Safety
    /// `node` is a running scan of the foreign table.
    pub unsafe fn next(&mut self, node: *mut pg_sys::ForeignScanState, keys: Keys) -> bool {
        // SAFETY: the caller's promise; slots have an entry for each attribute of their relation.
        unsafe {
            let into = (*node).ss.ss_ScanTupleSlot;
            if self.at_end {
                return false;
            }
            if self.open.is_none() {
                self.open = Some(Open::new(self.delta, node, keys));
            }
            let Some(open) = &self.open else { return false };
            let forward = pg_sys::ScanDirection::ForwardScanDirection;
            while pg_sys::heap_getnextslot(open.scan, forward, open.slot) {
                interrupts::serve();
                pg_sys::slot_getallattrs(open.slot);
                if !is_row(open.slot) {
                    continue;
                }
                copy(open.slot, into, &open.places);
                if expressions::meets_conditions(node, into) {
                    return true;
                }
            }
            pg_sys::ExecClearTuple(into);
            self.at_end = true;
            false
        }
    }

    /// Ends the scan, or lets it begin anew. After an error PostgreSQL has done so.
    pub fn close(&mut self) {
        self.at_end = false;
        if let Some(open) = self.open.take() {
            // SAFETY: `Open::new` made them; the lock stays until the transaction ends.
            unsafe {
                pg_sys::table_endscan(open.scan);
                pg_sys::ExecDropSingleTupleTableSlot(open.slot);
                pg_sys::table_close(open.delta, pg_sys::NoLock as i32);
            }
        }
    }
}

impl Open {
    unsafe fn new(delta: pg_sys::Oid, node: *mut pg_sys::ForeignScanState, keys: Keys) -> Self {
        // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
        unsafe {
            let estate = (*node).ss.ps.state;
            PgMemoryContexts::For((*estate).es_query_cxt).switch_to(|_| {
                let delta = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
                let places = places((*(*node).ss.ss_currentRelation).rd_att, (*delta).rd_att);
                // The scan has a copy of them.
                let mut keys = keys(&places);
                Self {
                    delta,
                    scan: pg_sys::table_beginscan(delta, (*estate).es_snapshot, keys.len() as i32, keys.as_mut_ptr()),
                    slot: pg_sys::table_slot_create(delta, std::ptr::null_mut()),
                    places,
                }
            })
        }
    }
}

/// Whether a row of a delta is one of the relation's, and does not only say that one is gone.
///
/// # Safety
/// The slot has a row of a delta, with its attributes deformed.
pub unsafe fn is_row(slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the caller's promise; the first column is a bigint that is never NULL.
    unsafe { (*(*slot).tts_values).value() as i64 > 0 }
}

/// Puts a row of a delta into a slot of the foreign table, with its identity. What that refers to stays in the first slot.
///
/// # Safety
/// As above; `places` are those of the two tables.
pub unsafe fn copy(from: *mut pg_sys::TupleTableSlot, into: *mut pg_sys::TupleTableSlot, places: &[(usize, usize)]) {
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::ExecClearTuple(into);
        let attributes = (*(*into).tts_tupleDescriptor).natts as usize;
        std::slice::from_raw_parts_mut((*into).tts_isnull, attributes).fill(true);
        for (to, at) in places {
            *(*into).tts_values.add(*to) = *(*from).tts_values.add(*at);
            *(*into).tts_isnull.add(*to) = *(*from).tts_isnull.add(*at);
        }
        pg_sys::ExecStoreVirtualTuple(into);
        (*into).tts_tid = rowid::to_item_pointer(rowid::of_delta((*from).tts_tid));
    }
}

/// Whether a row of a delta stands for one of the files.
///
/// # Safety
/// As for [`is_row`].
pub unsafe fn is_change(slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the caller's promise.
    unsafe { !*(*slot).tts_isnull.add(FILE) }
}

/// How much a delta has now.
pub fn amount(delta: pg_sys::Oid) -> Amount {
    let mut found = Amount::default();
    search(delta, |slot| {
        found.rows += 1;
        // SAFETY: the slot has a row of a heap table.
        found.bytes += u64::from(unsafe { (*pg_sys::ExecFetchSlotHeapTuple(slot, false, std::ptr::null_mut())).t_len });
        false
    });
    found
}

/// Whether a delta has such a row now.
pub fn has(delta: pg_sys::Oid, wanted: unsafe fn(*mut pg_sys::TupleTableSlot) -> bool) -> bool {
    // SAFETY: the rows have their attributes deformed.
    search(delta, |slot| unsafe { wanted(slot) })
}

/// Looks at the rows that a delta has now, until one is the wanted one.
fn search(delta: pg_sys::Oid, mut is_wanted: impl FnMut(*mut pg_sys::TupleTableSlot) -> bool) -> bool {
    // SAFETY: the relation is open and the snapshot registered as long as they are used.
    unsafe {
        let relation = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
        let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        let scan = pg_sys::table_beginscan(relation, snapshot, 0, std::ptr::null_mut());
        let slot = pg_sys::table_slot_create(relation, std::ptr::null_mut());
        let mut found = false;
        while !found && pg_sys::heap_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
            pg_sys::slot_getallattrs(slot);
            found = is_wanted(slot);
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::table_endscan(scan);
        pg_sys::UnregisterSnapshot(snapshot);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        found
    }
}
