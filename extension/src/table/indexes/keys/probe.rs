//! Finds the cold rows of the newest state that have a unique key, through the index or else with a scan.

use std::{ptr::null_mut, rc::Rc};

use coldfront_core::index::seek::Seek;
use pgrx::pg_sys::{self};

use super::{conditions, known::Known, lake_state::LakeState};
use crate::{
    catalog::table_changes::{self, Change},
    error::Result,
    fdw::Nested,
    pg::{
        gate::Unprivileged,
        handles::{OwnedSlot, Slot},
        io,
        memory::in_temporary_context,
        node,
        tree::Tree,
        xact,
    },
    table::{
        access::old_rows,
        index_key::Key,
        indexes::{ranges, reader::Reader},
        lake::Lake,
        scan::cold_scan::{ColdScan, Request},
    },
};

/// A key with more entries than this is left to a scan.
const ROWS_MAX: u32 = 256;

/// A scan ignores conditions on columns that are being changed, which would turn every row into a duplicate.
pub fn refuse_changing_columns(lake: &Lake) -> Result<()> {
    if table_changes::of(lake.table).iter().any(Change::affects_columns) { Err(lake.changing()) } else { Ok(()) }
}

/// Returns the IDs of the rows, which may have tombstones. With `is_for_write`, they can then be fetched and changed.
///
/// # Safety
/// The key has a value of the right type for each column.
pub unsafe fn rows(lake: &Rc<Lake>, key: &Key, state: LakeState, is_for_write: bool) -> Result<Vec<u64>> {
    refuse_changing_columns(lake)?;
    // SAFETY: the values have the types of the key columns. The search leaves only bytes and numbers in `known`.
    unsafe {
        Known::with(lake, key.index, state, |known| {
            let is_encoded = known.encode(&key.values);
            if is_encoded && known.is_absent() {
                return Ok(Vec::new());
            }
            let search = || {
                if known.absent_image.as_ref().is_some_and(|absent| *absent == image(key)) {
                    return Ok(Vec::new());
                }
                let slot = OwnedSlot::for_table(key.table);
                let probe = Probe { lake, key, is_for_write, slot: slot.get() };
                let found = if is_encoded { probe.seek(known)? } else { None };
                found.map_or_else(|| probe.scan(known), Ok)
            };
            in_temporary_context(search)
        })
    }
}

unsafe fn image(key: &Key) -> Vec<u8> {
    // SAFETY: each value has the type of its column or expression.
    unsafe {
        let types = conditions::operands(key.index).into_iter().map(|operand| operand.type_oid());
        io::image(types.zip(key.values.iter().copied()))
    }
}

/// Runs `f` with a request for the newest state of an open table.
fn with_request<T>(key: &Key, needs_rows: bool, nested: Nested, f: impl FnOnce(Request) -> T) -> T {
    xact::with_newest_snapshot(|snapshot| {
        f(Request {
            descriptor: key.table.descriptor(),
            needs: &|_| needs_rows,
            conditions: &[],
            parameters: null_mut(),
            snapshot,
            ignores_isolation: true,
            nested,
        })
    })
}

/// Runs `f` with a reader of the key's index, unless the rows have to be scanned. It ignores tombstones, so what it finds
/// depends only on the state of the lake.
pub fn with_reader<T>(
    (lake, key): (&Rc<Lake>, &Key),
    needs_rows: bool,
    is_for_write: bool,
    f: impl FnOnce(&mut Reader) -> Result<Option<T>>,
) -> Result<Option<T>> {
    with_request(key, needs_rows, Nested { is_for_write, with_deleted: true, ..Nested::default() }, |request| {
        // SAFETY: the request is for this table, and its snapshot stays registered until the reader is closed.
        let reader = unsafe { Reader::open(lake, (key.index.oid(), 0), &request) }?;
        let Some(mut reader) = reader else { return Ok(None) };
        let found = f(&mut reader);
        reader.close();
        found
    })
}

/// The values of the key have the types of its columns, and the slot has the row type of its table.
struct Probe<'a> {
    lake: &'a Rc<Lake>,
    key: &'a Key<'a>,
    is_for_write: bool,
    slot: Slot<'a>,
}

impl Probe<'_> {
    /// Returns `None` if the rows have to be scanned.
    fn seek(&self, known: &mut Known) -> Result<Option<Vec<u64>>> {
        let is_exact = known.index.as_ref().is_some_and(|index| index.is_exact);
        let mut request = Seek {
            ranges: vec![ranges::with_prefix(known.key.clone())],
            rows_max: ROWS_MAX,
            rows_per_range_max: u32::MAX,
            scanned_us: known.scanned_us,
            ..Seek::default()
        };
        with_reader((self.lake, self.key), self.is_for_write || !is_exact, self.is_for_write, |reader| {
            let reply = reader.seek(&mut request)?.filter(|(_, found)| found[0].resume.is_none());
            // The engine may meanwhile have built filters for the files that the index lacks.
            let Some((rows, found)) = reply else { return known.note_absent(self.lake, Vec::new()).map(|()| None) };
            known.scanned_us = 0;
            if found[0].rows.is_empty() {
                known.note_absent(self.lake, vec![known.key.clone()])?;
            }
            let mut ids = Vec::new();
            for row in &found[0].rows {
                // SAFETY: the slot has the table's row type, and the rows stay in the current memory context.
                let id = unsafe { reader.store(&rows, *row, self.slot) };
                if is_exact || self.has_key() {
                    ids.push(self.keep(id)?);
                }
            }
            Ok(Some(ids))
        })
    }

    /// Compares the row in the slot with the key.
    fn has_key(&self) -> bool {
        // SAFETY: the slot has all columns, and nothing that the executor's state owns is used after it.
        unsafe {
            let estate = pg_sys::CreateExecutorState();
            let context = pg_sys::MakePerTupleExprContext(estate);
            (*context).ecxt_scantuple = self.slot.as_ptr();
            let is_equal = pg_sys::ExecQual(
                Unprivileged::require()
                    .prepare_conditions(node::list(self.key.conditions().into_iter().map(Tree::as_ptr)), estate),
                context,
            );
            pg_sys::FreeExecutorState(estate);
            is_equal
        }
    }

    fn keep(&self, id: u64) -> Result<u64> {
        if self.is_for_write {
            old_rows::remember(id, self.slot, true)?;
        }
        Ok(id)
    }

    fn scan(&self, known: &mut Known) -> Result<Vec<u64>> {
        let (&Self { lake, key, is_for_write, slot }, began, mut ids) = (self, xact::now(), Vec::new());
        // SAFETY: the key is valid, and the slot has the table's row type.
        unsafe {
            // A row may have been deleted because the index could not take it.
            // Otherwise the tombstones are not worth reading.
            let (with_deleted, conditions) = (!conditions::are_fallible(key.index), key.conditions());
            with_request(key, is_for_write, Nested { is_for_write, with_deleted, ..Nested::default() }, |request| {
                let request = Request { conditions: &conditions, ..request };
                let mut scan = ColdScan::open(lake, &request, pg_sys::CurrentMemoryContext);
                while let Some(id) = scan.next(slot)? {
                    ids.push(self.keep(id)?);
                }
                scan.close();
                Result::Ok(())
            })?;
            known.absent_image = (ids.is_empty() && with_deleted).then(|| image(key));
        }
        known.scanned_us += xact::now().abs_diff(began);
        Ok(ids)
    }
}
