//! Refuses a `ctid` whose row may have moved since a statement returned it.
//!
//! Clients read a `ctid` and later run `DELETE … WHERE ctid = '(0,1)'`. On a heap, that finds the row unless it was
//! changed or the table was rewritten. Here a background drain may have moved the row to the lake, and a new row may
//! have received its TID. The DELETE would then silently remove nothing, or the wrong row.
//!
//! A tuple that was written after the table's first drain is therefore returned with a
//! [tag](coldfront_core::tagged_tid) from its `xmin`, by which any session can tell whether a value means the current
//! tuple. A cold row needs no tag: it keeps its TID for as long as its file belongs to the table, unless it is restored
//! to the heap. The partitions of a table have the same TIDs, so a plain value would seem valid in one of them after its row
//! has left another. A partition's tuples that need no tag from their `xmin` therefore get one from its OID.
//!
//! [`super::ctid_calls`] makes statements call [`to_output`] for the values that they return, and [`check`] for those
//! with which they compare the column.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet},
};

use coldfront_core::{
    sqlstate,
    tagged_tid::{Tags, Tid},
};
use pgrx::{
    itemptr,
    pg_sys::{self, ItemPointerData, Oid},
};

use crate::{
    catalog::{named_rows::rows_about, real_tables, table::Table},
    delta::{
        bulk::View,
        row_versions::{self, Moves},
    },
    engine::row_set::{self, RowSet},
    error::{Error, Result},
    fdw::Nested,
    pg::{
        catalog,
        handles::{OpenRel, Snapshot},
        memory::in_temporary_context,
        partition, xact,
    },
    table::{
        access::old_rows, cold_reader::ColdReader, lake::Lake, per_snapshot::PerSnapshot, scan::cold_scan::Request, tid,
    },
    txn::joint,
};

/// A session remembers this many TIDs of a table.
const RETURNED_MAX: usize = 1 << 20;

/// `MaxHeapTuplesPerPage`: a page has a header of 24 bytes, and a tuple takes at least 28 with its line pointer.
pub(super) const TUPLES_PER_PAGE_MAX: u64 = (pg_sys::BLCKSZ as u64 - 24) / 28;
const TAGS: Tags = Tags(TUPLES_PER_PAGE_MAX);
/// Programs end the last block of a range with these offsets, so no tag has them.
const LAST_OFFSETS: [u16; 2] = [i16::MAX as u16, u16::MAX];

/// The data files of a table, each named by the ID of its first row.
struct Files {
    known: HashSet<u64>,
    /// The rows that are left in them, if the others may have been restored rather than deleted.
    rows: Option<RowSet>,
    is_complete: bool,
}

impl Files {
    fn have(&self, id: u64) -> bool {
        self.rows.as_ref().map_or_else(|| self.known.contains(&row_set::split(id).0), |rows| rows.contains(id))
    }
}

#[derive(Default)]
struct Transaction {
    /// The tables of which a statement has returned a `ctid`, and whether it was a cold one.
    returned: HashSet<(Oid, bool)>,
    moves: PerSnapshot<Option<Moves>>,
    files: PerSnapshot<Files>,
    /// The tables with storage among a table and its descendants.
    members: PerSnapshot<Vec<Oid>>,
    is_tiered_partition: PerSnapshot<bool>,
}

thread_local! {
    /// The values that this session has returned since rows last left a table. If such a row is gone, a user has changed it.
    static RETURNED: RefCell<HashMap<Oid, (Moves, HashSet<Tid>)>> = RefCell::default();
    static TRANSACTION: RefCell<Transaction> = RefCell::default();
    static HAS_RETURNED_ANY: Cell<bool> = const { Cell::new(false) };
}

/// Whether this session has got a `ctid` from a table with cold rows.
pub(super) fn has_returned_any() -> bool {
    HAS_RETURNED_ANY.get()
}

pub fn end_transaction() {
    TRANSACTION.take();
}

pub fn abort_subtransaction() {
    TRANSACTION.with_borrow_mut(|own| {
        *own = Transaction { returned: std::mem::take(&mut own.returned), ..Default::default() }
    });
}

/// Keeps the statements on the write path `lake` from draining a table, which would invalidate the TIDs in its heap part.
pub fn postpone_drains(table: Oid) {
    TRANSACTION.with_borrow_mut(|own| own.returned.insert((table, false)));
}

/// The transaction no longer keeps the cold rows of a table in place.
pub fn forget_cold_rows(table: Oid) {
    TRANSACTION.with_borrow_mut(|own| own.returned.remove(&(table, true)));
}

pub fn are_drains_postponed(table: Oid) -> bool {
    TRANSACTION.with_borrow(|own| own.returned.contains(&(table, false)))
}

/// Returns the real tables among a table and its descendants.
pub fn real_members(table: Oid) -> Vec<Oid> {
    let mut tables = catalog::with_descendants(table, pg_sys::NoLock);
    tables.retain(|table| real_tables::is_real_table(*table));
    tables
}

fn moves(table: Oid) -> Option<Moves> {
    TRANSACTION.with_borrow_mut(|own| own.moves.get(table).copied()).unwrap_or_else(|| {
        let moves = row_versions::moves(table);
        TRANSACTION.with_borrow_mut(|own| own.moves.set(table, moves));
        moves
    })
}

/// Whether a heap table is a partition that a pass will archive.
pub(super) fn awaits_archiving(table: Oid) -> bool {
    let ancestors = partition::with_ancestors(table).skip(1);
    ancestors.skip(1).flat_map(partition::children).any(Table::is_cold_partition)
}

/// Whether a pass may move the rows of a partition, or has done so.
fn is_tiered_partition(table: Oid) -> bool {
    TRANSACTION.with_borrow_mut(|own| own.is_tiered_partition.get(table).copied()).unwrap_or_else(|| {
        let is_tiered =
            awaits_archiving(table) || (partition::parent(table).is_some() && is_tiered_by_rows(table, None));
        TRANSACTION.with_borrow_mut(|own| own.is_tiered_partition.set(table, is_tiered));
        is_tiered
    })
}

/// Without a snapshot, this looks at the latest lifecycle of the table or of one of its parents.
pub(super) fn is_tiered_by_rows(table: Oid, snapshot: Option<Snapshot<'_>>) -> bool {
    rows_about(table, "partition_config", [c"time_column", c"hot_period"], snapshot, drop)
        .is_some_and(|it| !it.is_empty())
}

/// Returns the value for a tuple that cannot have reused the TID of a moved row.
fn of_first_tuple(table: Oid, stored: Tid) -> Tid {
    if is_tiered_partition(table) { with_tag(stored, table.to_u32()) } else { stored }
}

fn pointer((block, offset): Tid) -> ItemPointerData {
    crate::pg::tuples::pointer(block, offset)
}

/// Returns the TID that a scan gives the row for which [`to_output`] has returned a value.
pub fn without_tag(at: ItemPointerData) -> ItemPointerData {
    pointer(TAGS.remove(itemptr::item_pointer_get_both(at)))
}

pub(super) fn has_tag(at: ItemPointerData) -> bool {
    let value = itemptr::item_pointer_get_both(at);
    TAGS.remove(value) != value && !LAST_OFFSETS.contains(&value.1)
}

fn with_tag(stored: Tid, xmin: u32) -> Tid {
    let mut tagged = (0..).map(|step| TAGS.add(stored, xmin.wrapping_add(step)));
    tagged.find(|(_, offset)| !LAST_OFFSETS.contains(offset)).expect("a line pointer has many tags")
}

/// Converts the TID of a row to the `ctid` that a statement returns. The statement has locked the table.
pub fn to_output(table: Oid, at: ItemPointerData) -> ItemPointerData {
    HAS_RETURNED_ANY.set(true);
    let is_cold = tid::is_cold(at);
    let is_real = is_cold || catalog::with_relation(table, pg_sys::NoLock, real_tables::is_real);
    if is_real {
        TRANSACTION.with_borrow_mut(|own| own.returned.insert((table, is_cold)));
    }
    // A trigger takes NEW.ctid and OLD.ctid from the tuple, without a tag, and its queries must agree with those.
    if is_cold || xact::is_in_trigger() {
        return at;
    }
    let Some(moves) = is_real.then(|| moves(table)).flatten() else {
        return pointer(of_first_tuple(table, itemptr::item_pointer_get_both(at)));
    };
    let Some(Tuple { returned, .. }) = fetch_tuple(table, at, moves, Snapshot::any()) else {
        return at;
    };
    RETURNED.with_borrow_mut(|all| {
        let known = all.entry(table).or_insert_with(|| (moves, HashSet::new()));
        if known.0 != moves || known.1.len() == RETURNED_MAX {
            *known = (moves, HashSet::new());
        }
        known.1.insert(returned);
    });
    pointer(returned)
}

/// A tuple of the heap part.
struct Tuple {
    returned: Tid,
    /// A drain has deleted the tuple, but may not have committed.
    has_moved: bool,
    /// This transaction has written or locked the tuple.
    is_own: bool,
}

fn fetch_tuple(table: Oid, at: ItemPointerData, moves: Moves, snapshot: Snapshot<'_>) -> Option<Tuple> {
    let (stored_tid, oid) = (itemptr::item_pointer_get_both(at), table);
    let table = OpenRel::open(table, pg_sys::AccessShareLock);
    if stored_tid.0 >= table.get().blocks() {
        return None;
    }
    let (mut tuple, mut buffer) = (pg_sys::HeapTupleData { t_self: at, ..Default::default() }, 0);
    // SAFETY: the buffer is locked while its tuple is read.
    let (xmin, xmax, next) = unsafe {
        pg_sys::heap_fetch(table.get().as_ptr(), snapshot.as_ptr(), &raw mut tuple, &raw mut buffer, false)
            .then_some(())?;
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
        let header = &*tuple.t_data;
        let is_xid = u32::from(header.t_infomask) & pg_sys::HEAP_XMAX_IS_MULTI == 0;
        let (xmin, xmax) = (header.t_choice.t_heap.t_xmin.into_inner(), header.t_choice.t_heap.t_xmax);
        let fields = (xmin, is_xid.then_some(xmax), header.t_ctid);
        pg_sys::UnlockReleaseBuffer(buffer);
        fields
    };
    Some(Tuple {
        returned: if moves.may_precede(xmin) { with_tag(stored_tid, xmin) } else { of_first_tuple(oid, stored_tid) },
        has_moved: itemptr::item_pointer_get_both(next).0 == pg_sys::InvalidBlockNumber,
        is_own: xact::is_own(xmin.into()) || xmax.is_some_and(xact::is_own),
    })
}

/// Fails unless a value that is compared with the `ctid` of a table still means what it did.
pub fn check(table: Oid, at: ItemPointerData) -> Result<()> {
    let (block, offset) = itemptr::item_pointer_get_both(at);
    let names_no_row = offset == pg_sys::InvalidOffsetNumber;
    if names_no_row
        || Snapshot::with_active(|active| active.map_or(Ok(true), |snapshot| is_valid(table, at, snapshot)))?
    {
        return Ok(());
    }
    let name = catalog::qualified_name(table);
    Err(Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: cannot use the ctid ({block},{offset}) of {name}, because its row may have moved"),
        "Select the row by its columns, or read its ctid with FOR UPDATE in the same transaction.",
    ))
}

fn is_valid(table: Oid, at: ItemPointerData, snapshot: Snapshot<'_>) -> Result<bool> {
    let members = TRANSACTION.with_borrow_mut(|own| own.members.get(table).cloned()).unwrap_or_else(|| {
        let mut members = catalog::with_descendants(table, pg_sys::NoLock);
        members.retain(|member| catalog::relation_kind(*member) != b'p');
        TRANSACTION.with_borrow_mut(|own| own.members.set(table, members.clone()));
        members
    });
    for (index, member) in members.into_iter().enumerate() {
        let lake = match real_tables::is_real_table(member) {
            true => catalog::with_relation(member, pg_sys::AccessShareLock, Lake::of)?,
            false => None,
        };
        let is_valid = match lake {
            Some(lake) if tid::is_cold(at) => is_in_file(&lake, at, snapshot)?,
            Some(_) => is_in_heap_part(member, at, snapshot),
            // The heap part is being used by itself.
            None if is_plain(at) && real_tables::is_real_table(member) => true,
            None => is_in_heap_table(member, at),
        };
        if is_valid {
            // The next value is likely to be from the same partition.
            TRANSACTION.with_borrow_mut(|own| own.members.get(table).map(|all| all.swap(0, index)));
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a heap table could have returned a value.
fn is_plain(at: ItemPointerData) -> bool {
    let value = itemptr::item_pointer_get_both(at);
    !tid::is_cold(at) && TAGS.remove(value) == value
}

fn is_in_heap_table(table: Oid, at: ItemPointerData) -> bool {
    let value = itemptr::item_pointer_get_both(at);
    let stored = TAGS.remove(value);
    let may_be_stored = (1..=TUPLES_PER_PAGE_MAX).contains(&stored.1.into());
    (is_plain(at) && (xact::is_in_trigger() || !may_be_stored))
        || (!tid::is_cold(at) && of_first_tuple(table, stored) == value)
}

fn is_in_heap_part(table: Oid, at: ItemPointerData, snapshot: Snapshot<'_>) -> bool {
    let Some(moves) = moves(table) else { return is_in_heap_table(table, at) };
    let value = itemptr::item_pointer_get_both(at);
    let is_meant = |row: &Tuple| row.returned == value || (is_plain(at) && xact::is_in_trigger());
    let find = |snapshot| fetch_tuple(table, without_tag(at), moves, snapshot);
    let is_recent = || {
        RETURNED.with_borrow(|all| all.get(&table).is_some_and(|known| known.0 == moves && known.1.contains(&value)))
    };
    // A weak tag could equally be that of a former tuple, so only the session that has just read it can use it.
    let is_certain = |row: &Tuple| !TAGS.is_weak(value) || row.is_own || is_recent();
    match find(Snapshot::any()) {
        Some(row) => is_meant(&row) && is_certain(&row) && (!row.has_moved || is_recent() || find(snapshot).is_some()),
        None => is_recent(),
    }
}

fn is_in_file(lake: &Lake, at: ItemPointerData, snapshot: Snapshot<'_>) -> Result<bool> {
    let has_returned = TRANSACTION.with_borrow(|own| own.returned.contains(&(lake.table, true)));
    if has_returned && old_rows::to_change(lake.table, at).is_ok() {
        return Ok(true);
    }
    loop {
        let id = tid::row(at);
        let look_up = |files: &mut Files| (id.is_some_and(|id| files.have(id)), files.is_complete);
        let files = match TRANSACTION.with_borrow_mut(|own| own.files.get(lake.table).map(look_up)) {
            Some((true, _)) => return Ok(has_returned || !id.is_some_and(tid::is_contested)),
            Some((false, true)) => return Ok(false),
            // SAFETY: the list is in Rust's memory.
            found => unsafe { in_temporary_context(|| list_files(lake, snapshot, found.is_some())) }?,
        };
        TRANSACTION.with_borrow_mut(|own| own.files.set(lake.table, files));
    }
}

/// Gives the rows of a table's files their TIDs. The manifests name nearly all files, but only a scan is `is_complete`.
fn list_files(lake: &Lake, snapshot: Snapshot<'_>, is_complete: bool) -> Result<Files> {
    catalog::with_relation(lake.table, pg_sys::NoLock, |table| {
        let view = View::new(Some(lake.delta), snapshot, false)?;
        let request = Request {
            needs: &|_| false,

            ignores_isolation: false,
            nested: Nested { with_deleted: true, view, ..Nested::default() },
            ..Request::all(table, snapshot)
        };
        let (mut scan, mut rows) = (ColdReader::open((table, lake), &request), RowSet::default());
        if is_complete {
            while let Some(id) = scan.next()? {
                rows.insert(id);
            }

            scan.close();
        } else {
            rows = scan.whole_files()?;
            for (first, last) in rows.extents() {
                (first..=last).step_by(tid::PIECE_ROWS as usize).for_each(|id| _ = tid::of_row(id));
            }
        }
        Ok(Files {
            known: rows.files().collect(),
            rows: joint::has_restored_rows(lake.table)?.then_some(rows),
            is_complete,
        })
    })
}
