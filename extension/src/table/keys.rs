//! Enforces a unique index, which covers the heap part only, for cold rows too, by probing the lake for each new key.

pub mod conditions;

use std::{cell::Cell, ffi::c_char, ptr::null_mut};

use pgrx::{
    pg_guard,
    pg_sys::{self, Datum, IndexUniqueCheck, ItemPointer, ItemPointerData, Relation},
};

use super::{
    cold_bounds::ColdBounds,
    cold_row::is_visible,
    cold_scan::{ColdScan, Request},
    index_key::Key,
    key_summary::{self, LakeState},
    lake::Lake,
    old_rows,
    originals::original,
};
use crate::{
    catalog::{
        real_tables,
        table_changes::{self, Change},
    },
    engine::rowid,
    error::{OrRaise, Result},
    fdw::Nested,
    pg::{compat, io, memory::in_temporary_context, xact},
};
use conditions::Comparison;

thread_local! {
    /// The row that the last write created, if it was an UPDATE that kept all keys.
    static UNCHANGED: Cell<Option<(pg_sys::Oid, u64)>> = const { Cell::new(None) };
    /// The state of the lake in which the last check for a duplicate began.
    static CHECKED: Cell<LakeState> = const { Cell::new(LakeState::UNKNOWN) };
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

/// Forgets the last write, before the next one.
pub fn forget_unchanged() {
    UNCHANGED.set(None);
}

/// A scan ignores conditions on columns that are being changed, which would turn every row into a duplicate.
pub fn refuse_changing_columns(lake: &Lake) -> Result<()> {
    if table_changes::of(lake.table).iter().any(Change::affects_columns) { Err(lake.changing()) } else { Ok(()) }
}

impl Key {
    /// Returns the attribute number and the type of each part of the key that is a column, and is compared like its type.
    unsafe fn plain_columns(&self) -> impl Iterator<Item = Option<(i16, pg_sys::Oid)>> {
        // SAFETY: both relations are open, and entries of the type cache are never freed.
        self.attributes().iter().enumerate().map(|(at, number)| unsafe {
            let ty =
                (*number != 0).then(|| (*compat::attribute((*self.table).rd_att, i32::from(*number) - 1)).atttypid)?;
            let family = (*pg_sys::lookup_type_cache(ty, pg_sys::TYPECACHE_BTREE_OPFAMILY as i32)).btree_opf;
            (family == *(*self.index).rd_opfamily.add(at)).then_some((*number, ty))
        })
    }

    /// Whether the newest bounds of a cold tier exclude this key.
    pub unsafe fn is_beyond(&self, lake: &Lake) -> Result<bool> {
        // SAFETY: the values have the types of the key columns.
        let excludes = |bounds: ColdBounds| unsafe {
            let mut parts = self.plain_columns().zip(&self.values);
            bounds.has_no_rows()
                || parts.any(|(column, value)| column.is_some_and(|(number, ty)| bounds.excludes(number, ty, *value)))
        };
        Ok(lake.upper_bound.is_some() && (excludes(ColdBounds::of_cutoff(lake)) || excludes(ColdBounds::newest(lake)?)))
    }

    /// Returns the cold rows of the newest state that have this key. They may have tombstones.
    pub unsafe fn probe(&self, lake: &Lake, state: LakeState, is_for_write: bool) -> Result<Vec<u64>> {
        // SAFETY: both relations are open, and the values have the types of the key columns.
        unsafe {
            refuse_changing_columns(lake)?;
            // A row may have been deleted because the index could not take it.
            // Otherwise the tombstones are not worth reading.
            let with_deleted = || !in_temporary_context(|| conditions::are_fallible(self.index));
            let image = || {
                let attributes = self.attributes().iter().map(|number| i32::from(*number) - 1);
                with_deleted().then(|| image_of(self.table, attributes.zip(self.values.iter().copied())))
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
                        nested: Nested { is_for_write, with_deleted: with_deleted(), ..Nested::default() },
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
            match self.plain_columns().all(|column| column.is_some()) {
                true => key_summary::unless_absent(lake, self, state, image, probe),
                false => in_temporary_context(probe),
            }
        }
    }

    pub unsafe fn conditions(&self) -> Vec<*mut pg_sys::Node> {
        let strategy = pg_sys::BTEqualStrategyNumber as u16;
        let equalities = self.values.iter().enumerate().map(|(at, value)| Comparison { at, strategy, value: *value });
        // SAFETY: the index is open, and the values have the types of its key columns.
        unsafe { conditions::of(self.index, equalities) }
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
        if key.is_beyond(&lake).or_raise() {
            CHECKED.set(LakeState::UNKNOWN);
            return true;
        }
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
pub unsafe extern "C-unwind" fn insert(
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
        // PostgreSQL checks a key WITHOUT OVERLAPS like an exclusion constraint, by a search after the insertion.
        let is_checked_here = check != IndexUniqueCheck::UNIQUE_CHECK_NO && !(*(*index).rd_index).indisexclusion;
        // The last scan of a concurrent build inserts existing rows, which a drain may have copied to the lake meanwhile.
        let probes = is_checked_here && real_tables::is_real(table) && !keeps_key && !(*info).ii_Concurrent;
        let is_tentative = check == IndexUniqueCheck::UNIQUE_CHECK_PARTIAL;
        let probe = |is_repeat| {
            let is_unique = !probes || is_free(table, index, values, nulls, is_tentative, is_repeat);
            if !is_unique && !is_tentative {
                report_duplicate(table, index, values, nulls);
            }
            is_unique
        };
        let was_unique = probe(false);
        original!(index, aminsert(index, values, nulls, at, table, check, is_unchanged, info))
            & was_unique
            & probe(true)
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
