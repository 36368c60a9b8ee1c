//! Reads the undrained rows of a real table during a scan of its foreign table.

use pgrx::pg_sys;

use super::{
    bulk::View,
    heap_part,
    layout::{column_map, require_same_types},
    stand_ins,
};
use crate::{
    engine::rowid,
    error::OrRaise,
    pg::{
        dead_pages::LivePages,
        expressions,
        handles::{Rel, Slot, Snapshot},
        interrupts,
        tree::Tree,
    },
};

/// Builds the scan keys for a delta from its column map.
pub type Keys<'a> = &'a dyn Fn(&[(usize, usize)]) -> Vec<pg_sys::ScanKeyData>;

/// Reads a heap part with the snapshot of a statement.
pub struct Rows {
    /// The heap part, or `None` if the scan returns only cold rows.
    source: Option<pg_sys::Oid>,
    view: View,
    open: Option<Open>,
    at_end: bool,
}

struct Open {
    delta: Rel<'static>,
    scan: pg_sys::TableScanDesc,
    pages: LivePages,
    slot: Slot<'static>,
    column_map: Vec<(usize, usize)>,
}

impl Rows {
    /// With `is_cold_only`, the heap part of a real table is left out.
    pub fn new(delta: pg_sys::Oid, view: View, is_cold_only: bool) -> Self {
        let source = heap_part::undrained(delta).filter(|table| !is_cold_only && !heap_part::is_dumping(*table));
        Self { source, view, open: None, at_end: false }
    }

    /// Stores the next row that satisfies the quals in the scan's slot, or returns false at the end. The values are
    /// valid until the next call. `keys` is called when the scan begins.
    ///
    /// # Safety
    /// `node` is the scan of the foreign table that owns this value, and the keys fit the delta's columns.
    pub unsafe fn next(&mut self, node: Tree<'_, pg_sys::ForeignScanState>, keys: Keys) -> bool {
        let into = node.scan_state().slot();
        let Some(source) = self.source.filter(|_| !self.at_end) else { return false };
        // SAFETY: the node closes the scan before its executor ends.
        let open = self.open.get_or_insert_with(|| unsafe { Open::new(source, node, keys) });
        // SAFETY: the scan is open, and its slot keeps each row until the next call. The column map was built for both slots.
        unsafe {
            while open.pages.next(open.slot) {
                interrupts::serve();
                open.slot.deform_all();
                if self.view.has_original(open.slot.tid())
                    || stand_ins::hide(open.slot, Snapshot::new((*open.scan).rs_snapshot))
                {
                    continue;
                }
                copy(open.slot, into, &open.column_map);
                if expressions::meets_conditions(node, into) {
                    return true;
                }
            }
        }
        into.clear();
        self.at_end = true;
        false
    }

    /// Ends the scan, so that the next fetch restarts it. After an error, PostgreSQL releases the resources instead.
    pub fn close(&mut self) {
        self.at_end = false;
        if let Some(open) = self.open.take() {
            // SAFETY: `Open::new` created these objects, and they are released once. The lock is held until the
            // transaction ends.
            unsafe {
                pg_sys::heap_endscan(open.scan);
                pg_sys::ExecDropSingleTupleTableSlot(open.slot.as_ptr());
                pg_sys::table_close(open.delta.as_ptr(), pg_sys::NoLock as i32);
            }
        }
    }
}

impl Open {
    unsafe fn new(delta: pg_sys::Oid, node: Tree<'_, pg_sys::ForeignScanState>, keys: Keys) -> Self {
        let estate = node.plan_state().estate();
        let foreign_table = node.scan_state().relation().expect("the scan is of one foreign table");
        // SAFETY: the executor keeps its memory and its snapshot until `close` has released these objects.
        estate.memory().run(|| unsafe {
            let delta = Rel::new(pg_sys::table_open(delta, pg_sys::AccessShareLock as i32));
            let column_map = column_map(foreign_table.descriptor(), delta.descriptor(), 0);
            require_same_types(foreign_table, delta, &column_map).or_raise();
            let scan = heap_part::begin_scan(delta, estate.snapshot(), &mut keys(&column_map));
            let slot = Slot::new(pg_sys::table_slot_create(delta.as_ptr(), std::ptr::null_mut()));
            Self { delta, scan, pages: LivePages::new(scan), slot, column_map }
        })
    }
}

/// Stores a delta row and its row ID in a slot of the foreign table. By-reference values still point into `from`.
///
/// # Safety
/// `column_map` was built for the tables of the two slots, and `from` keeps its row while that of `into` is used.
pub unsafe fn copy(from: Slot<'_>, into: Slot<'_>, column_map: &[(usize, usize)]) {
    into.clear();
    let (values, nulls) = into.read(|slot| (slot.tts_values, slot.tts_isnull));
    // SAFETY: the indexes in `column_map` are within the attributes of the slot, and pair columns of the same type.
    unsafe {
        std::slice::from_raw_parts_mut(nulls, into.descriptor().count()).fill(true);
        for (to, at) in column_map {
            let value = from.value(*at);
            (*values.add(*to), *nulls.add(*to)) = (value.unwrap_or(pg_sys::Datum::null()), value.is_none());
        }
        pg_sys::ExecStoreVirtualTuple(into.as_ptr());
    }
    into.set_tid(rowid::to_item_pointer(rowid::of_delta(from.tid())));
}
