//! Reads the rows of a delta during a scan of its table.

use pgrx::{PgMemoryContexts, pg_sys};

use super::{
    bulk::View,
    heap_part,
    layout::{OWN_COLUMNS, column_map, is_row},
    stand_ins,
};
use crate::{
    engine::rowid,
    pg::{expressions, interrupts},
};

/// Builds the scan keys for a delta from its column map.
pub type Keys<'a> = &'a dyn Fn(&[(usize, usize)]) -> Vec<pg_sys::ScanKeyData>;

/// Reads a delta with the snapshot of a statement.
pub struct Rows {
    /// The delta or the heap part, or `None` if the scan returns only cold rows.
    source: Option<pg_sys::Oid>,
    is_heap_part: bool,
    view: View,
    open: Option<Open>,
    at_end: bool,
}

struct Open {
    delta: pg_sys::Relation,
    scan: pg_sys::TableScanDesc,
    slot: *mut pg_sys::TupleTableSlot,
    column_map: Vec<(usize, usize)>,
}

impl Rows {
    /// With `is_cold_only`, the heap part of a real table is left out.
    pub fn new(delta: pg_sys::Oid, view: View, is_cold_only: bool) -> Self {
        let table = heap_part::of_delta(delta);
        let undrained = |_| (!is_cold_only && !heap_part::is_dumping()).then(|| heap_part::undrained(delta))?;
        let source = table.map_or(Some(delta), undrained);
        Self { source, is_heap_part: table.is_some(), view, open: None, at_end: false }
    }

    /// Stores the next row that satisfies the quals in the scan's slot, or returns false at the end. The values are
    /// valid until the next call. `keys` is called when the scan begins.
    ///
    /// # Safety
    /// `node` is a running scan of the foreign table.
    pub unsafe fn next(&mut self, node: *mut pg_sys::ForeignScanState, keys: Keys) -> bool {
        // SAFETY: `node` is a running scan, and slots have an entry for each attribute of their relation.
        unsafe {
            let into = (*node).ss.ss_ScanTupleSlot;
            let Some(source) = self.source.filter(|_| !self.at_end) else { return false };
            if self.open.is_none() {
                self.open = Some(Open::new(source, if self.is_heap_part { 0 } else { OWN_COLUMNS }, node, keys));
            }
            let Some(open) = &self.open else { return false };
            let forward = pg_sys::ScanDirection::ForwardScanDirection;
            while pg_sys::heap_getnextslot(open.scan, forward, open.slot) {
                interrupts::serve();
                pg_sys::slot_getallattrs(open.slot);
                let is_skipped = match self.is_heap_part {
                    true => {
                        self.view.has_original((*open.slot).tts_tid)
                            || stand_ins::hide(open.slot, (*open.scan).rs_snapshot)
                    }
                    false => !is_row(open.slot),
                };
                if is_skipped {
                    continue;
                }
                copy(open.slot, into, &open.column_map);
                if expressions::meets_conditions(node, into) {
                    return true;
                }
            }
            pg_sys::ExecClearTuple(into);
            self.at_end = true;
            false
        }
    }

    /// Ends the scan, so that the next fetch restarts it. After an error, PostgreSQL releases the resources instead.
    pub fn close(&mut self) {
        self.at_end = false;
        if let Some(open) = self.open.take() {
            // SAFETY: `Open::new` created these objects, and they are released once. The lock is held until the
            // transaction ends.
            unsafe {
                pg_sys::heap_endscan(open.scan);
                pg_sys::ExecDropSingleTupleTableSlot(open.slot);
                pg_sys::table_close(open.delta, pg_sys::NoLock as i32);
            }
        }
    }
}

impl Open {
    unsafe fn new(delta: pg_sys::Oid, own_columns: usize, node: *mut pg_sys::ForeignScanState, keys: Keys) -> Self {
        // SAFETY: the executor state outlives its nodes and keeps its snapshot registered.
        unsafe {
            let estate = (*node).ss.ps.state;
            PgMemoryContexts::For((*estate).es_query_cxt).switch_to(|_| {
                let delta = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
                let column_map = column_map((*(*node).ss.ss_currentRelation).rd_att, (*delta).rd_att, own_columns);
                let mut keys = keys(&column_map);
                Self {
                    delta,
                    scan: heap_part::begin_scan(delta, (*estate).es_snapshot, &mut keys),
                    slot: pg_sys::table_slot_create(delta, std::ptr::null_mut()),
                    column_map,
                }
            })
        }
    }
}

/// Stores a delta row and its row ID in a slot of the foreign table. By-reference values still point into `from`.
///
/// # Safety
/// `from` holds a deformed delta row, and `column_map` was built for the tables of the two slots.
pub unsafe fn copy(
    from: *mut pg_sys::TupleTableSlot,
    into: *mut pg_sys::TupleTableSlot,
    column_map: &[(usize, usize)],
) {
    // SAFETY: `from` is deformed, and the indexes in `column_map` are within the attributes of both slots.
    unsafe {
        pg_sys::ExecClearTuple(into);
        let attributes = (*(*into).tts_tupleDescriptor).natts as usize;
        std::slice::from_raw_parts_mut((*into).tts_isnull, attributes).fill(true);
        for (to, at) in column_map {
            *(*into).tts_values.add(*to) = *(*from).tts_values.add(*at);
            *(*into).tts_isnull.add(*to) = *(*from).tts_isnull.add(*at);
        }
        pg_sys::ExecStoreVirtualTuple(into);
        (*into).tts_tid = rowid::to_item_pointer(rowid::of_delta((*from).tts_tid));
    }
}
