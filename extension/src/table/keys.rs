//! Makes a unique index, which covers the heap part only, answer for cold rows too.
//!
//! PostgreSQL calls the table before it uses an open index. That is when the index gets a copy of the B-tree routine whose
//! insertion also probes the lake, and whose searches for conflicts end with the matching cold row.

use std::{cell::Cell, ffi::c_char, ptr::null_mut};

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, Datum, IndexScanDesc, IndexUniqueCheck, ItemPointer, ItemPointerData, Relation, TupleTableSlot},
};

use super::{
    cold_row::{in_temporary_context, is_visible},
    cold_scan::{ColdScan, Request},
    key_summary::{self, LakeState},
    lake::Lake,
    method::heap,
    old_rows, tid, writes,
};
use crate::{
    catalog::{
        real_tables,
        table_changes::{self, Change},
    },
    engine::rowid,
    error::{Error, OrRaise, Result},
    fdw::Nested,
    pg::{compat, internals, io, locks, node, xact},
};

/// The B-tree routine, and the copy that replaces it.
struct Routines {
    btree: pg_sys::IndexAmRoutine,
    with_lake: pg_sys::IndexAmRoutine,
}

thread_local! {
    static ROUTINES: Cell<*mut Routines> = const { Cell::new(null_mut()) };
    /// The row that the last write created, if it was an UPDATE that kept all keys.
    static UNCHANGED: Cell<Option<(pg_sys::Oid, u64)>> = const { Cell::new(None) };
    /// The state of the lake in which the last check for a duplicate began.
    static CHECKED: Cell<LakeState> = const { Cell::new(LakeState::UNKNOWN) };
}

/// Heap's state of an index scan, and ours.
#[repr(C)]
struct Fetch {
    heap: pg_sys::IndexFetchHeapData,
    has_probed: bool,
}

/// Calls the B-tree, like [`heap`].
macro_rules! btree {
    ($callback:ident($($argument:expr),*)) => {
        (*ROUTINES.get()).btree.$callback.expect("the B-tree has this callback")($($argument),*)
    };
}

/// # Safety
/// Each value has the type of the table's attribute with that zero-based index.
unsafe fn image_of(table: Relation, values: impl Iterator<Item = (i32, Option<Datum>)>) -> Vec<u8> {
    // SAFETY: the table is open, and has each attribute.
    unsafe { io::image(values.map(|(at, value)| ((*compat::attribute((*table).rd_att, at)).atttypid, value))) }
}

/// Records that a new version of a row has the keys of the old one, so that no cold row can have them.
pub fn note_unchanged(table: pg_sys::Oid, at: ItemPointerData) {
    UNCHANGED.set(Some((table, rowid::of_delta(at))));
}

/// Gives the unique indexes of a table the routine that probes the lake.
///
/// # Safety
/// The table is open.
pub unsafe fn prepare_indexes(table: Relation) {
    UNCHANGED.set(None);
    // SAFETY: each index is referenced while it is changed. Only B-trees are accepted as unique indexes.
    unsafe {
        let list = pg_sys::RelationGetIndexList(table);
        for id in node::oids(list) {
            let Some(index) = pg_sys::RelationIdGetRelation(id).as_mut() else { continue };
            if (*index.rd_index).indisunique && (*index.rd_rel).relam == pg_sys::BTREE_AM_OID {
                // A deferred check locks its index only after this call, and could thereby discard the cache entry.
                if !(*index.rd_index).indimmediate
                    && pg_sys::CheckRelationLockedByMe(table, pg_sys::RowExclusiveLock as i32, true)
                {
                    locks::relation_to_write(id);
                }
                if ROUTINES.get().is_null() {
                    let btree = *index.rd_indam;
                    let with_lake = pg_sys::IndexAmRoutine {
                        aminsert: Some(insert),
                        amrescan: Some(rescan),
                        amgettuple: Some(next),
                        ..btree
                    };
                    ROUTINES.set(Box::leak(Box::new(Routines { btree, with_lake })));
                }
                internals::set_index_routine(index, &raw mut (*ROUTINES.get()).with_lake);
            }
            pg_sys::RelationClose(index);
        }
        pg_sys::list_free(list);
    }
}

/// The values of an index's key columns.
pub struct Key {
    pub table: Relation,
    pub index: Relation,
    pub values: Vec<Option<Datum>>,
}

impl Key {
    /// Returns the attribute number of each key column.
    pub fn attributes(&self) -> &[i16] {
        // SAFETY: the index is open, and `indkey` begins with its key columns.
        unsafe { (*(*self.index).rd_index).indkey.values.as_slice(self.values.len()) }
    }

    /// Returns the column or the expression of each key column.
    unsafe fn operands(&self) -> Vec<*mut pg_sys::Node> {
        // SAFETY: the index is open, and has an expression for each key column that is not a column of the table.
        unsafe {
            let mut expressions = node::members(pg_sys::RelationGetIndexExpressions(self.index)).into_iter();
            let operand = |number: &i16| match number {
                0 => expressions.next().expect("the index has the expression"),
                _ => node::column(1, (*self.table).rd_id, *number).cast(),
            };
            self.attributes().iter().map(operand).collect()
        }
    }

    /// Whether the key consists of columns that are compared like their types.
    unsafe fn is_plain(&self) -> bool {
        // SAFETY: both relations are open, and entries of the type cache are never freed.
        self.attributes().iter().enumerate().all(|(at, number)| unsafe {
            let ty = || (*compat::attribute((*self.table).rd_att, i32::from(*number) - 1)).atttypid;
            let family = || (*pg_sys::lookup_type_cache(ty(), pg_sys::TYPECACHE_BTREE_OPFAMILY as i32)).btree_opf;
            *number != 0 && family() == *(*self.index).rd_opfamily.add(at)
        })
    }

    /// Returns the cold rows of the newest state that have this key, including those with tombstones.
    unsafe fn probe(&self, lake: &Lake, state: LakeState, is_for_write: bool) -> Result<Vec<u64>> {
        // SAFETY: both relations are open, and the values have the types of the key columns.
        unsafe {
            // A condition that the scan ignored would turn every row into a duplicate.
            if table_changes::of(lake.table).iter().any(Change::affects_columns) {
                return Err(lake.changing());
            }
            let image = || {
                image_of(
                    self.table,
                    self.attributes().iter().map(|a| i32::from(*a) - 1).zip(self.values.iter().copied()),
                )
            };
            let probe = || {
                let (slot, conditions) = (pg_sys::table_slot_create(self.table, null_mut()), self.conditions());
                let found = xact::with_newest_snapshot(|snapshot| {
                    let request = Request {
                        descriptor: (*self.table).rd_att,
                        needs: &|_| is_for_write,
                        conditions: &conditions,
                        parameters: null_mut(),
                        snapshot,
                        ignores_isolation: true,
                        nested: Nested { is_for_write, with_deleted: true, ..Nested::default() },
                    };
                    let (mut scan, mut found) =
                        (ColdScan::open(lake, &request, pg_sys::CurrentMemoryContext), Vec::new());
                    while let Some(id) = scan.next(slot)? {
                        if is_for_write {
                            old_rows::remember(id, slot, true)?;
                        }
                        found.push(id);
                    }
                    scan.close();
                    Ok(found)
                });
                pg_sys::ExecDropSingleTupleTableSlot(slot);
                found
            };
            match self.is_plain() {
                true => key_summary::unless_absent(lake, self, state, image, probe),
                false => in_temporary_context(probe),
            }
        }
    }

    unsafe fn conditions(&self) -> Vec<*mut pg_sys::Node> {
        // SAFETY: the index has an operator family, an input type and a collation for each key column.
        unsafe {
            let condition = |(at, (var, value)): (usize, (*mut pg_sys::Node, &Option<Datum>))| -> *mut pg_sys::Node {
                let column = &*pg_sys::lookup_type_cache(pg_sys::exprType(var), 0);
                let Some(value) = *value else {
                    let test: *mut pg_sys::NullTest = node::make(pg_sys::NodeTag::T_NullTest);
                    (*test).arg = var.cast();
                    return test.cast();
                };
                let (family, input) = (*(*self.index).rd_opfamily.add(at), *(*self.index).rd_opcintype.add(at));
                let collation = *(*self.index).rd_indcollation.add(at);
                let equals = pg_sys::get_opfamily_member(family, input, input, pg_sys::BTEqualStrategyNumber as i16);
                let is_polymorphic = pg_sys::get_typtype(input) as u8 == pg_sys::TYPTYPE_PSEUDO;
                let ty = if is_polymorphic { pg_sys::getBaseType(column.type_id) } else { input };
                let left = match ty == column.type_id {
                    true => var.cast(),
                    false => pg_sys::makeRelabelType(
                        var.cast(),
                        ty,
                        -1,
                        collation,
                        pg_sys::CoercionForm::COERCE_IMPLICIT_CAST,
                    )
                    .cast(),
                };
                let value =
                    if column.typlen == -1 { pg_sys::pg_detoast_datum(value.cast_mut_ptr()).into() } else { value };
                let right = pg_sys::makeConst(ty, -1, collation, column.typlen.into(), value, false, column.typbyval);
                pg_sys::make_opclause(equals, pg_sys::BOOLOID, false, left, right.cast(), pg_sys::InvalidOid, collation)
                    .cast()
            };
            let equalities = self.operands().into_iter().zip(&self.values).enumerate().map(condition);
            equalities.chain(node::members(pg_sys::RelationGetIndexPredicate(self.index))).collect()
        }
    }
}

/// Whether no cold row has a key. Unless `is_tentative` is set, it waits for a transaction that is removing such a row. With
/// `is_repeat`, it looks only if the lake has changed since the last call, and does not wait either: the row that it finds
/// had no writer when it was drained during this statement, and a later writer may be waiting for our index entry.
#[pg_guard]
unsafe extern "C-unwind" fn is_free(
    table: Relation,
    index: Relation,
    values: *mut Datum,
    nulls: *mut bool,
    is_tentative: bool,
    is_repeat: bool,
) -> bool {
    // SAFETY: both relations are open, and the arrays have an entry for each column of the index.
    unsafe {
        let form = &*(*index).rd_index;
        let values: Vec<_> =
            (0..form.indnkeyatts as usize).map(|at| (!*nulls.add(at)).then(|| *values.add(at))).collect();
        let is_distinct = !form.indnullsnotdistinct && values.contains(&None);
        let Some(lake) = Lake::of(table).or_raise().filter(|_| !is_distinct) else { return true };
        let key = Key { table, index, values };
        loop {
            let state = LakeState::of(&lake).or_raise();
            if CHECKED.replace(state) == state && is_repeat {
                return true;
            }
            let mut dirty =
                pg_sys::SnapshotData { snapshot_type: pg_sys::SnapshotType::SNAPSHOT_DIRTY, ..Default::default() };
            let rows = key.probe(&lake, state, false).or_raise();
            let is_taken = rows.into_iter().any(|id| is_visible(&lake, id, &raw mut dirty));
            if is_taken && dirty.xmax != pg_sys::InvalidTransactionId && !is_tentative && !is_repeat {
                xact::wait_for(dirty.xmax);
            } else if !is_taken || LakeState::of(&lake).or_raise() == state {
                return !is_taken;
            }
            // The writer has ended, or a drain has removed the row and its tombstone since the probe.
            CHECKED.set(LakeState::UNKNOWN);
        }
    }
}

/// Inserts into a unique index. A drain can move a duplicate between the first probe and the insertion, so the probe is
/// repeated. The first one makes the statement wait before it has an entry for which others would wait.
#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
unsafe extern "C-unwind" fn insert(
    index: Relation,
    values: *mut Datum,
    nulls: *mut bool,
    at: ItemPointer,
    table: Relation,
    check: IndexUniqueCheck::Type,
    is_unchanged: bool,
    info: *mut pg_sys::IndexInfo,
) -> bool {
    // SAFETY: the arguments are those of the callback, and no value here has a destructor.
    unsafe {
        // `is_unchanged` is only a hint. A row with a deferred check may be a duplicate already.
        let keeps_key = UNCHANGED.get() == Some(((*table).rd_id, rowid::of_delta(*at)))
            && (*(*index).rd_index).indimmediate
            && (*info).ii_Predicate.is_null()
            && (*info).ii_Expressions.is_null();
        let probes = check != IndexUniqueCheck::UNIQUE_CHECK_NO && real_tables::is_real(table) && !keeps_key;
        let is_tentative = check == IndexUniqueCheck::UNIQUE_CHECK_PARTIAL;
        let probe = |is_repeat| {
            let is_unique = !probes || is_free(table, index, values, nulls, is_tentative, is_repeat);
            if !is_unique && !is_tentative {
                report_duplicate(table, index, values, nulls);
            }
            is_unique
        };
        let was_unique = probe(false);
        btree!(aminsert(index, values, nulls, at, table, check, is_unchanged, info)) & was_unique & probe(true)
    }
}

/// Raises the B-tree's error for a duplicate. pgrx cannot set the fields that name the constraint.
unsafe fn report_duplicate(table: Relation, index: Relation, values: *mut Datum, nulls: *mut bool) {
    unsafe extern "C-unwind" {
        fn errstart(level: i32, domain: *const c_char) -> bool;
        fn errcode(code: i32) -> i32;
        fn errmsg(format: *const c_char, ...) -> i32;
        fn errdetail(format: *const c_char, ...) -> i32;
        fn errtableconstraint(table: Relation, name: *const c_char) -> i32;
        fn errfinish(file: *const c_char, line: i32, function: *const c_char);
        fn BuildIndexValueDescription(index: Relation, values: *mut Datum, nulls: *mut bool) -> *mut c_char;
    }
    // SAFETY: this is the sequence of calls that `ereport` makes, and each format has its arguments.
    unsafe {
        let (name, key) = ((*(*index).rd_rel).relname.data.as_ptr(), BuildIndexValueDescription(index, values, nulls));
        errstart(pg_sys::PGERROR as i32, c"postgres".as_ptr());
        errcode(pgrx::PgSqlErrorCode::ERRCODE_UNIQUE_VIOLATION as i32);
        errmsg(c"duplicate key value violates unique constraint \"%s\"".as_ptr(), name);
        if !key.is_null() {
            errdetail(c"Key %s already exists.".as_ptr(), key);
        }
        errtableconstraint(table, name);
        errfinish(c"keys.rs".as_ptr(), line!() as i32, c"report_duplicate".as_ptr());
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin_fetch(table: Relation) -> *mut pg_sys::IndexFetchTableData {
    // SAFETY: zeroes are the initial state of heap's part, which heap's callbacks later reset and free.
    unsafe {
        // The B-tree calls this too, between an UPDATE and the check of its next index.
        let unchanged = UNCHANGED.get();
        prepare_indexes(table);
        UNCHANGED.set(unchanged);
        refuse_subscription_without_key(table);
        let fetch: *mut Fetch = pg_sys::palloc0(size_of::<Fetch>()).cast();
        (*fetch).heap.xs_base.rel = table;
        fetch.cast()
    }
}

/// With REPLICA IDENTITY FULL, a subscription may search an index that is not unique, and would miss cold rows.
unsafe fn refuse_subscription_without_key(table: Relation) {
    unsafe extern "C-unwind" {
        fn IsLogicalWorker() -> bool;
        fn GetRelationIdentityOrPK(table: Relation) -> pg_sys::Oid;
    }
    // SAFETY: the table is open, and the boundary turns an ERROR into an unwinding panic.
    unsafe {
        if IsLogicalWorker()
            && pg_sys::ffi::pg_guard_ffi_boundary(|| GetRelationIdentityOrPK(table)) == pg_sys::InvalidOid
        {
            let name = crate::pg::catalog::qualified_name((*table).rd_id);
            let message = format!("coldfront: a subscription cannot find rows of {name}, because it has no key");
            Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Give the table a primary key.").raise();
        }
    }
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
            return heap!(index_fetch_tuple(scan, at, snapshot, slot, has_more, is_dead));
        }
        *has_more = false;
        is_dead.as_mut().into_iter().for_each(|is_dead| *is_dead = false);
        writes::fetch_cold((*scan).rel, at, snapshot, slot)
    }
}

/// Whether a scan looks for a conflicting row, as ON CONFLICT and subscriptions do. Only they use a dirty snapshot.
unsafe fn looks_for_conflict(scan: IndexScanDesc) -> bool {
    // SAFETY: a scan with a fetch state has a table and a snapshot.
    unsafe {
        !(*scan).xs_heapfetch.is_null()
            && real_tables::is_real((*scan).heapRelation)
            && (*(*scan).xs_snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_DIRTY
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
        if looks_for_conflict(scan) {
            (*(*scan).xs_heapfetch.cast::<Fetch>()).has_probed = false;
            lock_rows((*scan).heapRelation);
        }
        btree!(amrescan(scan, keys, count, order, order_count));
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn lock_rows(table: Relation) {
    // SAFETY: the table is open.
    unsafe { Lake::of(table) }.and_then(|lake| lake.map_or(Ok(()), |lake| lake.lock_rows())).or_raise();
}

unsafe extern "C-unwind" fn next(scan: IndexScanDesc, direction: pg_sys::ScanDirection::Type) -> bool {
    // SAFETY: the scan has begun, and `begin_fetch` has created the fetch state of a real table.
    unsafe {
        if !looks_for_conflict(scan) {
            return btree!(amgettuple(scan, direction));
        }
        let has_probed = &raw mut (*(*scan).xs_heapfetch.cast::<Fetch>()).has_probed;
        if *has_probed {
            return false;
        }
        btree!(amgettuple(scan, direction)) || {
            *has_probed = true;
            find_conflict(scan)
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn find_conflict(scan: IndexScanDesc) -> bool {
    // SAFETY: a search for a conflict has one equality key for each key column, in order.
    in_temporary_context(|| unsafe {
        let (table, index) = ((*scan).heapRelation, (*scan).indexRelation);
        let Some(lake) = Lake::of(table).or_raise() else { return false };
        let keys = std::slice::from_raw_parts((*scan).keyData, (*scan).numberOfKeys as usize);
        assert_eq!(keys.len(), (*(*index).rd_index).indnkeyatts as usize, "a conflict is found by the whole key");
        let values =
            keys.iter().map(|key| (key.sk_flags as u32 & pg_sys::SK_ISNULL == 0).then_some(key.sk_argument)).collect();
        let rows =
            LakeState::of(&lake).and_then(|state| Key { table, index, values }.probe(&lake, state, true)).or_raise();
        let found = rows.into_iter().find(|id| is_visible(&lake, *id, (*scan).xs_snapshot));
        found.inspect(|id| ((*scan).xs_heaptid, (*scan).xs_recheck) = (tid::of_row(*id).or_raise(), false)).is_some()
    })
}
