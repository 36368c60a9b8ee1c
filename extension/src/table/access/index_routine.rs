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

use super::{cold_row::is_visible, fetches, row_search::RowSearch, upserts};
use crate::{
    catalog::real_tables,
    delta::{self, bulk, shmem},
    error::OrRaise,
    pg::{
        handles::{OpenRel, Rel, Slot, Snapshot},
        internals, locks,
        memory::in_temporary_context,
        predicate,
        tree::Tree,
        xact,
    },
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
    /// The search has moved rows that this transaction had updated in bulk to the heap part.
    has_added_rows: bool,
    /// The search has found a cold row that is visible, and whose values its caller ignores.
    lacks_values: bool,
    /// The value of [`shmem::restores`] when the search began.
    restores: u64,
    /// Null, or a value that the memory context of this state owns.
    search: *mut Option<RowSearch>,
}

/// Replaces the routines of the indexes of a table. Unique and exclusion indexes reach the lake, as does any other that a
/// subscription may search.
pub fn prepare(table: Rel<'_>) {
    // An invalidation during the loop below replaces the description, so this one is taken first.
    let lake = Lake::known(table.oid());
    if lake.as_ref().is_some_and(|lake| lake.are_indexes_prepared.get()) {
        return;
    }
    let mut has_deferrable_key = false;
    // SAFETY: the table is open. The boundary turns an ERROR into an unwinding panic.
    let identity = || unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| GetRelationIdentityOrPK(table.as_ptr())) };
    let is_keyless_subscriber = xact::is_subscription_worker() && identity() == pg_sys::InvalidOid;
    for opened in table.indexes().into_iter().filter_map(OpenRel::without_lock) {
        let (index, form) = (opened.get(), opened.get().index_form());
        let is_key = form.is_exclusion || (form.is_unique && index.class().relam == pg_sys::BTREE_AM_OID);
        // A deferred check locks its index only after this call, and could thereby discard the cache entry.
        has_deferrable_key |= is_key && !form.is_immediate;
        if is_key && !form.is_immediate && table.is_locked(pg_sys::RowExclusiveLock) {
            locks::relation_to_write(index.oid());
        }
        replace_routine(index, is_key || is_keyless_subscriber);
    }
    lake.inspect(|lake| lake.are_indexes_prepared.set(!has_deferrable_key));
}

/// Does nothing for an index that supports only bitmap scans.
fn replace_routine(index: Rel<'_>, reaches_lake: bool) {
    // SAFETY: before the first replacement for an access method, all its indexes have the original.
    unsafe {
        let current = index.read(|entry| entry.rd_indam).as_ref();
        let Some(current) = current.filter(|routine| routine.amgettuple.is_some()) else { return };
        let copy = || {
            let original = *current;
            let with_lake = pg_sys::IndexAmRoutine {
                aminsert: Some(insert),
                amrescan: Some(rescan),
                amgettuple: Some(next),
                ..original
            };
            let guarded = pg_sys::IndexAmRoutine { amrescan: Some(guarded_rescan), ..original };
            Box::into_raw(Box::new(Routines { with_lake, guarded, original }))
        };
        let routines = ROUTINES.with_borrow_mut(|all| *all.entry(index.class().relam.to_u32()).or_insert_with(copy));
        let routine = if reaches_lake { &raw mut (*routines).with_lake } else { &raw mut (*routines).guarded };
        internals::set_index_routine(index, routine);
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin_fetch(table: Relation) -> *mut pg_sys::IndexFetchTableData {
    // SAFETY: zeroes are the initial state of heap's part, which heap's callbacks later reset and free.
    unsafe {
        let table = Rel::new(table);
        prepare(table);
        serializable::note_use(table);
        let fetch: *mut Fetch = pg_sys::palloc0(size_of::<Fetch>()).cast();
        (*fetch).heap.xs_base.rel = table.as_ptr();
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
        let (table, row, seen) = (Rel::new((*scan).rel), Slot::new(slot), Snapshot::new(snapshot));
        if !tid::is_cold(*at) {
            let root = *at;
            let mut is_found = heap!(index_fetch_tuple(scan, at, snapshot, slot, has_more, is_dead));
            if is_found && (*scan.cast::<Fetch>()).is_search && lock_if_movable(table, row) {
                // A drain may have moved the row during the wait.
                (*at, *has_more) = (root, false);
                is_found = heap!(index_fetch_tuple(scan, at, snapshot, slot, has_more, is_dead));
            }
            if is_found && predicate::is_tracked(seen) {
                serializable::read(table, Some(row), seen);
            }
            return is_found && !delta::hides_row(row, seen);
        }
        *has_more = false;
        is_dead.as_mut().into_iter().for_each(|is_dead| *is_dead = false);
        if std::mem::take(&mut (*scan.cast::<Fetch>()).lacks_values) {
            row.store_nulls();
            row.set_tid(*at);
            row.set_table(table.oid());
            return true;
        }
        fetches::fetch_cold(table, *at, seen, row)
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
        let find_readers = || xact::is_serializable().then(|| serializable::write_key(Rel::new(index), values, nulls));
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
            && real_tables::is_real(Rel::new((*scan).heapRelation))
            && Snapshot::new((*scan).xs_snapshot).is_dirty()
            && !is_being_built(Rel::new((*scan).indexRelation))
    }
}

/// The build of an exclusion constraint searches its index once for each row of the table. One query validates the cold
/// rows afterward instead. Every writer has a `RowExclusiveLock` on the index.
fn is_being_built(index: Rel<'_>) -> bool {
    // Looking up a local lock cannot fail, so this needs no guard.
    index.index_form().is_exclusion
        && index.is_locked_exactly(pg_sys::AccessExclusiveLock)
        && !index.is_locked_exactly(pg_sys::RowExclusiveLock)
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
            lock_to_search(Rel::new((*scan).heapRelation));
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
        if let Some(table) = Rel::optional((*scan).heapRelation)
            && let Some(snapshot) = Snapshot::optional((*scan).xs_snapshot).filter(|snapshot| snapshot.is_mvcc())
        {
            require_permit(table, snapshot, !(*scan).parallel_scan.is_null());
        }
        original!((*scan).indexRelation, amrescan(scan, keys, count, order, order_count));
    }
}

#[pg_guard]
extern "C-unwind" fn require_permit(table: Rel<'_>, snapshot: Snapshot<'_>, is_parallel: bool) {
    // The indexes of a table keep their routines for a while after it has become a heap table again.
    if real_tables::is_real(table)
        && !verification::is_permitted(table.oid(), snapshot)
        && !(is_parallel && verification::is_permitted_in_parallel(table.oid()))
    {
        verification::refuse(table.oid());
    }
}

/// A search in a hot tier excludes drains only once it meets a row that they could move, or goes on to the lake.
#[pg_guard]
extern "C-unwind" fn lock_to_search(table: Rel<'_>) {
    match Lake::of(table).or_raise() {
        Some(lake) if lake.keeps_hot_rows => lake.lock_hot_tids(),
        Some(lake) => lake.lock_rows().or_raise(),
        None => {}
    }
}

/// Returns whether the lock was newly taken.
#[pg_guard]
extern "C-unwind" fn lock_if_movable(table: Rel<'_>, row: Slot<'_>) -> bool {
    let lake = Lake::of(table).or_raise().filter(|lake| lake.may_move(row) && !lake.holds_rows());
    lake.inspect(|lake| lake.lock_rows().or_raise()).is_some()
}

unsafe extern "C-unwind" fn next(scan: IndexScanDesc, direction: pg_sys::ScanDirection::Type) -> bool {
    // SAFETY: the scan has begun, and `begin_fetch` has created the fetch state of a real table.
    unsafe {
        let next_in_index = move || original!((*scan).indexRelation, amgettuple(scan, direction));
        if Snapshot::optional((*scan).xs_snapshot).is_some_and(predicate::is_tracked) && serializable::read_key(scan) {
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
            if !std::mem::take(&mut (*fetch).has_added_rows) && !may_have_missed_restore(scan) {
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
            && Lake::of(Rel::new((*scan).heapRelation)).or_raise().is_some_and(|lake| lake.keeps_hot_rows)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn next_cold(scan: IndexScanDesc) -> bool {
    // SAFETY: the scan has the fetch state of a real table, which keeps only the IDs of rows.
    unsafe {
        in_temporary_context(|| {
            let fetch = (*scan).xs_heapfetch.cast::<Fetch>();
            let mut found = None;
            if !std::mem::replace(&mut (*fetch).has_left_index, true)
                && let Some(lake) = Lake::of(Rel::new((*scan).heapRelation)).or_raise()
            {
                let key = searched_key(scan);
                let is_exclusion = key.index.index_form().is_exclusion;
                if !is_exclusion && key.is_beyond(&lake).or_raise() {
                    return false;
                }
                lake.lock_rows().or_raise();
                if is_unique(&key) && !is_exclusion {
                    let rows = LakeState::of(&lake).and_then(|state| upserts::rows(&lake, &key, state)).or_raise();
                    if rows.ids.iter().any(|id| bulk::keeps_key(*id)) {
                        (*fetch).has_added_rows = bulk::new_versions::materialize(lake.delta).or_raise();
                        return false;
                    }
                    found = rows.ids.into_iter().find(|id| is_visible(&lake, *id, Snapshot::new((*scan).xs_snapshot)));
                    (*fetch).lacks_values = found.is_some() && !rows.are_remembered;
                } else if bulk::new_versions::materialize(lake.delta).or_raise() {
                    (*fetch).has_added_rows = true;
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
}

/// Returns the leading key columns that a search fixes. A subscription has no value for an expression, and compares the
/// rows that it gets with all its values.
unsafe fn searched_key<'a>(scan: IndexScanDesc) -> Key<'a> {
    // SAFETY: such a search has equality keys in the order of the index's columns.
    unsafe {
        let (table, index) = (Rel::new((*scan).heapRelation), Rel::new((*scan).indexRelation));
        let is_btree = index.class().relam == pg_sys::BTREE_AM_OID;
        let keys = std::slice::from_raw_parts((*scan).keyData, (*scan).numberOfKeys as usize);
        let leading = keys.iter().zip(1..).take_while(|(key, column)| is_btree && key.sk_attno == *column);
        let values = leading.map(|(key, _)| (key.sk_flags as u32 & pg_sys::SK_ISNULL == 0).then_some(key.sk_argument));
        Key { table, index, values: values.collect() }
    }
}

/// Returns the conditions of a search in the index of an exclusion constraint, whose keys have any operators.
unsafe fn searched_rows<'a>(scan: IndexScanDesc, lake: &Lake) -> Vec<Tree<'a>> {
    probe::refuse_changing_columns(lake).or_raise();
    let comparison = |key: &pg_sys::ScanKeyData| Comparison {
        at: key.sk_attno as usize - 1,
        strategy: key.sk_strategy,
        value: (key.sk_flags as u32 & pg_sys::SK_ISNULL == 0).then_some(key.sk_argument),
    };
    // SAFETY: the scan has its keys, whose values have the types of their columns.
    unsafe {
        let keys = std::slice::from_raw_parts((*scan).keyData, (*scan).numberOfKeys as usize);
        conditions::of(Rel::new((*scan).indexRelation), keys.iter().map(comparison))
    }
}

/// Whether at most one row can have a key.
fn is_unique(key: &Key) -> bool {
    let form = key.index.index_form();
    form.is_unique && key.values.len() == form.key_count && !(form.has_distinct_nulls && key.values.contains(&None))
}
