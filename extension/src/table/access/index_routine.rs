//! Makes the indexes of a real table, which cover its heap part only, answer for cold rows too.
//!
//! Unique checks, ON CONFLICT and subscriptions use an index directly, without a plan that the planner hooks could
//! change. Left alone, `INSERT … ON CONFLICT (id) DO UPDATE` would find no entry for a cold row, and insert its key a
//! second time.
//!
//! PostgreSQL calls the table before it uses an open index. That is when the index gets a copy of its routine whose
//! insertion also [probes the lake](keys), and whose searches with a dirty snapshot end with the matching cold rows.

use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, IndexScanDesc, ItemPointer, Relation, TupleTableSlot},
};

use super::{cold_row::is_visible, fetches, row_search::RowSearch};
use crate::{
    catalog::real_tables,
    delta::{shmem, stand_ins},
    error::OrRaise,
    pg::{internals, locks, memory::in_temporary_context, node, predicate, xact},
    scan::verification,
    table::{
        index_key::Key,
        indexes::keys::{
            self,
            conditions::{self, Comparison},
            lake_state::LakeState,
            probe,
        },
        lake::Lake,
        originals::{ROUTINES, Routines, heap, original},
        serializable, tid,
    },
};

unsafe extern "C-unwind" {
    /// `replication/logicalrelation.h`; not part of the generated bindings.
    fn GetRelationIdentityOrPK(table: Relation) -> pg_sys::Oid;
}

/// Heap's state of an index scan, and ours. All zeroes are a valid value.
#[repr(C)]
struct Fetch {
    heap: pg_sys::IndexFetchHeapData,
    /// The scan [looks for a row](looks_for_row), and may wait for a lock. The B-tree's own check of a key must not.
    is_search: bool,
    has_left_index: bool,
    /// The value of [`shmem::restores`] when the search began.
    restores: u64,
    /// Null, or a value that the memory context of this state owns.
    search: *mut Option<RowSearch>,
}

/// Replaces the routines of the indexes of a table. Unique and exclusion indexes reach the lake, as does any other that a
/// subscription may search.
///
/// # Safety
/// The table is open.
pub unsafe fn prepare(table: Relation) {
    // SAFETY: each index is referenced while it is changed. The boundary turns an ERROR into an unwinding panic.
    unsafe {
        let is_keyless_subscriber = xact::is_subscription_worker()
            && pg_sys::ffi::pg_guard_ffi_boundary(|| GetRelationIdentityOrPK(table)) == pg_sys::InvalidOid;
        let list = pg_sys::RelationGetIndexList(table);
        for id in node::oids(list) {
            let Some(index) = pg_sys::RelationIdGetRelation(id).as_mut() else { continue };
            let form = &*index.rd_index;
            let is_key = form.indisexclusion || (form.indisunique && (*index.rd_rel).relam == pg_sys::BTREE_AM_OID);
            // A deferred check locks its index only after this call, and could thereby discard the cache entry.
            if is_key
                && !form.indimmediate
                && pg_sys::CheckRelationLockedByMe(table, pg_sys::RowExclusiveLock as i32, true)
            {
                locks::relation_to_write(id);
            }
            if (*index.rd_indam).amgettuple.is_some() {
                replace_routine(index, is_key || is_keyless_subscriber);
            }
            pg_sys::RelationClose(index);
        }
        pg_sys::list_free(list);
    }
}

unsafe fn replace_routine(index: Relation, reaches_lake: bool) {
    // SAFETY: the index is referenced. Before the first replacement for an access method, all its indexes have the original.
    unsafe {
        let copy = || {
            let original = *(*index).rd_indam;
            let with_lake = pg_sys::IndexAmRoutine {
                aminsert: Some(insert),
                amrescan: Some(rescan),
                amgettuple: Some(next),
                ..original
            };
            let guarded = pg_sys::IndexAmRoutine { amrescan: Some(guarded_rescan), ..original };
            Box::into_raw(Box::new(Routines { with_lake, guarded, original }))
        };
        let routines =
            ROUTINES.with_borrow_mut(|all| *all.entry((*(*index).rd_rel).relam.to_u32()).or_insert_with(copy));
        let routine = if reaches_lake { &raw mut (*routines).with_lake } else { &raw mut (*routines).guarded };
        internals::set_index_routine(index, routine);
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin_fetch(table: Relation) -> *mut pg_sys::IndexFetchTableData {
    // SAFETY: zeroes are the initial state of heap's part, which heap's callbacks later reset and free.
    unsafe {
        prepare(table);
        serializable::note_use(table);
        let fetch: *mut Fetch = pg_sys::palloc0(size_of::<Fetch>()).cast();
        (*fetch).heap.xs_base.rel = table;
        fetch.cast()
    }
}

pub unsafe extern "C-unwind" fn end_fetch(scan: *mut pg_sys::IndexFetchTableData) {
    // SAFETY: `begin_fetch` has created the state.
    unsafe {
        if !(*scan.cast::<Fetch>()).search.is_null() {
            end_search(scan.cast());
        }
        heap!(index_fetch_end(scan));
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end_search(fetch: *mut Fetch) {
    // SAFETY: the search lives as long as the state.
    unsafe { (*fetch).search.as_mut() }.and_then(Option::take).map_or(Ok(()), RowSearch::close).or_raise();
}

pub unsafe extern "C-unwind" fn fetch(
    scan: *mut pg_sys::IndexFetchTableData,
    at: ItemPointer,
    snapshot: pg_sys::Snapshot,
    slot: *mut TupleTableSlot,
    has_more: *mut bool,
    is_dead: *mut bool,
) -> bool {
    // SAFETY: the arguments are those of the callback, in which `is_dead` may be null.
    unsafe {
        if !tid::is_cold(*at) {
            let root = *at;
            let mut is_found = heap!(index_fetch_tuple(scan, at, snapshot, slot, has_more, is_dead));
            if is_found && (*scan.cast::<Fetch>()).is_search && lock_if_movable((*scan).rel, slot) {
                // A drain may have moved the row during the wait.
                (*at, *has_more) = (root, false);
                is_found = heap!(index_fetch_tuple(scan, at, snapshot, slot, has_more, is_dead));
            }
            if is_found && predicate::is_tracked(snapshot) {
                serializable::read((*scan).rel, slot, snapshot);
            }
            return is_found && !stand_ins::hide(slot, snapshot);
        }
        *has_more = false;
        is_dead.as_mut().into_iter().for_each(|is_dead| *is_dead = false);
        fetches::fetch_cold((*scan).rel, at, snapshot, slot)
    }
}

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
unsafe extern "C-unwind" fn insert(
    index: Relation,
    values: *mut pg_sys::Datum,
    nulls: *mut bool,
    at: ItemPointer,
    table: Relation,
    check: pg_sys::IndexUniqueCheck::Type,
    is_unchanged: bool,
    info: *mut pg_sys::IndexInfo,
) -> bool {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        // A serialization failure takes precedence over a duplicate. Only the second check cannot miss a reader.
        let find_readers = || xact::is_serializable().then(|| serializable::write_key(index, values, nulls));
        find_readers();
        let is_unique = keys::insert(index, values, nulls, at, table, check, is_unchanged, info);
        find_readers();
        is_unique
    }
}

/// Whether a scan looks for a row to change or for a conflict, as ON CONFLICT, subscriptions and exclusion constraints do.
/// Only they use a dirty snapshot.
unsafe fn looks_for_row(scan: IndexScanDesc) -> bool {
    // SAFETY: a scan with a fetch state has a table and a snapshot.
    unsafe {
        !(*scan).xs_heapfetch.is_null()
            && real_tables::is_real((*scan).heapRelation)
            && (*(*scan).xs_snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_DIRTY
            && !is_being_built((*scan).indexRelation)
    }
}

/// The build of an exclusion constraint searches its index once for each row of the table. One query validates the cold
/// rows afterward instead. Every writer has a `RowExclusiveLock` on the index.
unsafe fn is_being_built(index: Relation) -> bool {
    // SAFETY: the index is open, and looking up a local lock cannot fail.
    unsafe {
        let holds = |lock: u32| pg_sys::CheckRelationLockedByMe(index, lock as i32, false);
        (*(*index).rd_index).indisexclusion && holds(pg_sys::AccessExclusiveLock) && !holds(pg_sys::RowExclusiveLock)
    }
}

unsafe extern "C-unwind" fn rescan(
    scan: IndexScanDesc,
    keys: pg_sys::ScanKey,
    count: i32,
    order: pg_sys::ScanKey,
    order_count: i32,
) {
    // SAFETY: the arguments are passed on unchanged, and `begin_fetch` has created the fetch state of a real table.
    unsafe {
        if looks_for_row(scan) {
            let fetch = (*scan).xs_heapfetch.cast::<Fetch>();
            ((*fetch).is_search, (*fetch).has_left_index) = (true, false);
            (*fetch).restores = restores();
            end_search(fetch);
            lock_to_search((*scan).heapRelation);
        }
        guarded_rescan(scan, keys, count, order, order_count);
    }
}

unsafe extern "C-unwind" fn guarded_rescan(
    scan: IndexScanDesc,
    keys: pg_sys::ScanKey,
    count: i32,
    order: pg_sys::ScanKey,
    order_count: i32,
) {
    // SAFETY: the arguments are passed on unchanged. A bitmap scan has no table, and is checked when it begins to read one.
    unsafe {
        let (table, snapshot) = ((*scan).heapRelation, (*scan).xs_snapshot);
        if !table.is_null() && (*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_MVCC {
            require_permit(table, snapshot, !(*scan).parallel_scan.is_null());
        }
        original!((*scan).indexRelation, amrescan(scan, keys, count, order, order_count));
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn require_permit(table: Relation, snapshot: pg_sys::Snapshot, is_parallel: bool) {
    // SAFETY: the table is open. Its indexes keep their routines for a while after it has become a heap table again.
    unsafe {
        if real_tables::is_real(table)
            && !verification::is_permitted((*table).rd_id, snapshot)
            && !(is_parallel && verification::is_permitted_in_parallel((*table).rd_id))
        {
            verification::refuse((*table).rd_id);
        }
    }
}

/// A search in a hot tier excludes drains only once it meets a row that they could move, or goes on to the lake.
#[pg_guard]
unsafe extern "C-unwind" fn lock_to_search(table: Relation) {
    // SAFETY: the table is open.
    match unsafe { Lake::of(table) }.or_raise() {
        Some(lake) if lake.keeps_hot_rows => lake.lock_hot_tids(),
        Some(lake) => lake.lock_rows().or_raise(),
        None => {}
    }
}

/// Returns whether the lock was newly taken.
#[pg_guard]
unsafe extern "C-unwind" fn lock_if_movable(table: Relation, row: *mut TupleTableSlot) -> bool {
    // SAFETY: the slot has a row of the open table.
    let lake = unsafe { Lake::of(table).or_raise().filter(|lake| lake.may_move(row) && !lake.holds_rows()) };
    lake.inspect(|lake| lake.lock_rows().or_raise()).is_some()
}

unsafe extern "C-unwind" fn next(scan: IndexScanDesc, direction: pg_sys::ScanDirection::Type) -> bool {
    // SAFETY: the scan has begun, and `begin_fetch` has created the fetch state of a real table.
    unsafe {
        let next_in_index = move || original!((*scan).indexRelation, amgettuple(scan, direction));
        if predicate::is_tracked((*scan).xs_snapshot) && serializable::read_key(scan) {
            // The B-tree uses its snapshot only to lock pages and to keep pins. An error ends the scan.
            let snapshot = std::mem::replace(&mut (*scan).xs_snapshot, &raw mut pg_sys::SnapshotAnyData);
            let is_found = next_in_index();
            (*scan).xs_snapshot = snapshot;
            return is_found;
        }
        if !looks_for_row(scan) {
            return next_in_index();
        }
        let fetch = (*scan).xs_heapfetch.cast::<Fetch>();
        while !((!(*fetch).has_left_index && next_in_index()) || next_cold(scan)) {
            if !may_have_missed_restore(scan) {
                return false;
            }
            // Without new keys, a scan keeps its own.
            rescan(scan, std::ptr::null_mut(), (*scan).numberOfKeys, std::ptr::null_mut(), 0);
        }
        true
    }
}

#[pg_guard]
extern "C-unwind" fn restores() -> u64 {
    shmem::restores()
}

/// Whether a row may have left the lake for the heap part while a search was between the two.
#[pg_guard]
unsafe extern "C-unwind" fn may_have_missed_restore(scan: IndexScanDesc) -> bool {
    // SAFETY: the scan has the fetch state of a real table, which is open.
    unsafe {
        (*(*scan).xs_heapfetch.cast::<Fetch>()).restores != shmem::restores()
            && Lake::of((*scan).heapRelation).or_raise().is_some_and(|lake| lake.keeps_hot_rows)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn next_cold(scan: IndexScanDesc) -> bool {
    // SAFETY: the scan has the fetch state of a real table.
    in_temporary_context(|| unsafe {
        let fetch = (*scan).xs_heapfetch.cast::<Fetch>();
        let mut found = None;
        if !std::mem::replace(&mut (*fetch).has_left_index, true)
            && let Some(lake) = Lake::of((*scan).heapRelation).or_raise()
        {
            let key = searched_key(scan);
            let is_exclusion = (*(*key.index).rd_index).indisexclusion;
            if !is_exclusion && key.is_beyond(&lake).or_raise() {
                return false;
            }
            lake.lock_rows().or_raise();
            if is_unique(&key) && !is_exclusion {
                let rows = LakeState::of(&lake).and_then(|state| probe::rows(&lake, &key, state, true)).or_raise();
                found = rows.into_iter().find(|id| is_visible(&lake, *id, (*scan).xs_snapshot));
            } else {
                let context = pg_sys::GetMemoryChunkContext(fetch.cast());
                let wanted = if is_exclusion { searched_rows(scan, &lake) } else { key.conditions() };
                let search = RowSearch::open((key.table, &lake), &wanted, context);
                (*fetch).search = PgMemoryContexts::For(context).leak_and_drop_on_delete(Some(search));
            }
        }
        if let Some(Some(search)) = (*fetch).search.as_mut() {
            found = search.next().or_raise();
        }
        found.inspect(|id| ((*scan).xs_heaptid, (*scan).xs_recheck) = (tid::of_row(*id), false)).is_some()
    })
}

/// Returns the leading key columns that a search fixes. A subscription has no value for an expression, and compares the
/// rows that it gets with all its values.
unsafe fn searched_key(scan: IndexScanDesc) -> Key {
    // SAFETY: such a search has equality keys in the order of the index's columns.
    unsafe {
        let (table, index) = ((*scan).heapRelation, (*scan).indexRelation);
        let is_btree = (*(*index).rd_rel).relam == pg_sys::BTREE_AM_OID;
        let keys = std::slice::from_raw_parts((*scan).keyData, (*scan).numberOfKeys as usize);
        let leading = keys.iter().zip(1..).take_while(|(key, column)| is_btree && key.sk_attno == *column);
        let values = leading.map(|(key, _)| (key.sk_flags as u32 & pg_sys::SK_ISNULL == 0).then_some(key.sk_argument));
        Key { table, index, values: values.collect() }
    }
}

/// Returns the conditions of a search in the index of an exclusion constraint, whose keys have any operators.
unsafe fn searched_rows(scan: IndexScanDesc, lake: &Lake) -> Vec<*mut pg_sys::Node> {
    probe::refuse_changing_columns(lake).or_raise();
    let comparison = |key: &pg_sys::ScanKeyData| Comparison {
        at: key.sk_attno as usize - 1,
        strategy: key.sk_strategy,
        value: (key.sk_flags as u32 & pg_sys::SK_ISNULL == 0).then_some(key.sk_argument),
    };
    // SAFETY: the scan has its keys, whose values have the types of their columns.
    unsafe {
        let keys = std::slice::from_raw_parts((*scan).keyData, (*scan).numberOfKeys as usize);
        conditions::of((*scan).indexRelation, keys.iter().map(comparison))
    }
}

/// Whether at most one row can have a key.
unsafe fn is_unique(key: &Key) -> bool {
    // SAFETY: the index is open.
    let form = unsafe { &*(*key.index).rd_index };
    form.indisunique
        && key.values.len() == form.indnkeyatts as usize
        && (form.indnullsnotdistinct || !key.values.contains(&None))
}
