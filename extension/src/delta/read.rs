//! Reads the rows of a delta during a scan of its table.

use pgrx::{PgMemoryContexts, pg_sys};

use super::{FILE, OWN_COLUMNS, POSITION, bulk::View, column_map, heap_part, stubs};
use crate::{
    engine::{row_set::RowSet, rowid, transaction::Amount},
    error::Result,
    pg::{expressions, interrupts, io, locks, predicate},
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
                    true => self.view.has_original((*open.slot).tts_tid),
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

/// Whether a delta row is a live row rather than a tombstone.
///
/// # Safety
/// The slot holds a deformed delta row.
pub unsafe fn is_row(slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the row is deformed, and its first column is a bigint that is never NULL.
    unsafe { (*(*slot).tts_values).value() as i64 > 0 }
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

/// Whether a delta row updates or deletes a row in a data file.
///
/// # Safety
/// As for [`is_row`].
pub unsafe fn is_change(slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the row is deformed, and every delta has both columns. A stub with the number zero only carries locks.
    unsafe { !*(*slot).tts_isnull.add(FILE) && (*(*slot).tts_values).value() != 0 }
}

/// Whether a delta row counts as an undrained row. An update of a real table counts once, for its row in the heap part.
///
/// # Safety
/// As for [`is_row`].
pub unsafe fn counts(slot: *mut pg_sys::TupleTableSlot, is_stub: bool) -> bool {
    // SAFETY: the row is deformed, and `is_stub` tells its layout.
    unsafe { is_row(slot) || (is_change(slot) && !(is_stub && stubs::successor(slot).is_some())) }
}

/// Returns the ID of the row in a data file that a delta row replaces.
///
/// # Safety
/// The internal columns of the row are deformed, and it refers to a file.
pub unsafe fn replaced_row(slot: *mut pg_sys::TupleTableSlot) -> Result<u64> {
    // SAFETY: the file is a text and the position a bigint, and neither is NULL.
    unsafe {
        let position = (*(*slot).tts_values.add(POSITION)).value() as i64;
        io::with_text(*(*slot).tts_values.add(FILE), |file| rowid::of_file(file, position))
    }
}

/// Returns the rows of data files that a delta replaces or has a stub for, including the changes of the running command.
pub fn claimed_rows(delta: pg_sys::Oid) -> Result<RowSet> {
    // SAFETY: the snapshot is static, and every delta has the column.
    unsafe { rows_in(delta, &raw mut pg_sys::SnapshotSelfData, |slot| !*(*slot).tts_isnull.add(FILE)) }
}

/// Returns the rows of data files that a snapshot sees as replaced.
///
/// # Safety
/// `snapshot` is registered or static.
pub unsafe fn replaced_rows_in(delta: pg_sys::Oid, snapshot: pg_sys::Snapshot) -> Result<RowSet> {
    // SAFETY: the snapshot is valid, and the rows have their attributes deformed.
    unsafe { rows_in(delta, snapshot, |slot| is_change(slot)) }
}

unsafe fn rows_in(
    delta: pg_sys::Oid,
    snapshot: pg_sys::Snapshot,
    is_wanted: impl Fn(*mut pg_sys::TupleTableSlot) -> bool,
) -> Result<RowSet> {
    let (mut rows, mut outcome) = (RowSet::default(), Ok(true));
    // SAFETY: the snapshot is valid, and the rows have their attributes deformed.
    unsafe {
        search_in(delta, snapshot, |slot| {
            if is_wanted(slot) {
                outcome = replaced_row(slot).map(|id| rows.insert(id));
            }
            outcome.is_err()
        });
    }
    outcome.map(|_| rows)
}

/// Returns the current number and size of a delta's rows.
pub fn amount(delta: pg_sys::Oid) -> Amount {
    let mut found = Amount::default();
    let heap_part = heap_part::undrained(delta);
    for relation in heap_part.into_iter().chain([delta]) {
        // SAFETY: the slot has a deformed row of a heap table, and only a delta's row is tested.
        search(relation, |slot| unsafe {
            if relation != delta || counts(slot, heap_part.is_some()) {
                let bytes = (*pg_sys::ExecFetchSlotHeapTuple(slot, false, std::ptr::null_mut())).t_len.into();
                found.add(Amount { rows: 1, bytes });
            }
            false
        });
    }
    found
}

/// Whether a delta currently contains a row that satisfies the predicate.
pub fn has(delta: pg_sys::Oid, predicate: unsafe fn(*mut pg_sys::TupleTableSlot) -> bool) -> bool {
    // SAFETY: the rows have their attributes deformed.
    search(delta, |slot| unsafe { predicate(slot) })
}

/// Scans a delta with the latest snapshot until a row matches.
fn search(delta: pg_sys::Oid, matches: impl FnMut(*mut pg_sys::TupleTableSlot) -> bool) -> bool {
    locks::relation_to_read(delta);
    // SAFETY: the snapshot is registered as long as it is used.
    unsafe {
        let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        let found = search_in(delta, snapshot, matches);
        pg_sys::UnregisterSnapshot(snapshot);
        found
    }
}

unsafe fn search_in(
    delta: pg_sys::Oid,
    snapshot: pg_sys::Snapshot,
    mut matches: impl FnMut(*mut pg_sys::TupleTableSlot) -> bool,
) -> bool {
    // SAFETY: the relation is open as long as it is used, and the snapshot is registered or static.
    unsafe {
        let relation = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
        let scan = heap_part::begin_scan(relation, predicate::untracked(snapshot), &mut []);
        let slot = pg_sys::table_slot_create(relation, std::ptr::null_mut());
        let mut found = false;
        while !found && predicate::next_row(scan, snapshot, slot) {
            pg_sys::slot_getallattrs(slot);
            found = matches(slot);
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::heap_endscan(scan);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        found
    }
}
