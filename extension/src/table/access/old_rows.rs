//! Keeps the cold rows that the executor may fetch again by TID.
//!
//! The scan of an UPDATE passes on only the TID and the changed columns, and the executor then fetches the old row for
//! the other columns. RETURNING, triggers and EvalPlanQual fetch rows in the same way. In a heap that is a buffer
//! lookup, but an UPDATE of a million cold rows would need a million requests to the engine.
//!
//! Scans therefore save their rows in a temporary file. It lasts until the transaction ends, because deferred triggers
//! run only then. A scan that feeds an UPDATE or DELETE directly keeps only its current row.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::sqlstate;
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use crate::{
    delta::bulk::{
        self, new_versions,
        spool::{Position, Spool},
    },
    error::{Error, OrRaise, Result},
    pg::{
        catalog,
        handles::{OpenRel, OwnedSlot, Rel, Slot},
        inval, io,
        memory::in_temporary_context,
        xact,
    },
    table::{system_columns::xmin, tid},
};

#[derive(Default)]
struct Rows {
    spool: Spool,
    stored: HashMap<u64, Stored>,
    /// A scan, the ID of its current row, and that row as a composite datum.
    current: Vec<(Scan, u64, Vec<u64>)>,
    /// The rows that lookups have found under that lock. A foreign key looks up the same parent for each of its children.
    by_key: HashMap<Vec<u8>, u64>,
    /// The row of [`freeze_next_fetch`].
    frozen: Option<u64>,
}

#[derive(Clone, Copy)]
struct Scan {
    address: usize,
    subxact: u32,
}

struct Stored {
    position: Position,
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

/// Saves a cold row, of which the slot must have all columns.
pub fn remember(id: u64, row: Slot<'_>, is_for_write: bool) -> Result<()> {
    ROWS.with_borrow_mut(|rows| {
        let (known, changes) = (rows.stored.get_mut(&id), inval::changes() as u32);
        let is_for_write = is_for_write || known.as_ref().is_some_and(|known| known.is_for_write);
        if let Some(known) = known.filter(|known| known.changes == changes) {
            known.is_for_write = is_for_write;
            return Ok(());
        }
        let position = rows.spool.next_position();
        row.deform_all();
        rows.spool.push(id, row)?;
        rows.stored.insert(id, Stored { position, is_for_write, changes });
        Ok(())
    })
}

/// Replaces the current row of a scan for a write. The slot must have all columns of a cold row, and none of them
/// may be stored out of line.
pub fn set_current(address: usize, row: Option<(u64, Slot<'_>)>) {
    ROWS.with_borrow_mut(|rows| {
        let previous =
            rows.current.iter().position(|(scan, ..)| scan.address == address).map(|at| rows.current.remove(at));
        let Some((id, slot)) = row else { return };
        let mut words = previous.map(|(.., words)| words).unwrap_or_default();
        // SAFETY: the words have room for the tuple, whose header then gets the length of a composite datum.
        unsafe {
            let tuple = &*slot.heap_tuple();
            words.resize((tuple.t_len as usize).div_ceil(size_of::<u64>()), 0);
            std::ptr::copy_nonoverlapping(tuple.t_data.cast::<u8>(), words.as_mut_ptr().cast(), tuple.t_len as usize);
            pg_sys::SET_VARSIZE_4B!(words.as_mut_ptr().cast::<pg_sys::varlena>(), tuple.t_len).get();
        }
        rows.current.push((Scan { address, subxact: xact::current_subxact() }, id, words));
    });
}

impl Rows {
    fn current(&self, id: u64) -> Option<&Vec<u64>> {
        self.current.iter().rfind(|(_, other, _)| *other == id).map(|(.., words)| words)
    }
}

/// Identifies a lookup in a unique index, and the state of the lake.
///
/// # Safety
/// Each value has the type that accompanies it.
pub unsafe fn key_of(
    index: pg_sys::Oid,
    values: impl Iterator<Item = (pg_sys::Oid, Option<pg_sys::Datum>)>,
    own_changes: u32,
) -> Vec<u8> {
    let number = |value: u32| (pg_sys::OIDOID, Some(value.into()));
    let typed = values.flat_map(|(ty, value)| [number(ty.to_u32()), (ty, value)]);
    // SAFETY: the numbers have the representation of an OID.
    unsafe { io::image([number(index.to_u32()), number(own_changes)].into_iter().chain(typed)) }
}

/// Records that a remembered row is the only cold row with each of its keys. After its deletion, a foreign key looks for
/// another. `visit` gets each unique index with the values of its key.
pub fn remember_keys(
    table: Rel<'_>,
    id: u64,
    own_changes: u32,
    visit: impl Fn(pg_sys::Oid, &mut dyn Iterator<Item = Option<pg_sys::Datum>>),
) -> Result<()> {
    let remember = || {
        let row = load(table, id)?;
        for oid in table.indexes() {
            let opened = OpenRel::open(oid, pg_sys::AccessShareLock);
            let (index, form) = (opened.get(), opened.get().index_form());
            if form.is_unique && form.is_valid && !form.is_exclusion && !index.key_attributes().contains(&0) {
                let values = index.key_columns().map(|column| (column.input_type, row.get().column(column.attribute)));
                visit(oid, &mut values.clone().map(|(_, value)| value));
                // SAFETY: a column has the representation of the input type of its operator class.
                remember_key(unsafe { key_of(oid, values, own_changes) }, id);
            }
        }
        Ok(())
    };
    // SAFETY: a remembered key is a copy in Rust's memory.
    unsafe { in_temporary_context(remember) }
}

/// Records the row that a lookup has found.
pub fn remember_key(key: Vec<u8>, id: u64) {
    ROWS.with_borrow_mut(|rows| {
        if rows.by_key.len() == KEYS_MAX {
            rows.by_key.clear();
        }
        rows.by_key.insert(key, id);
    });
}

/// Forgets the recorded lookups now if so many further ones would cause that, and would then be lost before their use.
pub fn make_room_for_keys(count: usize) {
    ROWS.with_borrow_mut(|rows| {
        if rows.by_key.len() + 2 * count > KEYS_MAX {
            rows.by_key.clear();
        }
    });
}

pub fn by_key(key: &[u8]) -> Option<u64> {
    ROWS.with_borrow(|rows| rows.by_key.get(key).copied())
}

/// A rollback may have undone a drain of this transaction, and ends the scans that began in it.
pub fn abort_subtransaction(subxact: u32) {
    ROWS.with_borrow_mut(|rows| {
        rows.by_key.clear();
        rows.current.retain(|(scan, ..)| scan.subxact < subxact);
    });
}

/// Returns the ID of a row that may be changed or locked.
pub fn to_change(table: pg_sys::Oid, at: pg_sys::ItemPointerData) -> Result<u64> {
    let is_for_write = |id: &u64| {
        ROWS.with_borrow(|rows| rows.current(*id).is_some() || rows.stored.get(id).is_some_and(|row| row.is_for_write))
    };
    tid::row(at).filter(is_for_write).ok_or_else(|| not_locked(table))
}

/// Replaces the TID of a row that this transaction has [updated in bulk](new_versions) with that of its copy in the heap part.
/// It lets errors pass.
pub fn follow_new_version(table: Rel<'_>, at: &mut pg_sys::ItemPointerData) {
    #[pg_guard]
    extern "C-unwind" fn follow(table: Rel<'_>, at: &mut pg_sys::ItemPointerData) {
        if let Some(id) = tid::row(*at).filter(|id| new_versions::includes(*id)) {
            let find = || new_versions::copy_of(table, id, load(table, id)?.get());
            // SAFETY: the result is a TID.
            *at = unsafe { in_temporary_context(find) }.or_raise();
        }
    }
    if tid::is_cold(*at) && bulk::has_any() {
        follow(table, at);
    }
}

/// Returns the error for a row that was found without the lock that keeps drains from moving it.
pub fn not_locked(table: pg_sys::Oid) -> Error {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: cannot find a row of {} by its position", catalog::qualified_name(table)),
        "Declare the cursor with FOR UPDATE.",
    )
}

/// Returns a remembered row of a table in a new slot.
pub fn load(table: Rel<'_>, id: u64) -> Result<OwnedSlot<'_>> {
    let slot = OwnedSlot::for_table(table);
    // SAFETY: the slot was made for the table.
    unsafe { fetch(table.oid(), id, slot.get()) }?;
    Ok(slot)
}

/// Lets the next fetch of a row hide that this transaction may have written its file.
///
/// PostgreSQL checks even an unchanged foreign key of a row that the same transaction has inserted, because the update voids
/// a check that is still queued. A row reaches the lake only after its checks, so it needs no other.
pub fn freeze_next_fetch(id: u64) {
    ROWS.with_borrow_mut(|rows| rows.frozen = Some(id));
}

/// Stores a remembered row in a slot.
///
/// # Safety
/// The slot has the row type of `table`.
pub unsafe fn fetch(table: pg_sys::Oid, id: u64, slot: Slot<'_>) -> Result<()> {
    let words = ROWS.with_borrow(|rows| {
        rows.current(id).cloned().map(Ok).or_else(|| rows.stored.get(&id).map(|row| rows.spool.read(row.position)))
    });
    let mut words = words.ok_or_else(|| not_locked(table))??;
    // SAFETY: the row belongs to the table.
    unsafe { store_spooled(table, id, &mut words, slot) };
    if ROWS.with_borrow_mut(|rows| rows.frozen.take()) == Some(id) {
        // SAFETY: the slot has just got a tuple of its own.
        unsafe { (*(*slot.heap_tuple()).t_data).t_choice.t_heap.t_xmin = pg_sys::FrozenTransactionId };
    }
    Ok(())
}

/// Like [`store`], for a row that was read from a [`Spool`].
///
/// # Safety
/// The row and the slot have the row type of `table`.
pub unsafe fn store_spooled(table: pg_sys::Oid, id: u64, words: &mut [u64], slot: Slot<'_>) {
    // SAFETY: the words hold a composite datum of the table's row type, whose header has its length.
    unsafe {
        let data: pg_sys::HeapTupleHeader = words.as_mut_ptr().cast();
        let mut tuple = pg_sys::HeapTupleData {
            t_len: pg_sys::VARSIZE_4B!(data.cast::<pg_sys::varlena>()).get(),
            t_data: data,
            ..Default::default()
        };
        store(table, id, slot, true, || pg_sys::heap_copytuple(&raw mut tuple));
    }
}

/// Gives a slot the tuple that `form` allocates, with the header of a frozen row. Its `xmin` is right only if the tuple
/// `is_complete`, that is, has all columns.
///
/// # Safety
/// The tuple has the slot's row type.
pub unsafe fn store(
    table: pg_sys::Oid,
    id: u64,
    slot: Slot<'_>,
    is_complete: bool,
    form: impl FnOnce() -> pg_sys::HeapTuple,
) {
    let at = tid::of_row(id);
    // SAFETY: the tuple is new, and the slot takes it over.
    unsafe {
        let tuple = PgMemoryContexts::For(slot.read(|slot| slot.tts_mcxt)).switch_to(|_| form());
        let header = &mut *(*tuple).t_data;
        header.t_choice.t_heap = pg_sys::HeapTupleFields { t_xmin: xmin::of_file(id), ..Default::default() };
        header.t_infomask |= (pg_sys::HEAP_XMIN_FROZEN | pg_sys::HEAP_XMAX_INVALID) as u16;
        (header.t_ctid, (*tuple).t_self, (*tuple).t_tableOid) = (at, at, table);
        pg_sys::ExecForceStoreHeapTuple(tuple, slot.as_ptr(), true);
        slot.set_tid(at);
        slot.set_table(table);
        if let Some(recorded) = is_complete.then(|| xmin::recorded(table, id, slot)).flatten() {
            let stored = slot.heap_tuple();
            (*(*stored).t_data).t_choice.t_heap.t_xmin = recorded;
        }
    }
}
