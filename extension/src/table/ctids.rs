//! Refuses a `ctid` whose row may have moved since a statement showed it. [`super::ctid_calls`] makes statements report the
//! values that they show, and those with which they compare the column.
//!
//! A cold row stays at its place for as long as its file belongs to the table. A place in the heap part is reused after a
//! drain, and the value does not tell which occupant it means, so each session remembers the ones that it has shown.

use std::{
    cell::{Cell, RefCell},
    collections::{HashMap, HashSet},
    ptr::null_mut,
};

use coldfront_core::sqlstate;
use pgrx::{
    itemptr,
    pg_sys::{self, ItemPointerData, Oid},
};

use super::{
    cold_row::in_temporary_context,
    cold_scan::{ColdScan, Request},
    lake::Lake,
    old_rows,
    per_snapshot::PerSnapshot,
    tid,
};
use crate::{
    catalog::real_tables,
    delta::{bulk::View, row_versions},
    engine::{row_set, rowid},
    error::{Error, Result},
    fdw::Nested,
    pg::{catalog, xact},
};

/// A session remembers this many places.
const SHOWN_MAX: usize = 1 << 20;

/// The row that a session last showed at a place of a heap part.
#[derive(Clone, Copy)]
struct Shown {
    xmin: Option<pg_sys::TransactionId>,
    generation: i64,
    transaction: u32,
    /// The session has also shown an earlier occupant that may have moved.
    is_reused: bool,
}

/// The data files of a table, each named by the ID of its first row.
struct Files {
    known: HashSet<u64>,
    is_complete: bool,
}

#[derive(Default)]
struct Session {
    shown: HashMap<(Oid, u64), Shown>,
    /// The generation in which a table has shown more places than are remembered.
    overflows: HashMap<Oid, i64>,
}

#[derive(Default)]
struct Transaction {
    /// The tables that have shown a `ctid`, and whether it was a cold one.
    shown: HashSet<(Oid, bool)>,
    generations: PerSnapshot<i64>,
    files: PerSnapshot<Files>,
    /// The real tables among a table and its descendants.
    members: PerSnapshot<Vec<Oid>>,
}

thread_local! {
    static SESSION: RefCell<Session> = RefCell::default();
    static TRANSACTION: RefCell<Transaction> = RefCell::default();
    static TRANSACTIONS: Cell<u32> = const { Cell::new(0) };
}

pub fn end_transaction() {
    TRANSACTION.take();
    TRANSACTIONS.set(TRANSACTIONS.get().wrapping_add(1));
}

pub fn abort_subtransaction() {
    TRANSACTION
        .with_borrow_mut(|own| *own = Transaction { shown: std::mem::take(&mut own.shown), ..Default::default() });
}

/// Keeps the statements on the write path `lake` from draining a table, which would invalidate the places in its heap part.
pub fn postpone_drains(table: Oid) {
    TRANSACTION.with_borrow_mut(|own| own.shown.insert((table, false)));
}

pub fn are_drains_postponed(table: Oid) -> bool {
    TRANSACTION.with_borrow(|own| own.shown.contains(&(table, false)))
}

/// Returns the real tables among a table and its descendants.
pub fn real_members(table: Oid) -> Vec<Oid> {
    let mut tables = catalog::with_descendants(table, pg_sys::NoLock);
    tables.retain(|table| real_tables::is_real_table(*table));
    tables
}

fn generation(table: Oid) -> i64 {
    TRANSACTION.with_borrow_mut(|own| own.generations.get(table).copied()).unwrap_or_else(|| {
        let generation = row_versions::generation(table);
        TRANSACTION.with_borrow_mut(|own| own.generations.set(table, generation));
        generation
    })
}

/// Notes that a statement shows the place of a row. The statement has locked the table.
pub fn show(table: Oid, at: ItemPointerData) {
    let is_cold = tid::is_cold(at);
    // SAFETY: the relation is open.
    if !is_cold && !catalog::with_relation(table, pg_sys::NoLock, |table| unsafe { real_tables::is_real(table) }) {
        return;
    }
    TRANSACTION.with_borrow_mut(|own| own.shown.insert((table, is_cold)));
    if is_cold {
        return;
    }
    let (key, generation) = ((table, rowid::of_delta(at)), generation(table));
    let xmin = occupant(table, at, &raw mut pg_sys::SnapshotAnyData);
    SESSION.with_borrow_mut(|session| {
        let earlier = session.shown.get(&key).copied();
        if earlier.is_none() && session.shown.len() == SHOWN_MAX {
            session.overflows.insert(table, generation);
            return;
        }
        let is_reused = earlier.is_some_and(|it| it.is_reused || (it.xmin != xmin && it.generation != generation));
        session.shown.insert(key, Shown { xmin, generation, transaction: TRANSACTIONS.get(), is_reused });
    });
}

/// Returns the transaction that has written the row which a snapshot sees at a place of the heap part.
fn occupant(table: Oid, at: ItemPointerData, snapshot: pg_sys::Snapshot) -> Option<pg_sys::TransactionId> {
    // SAFETY: the table is open, only a block that it has is read, and the buffer is pinned while its tuple is used.
    catalog::with_relation(table, pg_sys::AccessShareLock, |table| unsafe {
        let blocks = pg_sys::RelationGetNumberOfBlocksInFork(table, pg_sys::ForkNumber::MAIN_FORKNUM);
        let (mut tuple, mut buffer) = (pg_sys::HeapTupleData { t_self: at, ..Default::default() }, 0);
        let is_found = itemptr::item_pointer_get_both(at).0 < blocks
            && pg_sys::heap_fetch(table, snapshot, &raw mut tuple, &raw mut buffer, false);
        is_found.then(|| {
            let xmin = (*tuple.t_data).t_choice.t_heap.t_xmin;
            pg_sys::ReleaseBuffer(buffer);
            xmin
        })
    })
}

/// Fails unless a value that is compared with the `ctid` of a table still means what it did.
pub fn check(table: Oid, at: ItemPointerData) -> Result<()> {
    let (block, offset) = itemptr::item_pointer_get_both(at);
    let Some(snapshot) = xact::active_snapshot().filter(|_| offset != pg_sys::InvalidOffsetNumber) else {
        return Ok(());
    };
    let members = TRANSACTION.with_borrow_mut(|own| own.members.get(table).cloned()).unwrap_or_else(|| {
        let members = real_members(table);
        TRANSACTION.with_borrow_mut(|own| own.members.set(table, members.clone()));
        members
    });
    // A place in a file belongs to one of the members, but each of them has every place in a heap.
    let mut is_valid = !tid::is_cold(at);
    for member in members {
        // SAFETY: the table is open.
        match catalog::with_relation(member, pg_sys::AccessShareLock, |member| unsafe { Lake::of(member) })? {
            Some(lake) if tid::is_cold(at) => is_valid = is_valid || is_in_file(&lake, at, snapshot)?,
            Some(_) => is_valid &= is_in_heap_part(member, at, snapshot).unwrap_or(member != table),
            None => {}
        }
    }
    is_valid.then_some(()).ok_or_else(|| {
        let name = catalog::qualified_name(table);
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot use the ctid ({block},{offset}) of {name}, because its row may have moved"),
            "Select the row by its columns, or read its ctid with FOR UPDATE in the same transaction.",
        )
    })
}

/// Returns `None` if rows have moved, and this session has not shown the place.
fn is_in_heap_part(table: Oid, at: ItemPointerData, snapshot: pg_sys::Snapshot) -> Option<bool> {
    let generation = generation(table);
    let (shown, overflow) = SESSION.with_borrow(|session| {
        (session.shown.get(&(table, rowid::of_delta(at))).copied(), session.overflows.get(&table).copied())
    });
    let Some(shown) = shown else { return (generation == overflow.unwrap_or(0)).then_some(true) };
    let is_ambiguous = shown.is_reused && shown.transaction != TRANSACTIONS.get();
    Some(!is_ambiguous && (shown.generation == generation || occupant(table, at, snapshot) == shown.xmin))
}

fn is_in_file(lake: &Lake, at: ItemPointerData, snapshot: pg_sys::Snapshot) -> Result<bool> {
    let has_shown = TRANSACTION.with_borrow(|own| own.shown.contains(&(lake.table, true)));
    if has_shown && old_rows::to_change(lake.table, at).is_ok() {
        return Ok(true);
    }
    loop {
        let id = tid::row(at);
        let look_up =
            |files: &mut Files| (id.is_some_and(|id| files.known.contains(&row_set::split(id).0)), files.is_complete);
        let files = match TRANSACTION.with_borrow_mut(|own| own.files.get(lake.table).map(look_up)) {
            Some((true, _)) => return Ok(has_shown || !id.is_some_and(tid::is_contested)),
            Some((false, true)) => return Ok(false),
            found => in_temporary_context(|| list_files(lake, snapshot, found.is_some()))?,
        };
        TRANSACTION.with_borrow_mut(|own| own.files.set(lake.table, files));
    }
}

/// Gives the rows of a table's files their TIDs. The manifests name nearly all files, but only a scan is `is_complete`.
fn list_files(lake: &Lake, snapshot: pg_sys::Snapshot, is_complete: bool) -> Result<Files> {
    // SAFETY: the table is open, the snapshot is active, and the slot has the table's row type.
    catalog::with_relation(lake.table, pg_sys::NoLock, |table| unsafe {
        let view = View::new(Some(lake.delta), (*snapshot).curcid, false)?;
        let request = Request {
            descriptor: (*table).rd_att,
            needs: &|_| false,
            conditions: &[],
            parameters: null_mut(),
            snapshot,
            ignores_isolation: false,
            nested: Nested { with_deleted: true, view, ..Nested::default() },
        };
        let (mut scan, mut known) = (ColdScan::open(lake, &request, pg_sys::CurrentMemoryContext), HashSet::new());
        if is_complete {
            let slot = pg_sys::table_slot_create(table, null_mut());
            while let Some(id) = scan.next(slot)? {
                known.insert(row_set::split(id).0);
            }
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            scan.close();
        } else {
            for (first, last) in scan.whole_files()?.extents() {
                (first..=last).step_by(tid::PIECE_ROWS as usize).for_each(|id| _ = tid::of_row(id));
                known.insert(first);
            }
        }
        Ok(Files { known, is_complete })
    })
}
