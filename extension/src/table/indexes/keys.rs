//! Enforces a unique index, which covers the heap part only, for cold rows too, by probing the lake for each new key.
//!
//! A drain can run between the probe and the insertion into the B-tree. Suppose that the key 7 is in the heap part when
//! an INSERT of another 7 probes the lake. A drain then moves the row, and the B-tree finds only a deleted tuple, so
//! both checks pass. [`insert`] therefore probes again afterward if the lake has changed.

pub mod batches;
pub mod conditions;
mod filters;
mod known;
pub mod lake_state;
pub mod probe;

use std::{
    cell::{Cell, RefCell},
    ffi::c_char,
};

use pgrx::{
    pg_guard,
    pg_sys::{self, Datum, IndexUniqueCheck, ItemPointer, ItemPointerData, Relation},
};

use crate::{
    catalog::real_tables,
    delta::{bulk, row_identity},
    engine::rowid,
    error::OrRaise,
    pg::{
        handles::{OwnedSlot, Rel, Snapshot},
        internals,
        memory::in_temporary_context,
        tree::Tree,
        xact,
    },
    table::{
        access::{cold_row::is_visible, old_rows},
        index_key::Key,
        lake::Lake,
        originals::original,
        tid,
        validation::index_entries::attributes,
    },
};
use lake_state::LakeState;

/// The change of a row by an UPDATE.
struct Updated {
    table: pg_sys::Oid,
    /// The TIDs of the two versions.
    old: ItemPointerData,
    new: u64,
    /// The columns of unique keys that it has changed.
    changed: Vec<i16>,
    /// The old version can be read until this transaction ends.
    writer: u64,
}

thread_local! {
    /// The last write, if it was an UPDATE.
    static UPDATED: RefCell<Option<Updated>> = const { RefCell::new(None) };
    /// The state of the lake in which the last check for a duplicate began. It is unknown if that check needed no state.
    static CHECKED: Cell<LakeState> = const { Cell::new(LakeState::UNKNOWN) };
}

/// Records that a new version of a row has the keys of the old one, except for those with a `changed` column. No cold row
/// can have such a key.
pub fn note_unchanged(table: pg_sys::Oid, (old, new): (ItemPointerData, ItemPointerData), changed: Vec<i16>) {
    UPDATED.set(Some(Updated { table, old, new: rowid::of_delta(new), changed, writer: xact::id_if_any() }));
}

/// Whether the last write has kept a row's key in an index on plain columns. It cannot fail.
fn has_kept_key(table: Rel<'_>, index: Rel<'_>, at: ItemPointerData) -> bool {
    UPDATED.with_borrow(|updated| {
        updated.as_ref().is_some_and(|it| {
            (it.table, it.new) == (table.oid(), rowid::of_delta(at))
                && !index.key_attributes().iter().any(|number| it.changed.contains(number))
        })
    })
}

/// Like [`has_kept_key`], for an index with expressions or a predicate. The write must have kept all columns that they read.
#[pg_guard]
unsafe extern "C-unwind" fn has_kept_inputs(
    table: Rel<'_>,
    index: Rel<'_>,
    info: *mut pg_sys::IndexInfo,
    at: ItemPointerData,
) -> bool {
    let is_last =
        |it: &&Updated| (it.table, it.new, it.writer) == (table.oid(), rowid::of_delta(at), xact::id_if_any());
    let Some(former) = UPDATED.with_borrow(|updated| updated.as_ref().filter(is_last).map(|it| it.old)) else {
        return false;
    };
    // SAFETY: the slots are made for the table, `info` describes the index, and the answer is a boolean.
    unsafe {
        in_temporary_context(|| {
            let (old, new) = (OwnedSlot::for_table(table), OwnedSlot::for_table(table));
            let has_old = match tid::is_cold(former) {
                true => tid::row(former).is_some_and(|id| old_rows::fetch(table.oid(), id, old.get()).is_ok()),
                false => internals::fetch_stored(table, former, Snapshot::any(), old.get()),
            };
            let is_kept = |number: i16| number > 0 && row_identity::is_same(old.get(), new.get(), number);
            has_old
                && internals::fetch_stored(table, at, Snapshot::any(), new.get())
                && attributes(index, Tree::new(info)).into_iter().all(is_kept)
        })
    }
}

/// Forgets the last write, before the next one.
pub fn forget_unchanged() {
    UPDATED.set(None);
}

/// Whether no cold row has a key. Unless `is_tentative` is set, it waits for a transaction that is removing such a row. With
/// `is_repeat`, it looks only if the lake has changed since the last call, and does not wait either: the row that it finds
/// had no writer when it was drained during this statement, and a later writer may be waiting for our index entry.
#[pg_guard]
unsafe extern "C-unwind" fn is_free(
    table: Rel<'_>,
    index: Rel<'_>,
    values: *mut Datum,
    nulls: *mut bool,
    is_tentative: bool,
    is_repeat: bool,
) -> bool {
    let form = index.index_form();
    // SAFETY: the arrays have an entry for each column of the index, with the type of that column.
    unsafe {
        let values = (0..form.key_count).map(|at| (!*nulls.add(at)).then(|| *values.add(at))).collect();
        let key = Key { table, index, values };
        let is_distinct = form.has_distinct_nulls && key.values.contains(&None);
        let Some(lake) = Lake::of(table).or_raise().filter(|_| !is_distinct) else { return true };
        if key.is_beyond(&lake).or_raise() {
            CHECKED.set(LakeState::UNKNOWN);
            return true;
        }
        loop {
            let state = LakeState::of(&lake).or_raise();
            if CHECKED.replace(state) == state && is_repeat {
                return true;
            }
            let rows = probe::rows(&lake, &key, state, false).or_raise();
            // No probe finds the new version of a row that this transaction has updated in bulk.
            if rows.iter().any(|id| bulk::keeps_key(*id)) {
                return false;
            }
            let (is_taken, deleter) =
                Snapshot::with_dirty(|dirty| (rows.into_iter().any(|id| is_visible(&lake, id, dirty)), dirty.xmax()));
            if is_taken && deleter != pg_sys::InvalidTransactionId && !is_tentative && !is_repeat {
                xact::wait_for(deleter);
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
        let insert_entry = || original!(index, aminsert(index, values, nulls, at, table, check, is_unchanged, info));
        let (table, index) = (Rel::new(table), Rel::new(index));
        // `is_unchanged` is only a hint. A row with a deferred check may be a duplicate already.
        let keeps_key = index.index_form().is_immediate
            && has_kept_key(table, index, *at)
            && (((*info).ii_Predicate.is_null() && (*info).ii_Expressions.is_null())
                || (index.index_form().is_valid && has_kept_inputs(table, index, info, *at)));
        // PostgreSQL checks a key WITHOUT OVERLAPS like an exclusion constraint, by a search after the insertion.
        let is_checked_here = check != IndexUniqueCheck::UNIQUE_CHECK_NO && !index.index_form().is_exclusion;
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
        let (completions, was_unique) = (xact::completions(), probe(false));
        let was_beyond = probes && CHECKED.get() == LakeState::UNKNOWN;
        // Only a commit can raise the bounds that have excluded the key.
        insert_entry() & was_unique & ((was_beyond && xact::completions() == completions) || probe(true))
    }
}

/// Raises the B-tree's error for a duplicate. pgrx cannot set the fields that name the constraint.
unsafe fn report_duplicate(table: Rel<'_>, index: Rel<'_>, values: *mut Datum, nulls: *mut bool) {
    unsafe extern "C-unwind" {
        fn errstart(level: i32, domain: *const c_char) -> bool;
        fn errcode(code: i32) -> i32;
        fn errmsg(format: *const c_char, ...) -> i32;
        fn errdetail(format: *const c_char, ...) -> i32;
        fn errtableconstraint(table: Rel<'_>, name: *const c_char) -> i32;
        fn errfinish(file: *const c_char, line: i32, function: *const c_char);
        fn BuildIndexValueDescription(index: Rel<'_>, values: *mut Datum, nulls: *mut bool) -> *mut c_char;
    }
    let class = index.class();
    // SAFETY: this is the sequence of calls that `ereport` makes, and each format has its arguments.
    unsafe {
        let (name, key) = (class.relname.data.as_ptr(), BuildIndexValueDescription(index, values, nulls));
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
