//! The cold rows that the executor may fetch again by TID: for an UPDATE, for RETURNING, for triggers and for EvalPlanQual.
//!
//! Asking the engine each time would be too slow. The rows are kept in a temporary file until the transaction ends, because
//! deferred triggers run only then.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::sqlstate;
use pgrx::{PgMemoryContexts, pg_sys};

use super::tid;
use crate::{
    delta::bulk::spool::{Place, Spool},
    error::{Error, Result},
    pg::{catalog, inval},
};

#[derive(Default)]
struct Rows {
    spool: Spool,
    places: HashMap<u64, Stored>,
    /// The rows that lookups have found under that lock. A foreign key looks up the same parent for each of its children.
    by_key: HashMap<Vec<u8>, u64>,
}

struct Stored {
    place: Place,
    /// The row was read under the lock that keeps it at its position.
    is_for_write: bool,
    /// The low bits of [`inval::changes`]. The rollback of DROP COLUMN brings back a column that this copy lacks.
    changes: u32,
}

/// The number of lookups whose results are kept.
const KEYS_MAX: usize = 1 << 18;

thread_local! {
    static ROWS: RefCell<Rows> = RefCell::default();
}

pub fn reset() {
    ROWS.take();
}

/// # Safety
/// The slot has all columns of a cold row.
pub unsafe fn remember(id: u64, row: *mut pg_sys::TupleTableSlot, is_for_write: bool) -> Result<()> {
    ROWS.with_borrow_mut(|rows| {
        let (known, changes) = (rows.places.get_mut(&id), inval::changes() as u32);
        let is_for_write = is_for_write || known.as_ref().is_some_and(|known| known.is_for_write);
        if let Some(known) = known.filter(|known| known.changes == changes) {
            known.is_for_write = is_for_write;
            return Ok(());
        }
        let place = rows.spool.next_place();
        // SAFETY: all attributes are deformed first.
        unsafe {
            pg_sys::slot_getallattrs(row);
            rows.spool.push(id, row)?;
        }
        rows.places.insert(id, Stored { place, is_for_write, changes });
        Ok(())
    })
}

/// Records the row that a lookup has found. `key` identifies the lookup and the state of the lake.
pub fn remember_key(key: Vec<u8>, id: u64) {
    ROWS.with_borrow_mut(|rows| {
        if rows.by_key.len() == KEYS_MAX {
            rows.by_key.clear();
        }
        rows.by_key.insert(key, id);
    });
}

pub fn by_key(key: &[u8]) -> Option<u64> {
    ROWS.with_borrow(|rows| rows.by_key.get(key).copied())
}

/// A rollback may have undone a drain of this transaction.
pub fn forget_keys() {
    ROWS.with_borrow_mut(|rows| rows.by_key.clear());
}

/// Returns the ID of a row that may be changed or locked.
pub fn to_change(table: pg_sys::Oid, at: pg_sys::ItemPointerData) -> Result<u64> {
    let is_for_write = |id: &u64| ROWS.with_borrow(|rows| rows.places.get(id).is_some_and(|row| row.is_for_write));
    tid::row(at).filter(is_for_write).ok_or_else(|| not_locked(table))
}

/// Returns the error for a row that was found without the lock that keeps drains from moving it.
pub fn not_locked(table: pg_sys::Oid) -> Error {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: cannot find a row of {} by its position", catalog::qualified_name(table)),
        "To use WHERE CURRENT OF, declare the cursor with FOR UPDATE.",
    )
}

/// Stores a remembered row in a slot.
///
/// # Safety
/// The slot has the row type of `table`.
pub unsafe fn fetch(table: pg_sys::Oid, id: u64, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
    let words = ROWS.with_borrow(|rows| rows.places.get(&id).map(|row| rows.spool.read(row.place)));
    let mut words = words.ok_or_else(|| not_locked(table))??;
    // SAFETY: the words hold a composite datum of the table's row type, whose header has its length.
    unsafe {
        let data: pg_sys::HeapTupleHeader = words.as_mut_ptr().cast();
        let mut tuple =
            pg_sys::HeapTupleData { t_len: pgrx::varsize_4b(data.cast()) as u32, t_data: data, ..Default::default() };
        store(table, id, slot, || pg_sys::heap_copytuple(&raw mut tuple))
    }
}

/// Gives a slot the tuple that `form` allocates, with the header of a frozen row.
///
/// # Safety
/// The tuple has the slot's row type.
pub unsafe fn store(
    table: pg_sys::Oid,
    id: u64,
    slot: *mut pg_sys::TupleTableSlot,
    form: impl FnOnce() -> pg_sys::HeapTuple,
) -> Result<()> {
    let at = tid::of_row(id)?;
    // SAFETY: the tuple is new, and the slot takes it over.
    unsafe {
        let tuple = PgMemoryContexts::For((*slot).tts_mcxt).switch_to(|_| form());
        let header = &mut *(*tuple).t_data;
        header.t_choice.t_heap = pg_sys::HeapTupleFields { t_xmin: pg_sys::FrozenTransactionId, ..Default::default() };
        header.t_infomask |= (pg_sys::HEAP_XMIN_FROZEN | pg_sys::HEAP_XMAX_INVALID) as u16;
        (header.t_ctid, (*tuple).t_self, (*tuple).t_tableOid) = (at, at, table);
        pg_sys::ExecForceStoreHeapTuple(tuple, slot, true);
        ((*slot).tts_tid, (*slot).tts_tableOid) = (at, table);
    }
    Ok(())
}
