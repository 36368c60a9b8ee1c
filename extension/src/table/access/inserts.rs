//! The callbacks that insert rows, into the heap part or into the statement's bulk write.
//!
//! The callbacks without `#[pg_guard]` let heap's errors pass, so they hold no value with a destructor.

use std::ptr::null_mut;

use pgrx::{
    pg_guard,
    pg_sys::{self, Relation, TupleTableSlot},
};

use super::{index_routine, rollups, statement};
use crate::{
    catalog::table::Table,
    convert::storable,
    engine::rewrite,
    error::OrRaise,
    pg::{
        internals,
        memory::in_temporary_context,
        statistics::{self, Counter},
    },
    table::{first_pass::capture, indexes::keys, lake::Lake, originals::heap, serializable},
    txn::row_sender::ModifyKind,
};

/// Hands new rows to the statement's bulk write, and returns how many of them it has taken, which are the first ones.
/// `batch` is null, or the argument of [`insert_many`] that `slots` is a part of.
#[pg_guard]
unsafe extern "C-unwind" fn collect_rows(
    table: Relation,
    slots: *mut *mut TupleTableSlot,
    count: usize,
    command: u32,
    batch: *const *mut TupleTableSlot,
) -> usize {
    // SAFETY: the table is open, and `slots` has `count` rows of its type.
    unsafe {
        let Some(lake) = Lake::of(table).or_raise() else {
            return usize::from(count == 1 && rewrite::divert(table, *slots).or_raise());
        };
        let may_bypass = || statement::can_bypass_heap(table, ModifyKind::Insert);
        if let Some(restored) = statement::restored_rows(command)
            && let Some(taken) =
                restored.take((table, &lake), std::slice::from_raw_parts_mut(slots, count), may_bypass).or_raise()
        {
            statistics::count(table, Counter::Inserted, taken as i64);
            return taken;
        }
        let Some(collector) = statement::collector((table, &lake), ModifyKind::Insert, command, false).or_raise()
        else {
            return 0;
        };
        lake.lock_to_insert(table, statement::is_running()).or_raise();
        lake.count(0, 0);
        let mut collector = collector.borrow_mut();
        let take = |slot: &&*mut TupleTableSlot| {
            collector.is_open() && {
                let added =
                    collector.add(0, Some(**slot)).inspect_err(|_| internals::blame_copied_row(table, batch, *slot));
                added.map_err(|error| error.on_relation(&lake.cold.relation)).or_raise();
                (***slot).tts_tableOid = lake.table;
                true
            }
        };
        let taken = std::slice::from_raw_parts(slots, count).iter().take_while(take).count();
        statistics::count(table, Counter::Inserted, taken as i64);
        taken
    }
}

/// Validates and counts new rows, and prepares the indexes into which the executor inserts them next.
#[pg_guard]
pub(super) unsafe extern "C-unwind" fn before_write(
    table: Relation,
    slots: *const *mut TupleTableSlot,
    count: usize,
    batch: *const *mut TupleTableSlot,
) {
    // SAFETY: the table is open, and `slots` has `count` rows of its type.
    unsafe {
        let (lake, rows) = (Lake::of(table).or_raise(), std::slice::from_raw_parts(slots, count));
        // A hot tier accepts any row, because nothing forces it into the lake.
        let is_rewritten_hot_tier = || Table::of((*(*table).rd_rel).relrewrite).is_some_and(|t| t.keeps_hot_rows());
        let is_hot_tier = lake.as_ref().map_or_else(is_rewritten_hot_tier, |lake| lake.keeps_hot_rows);
        let check = |slot: &*mut TupleTableSlot| {
            storable::check(table, *slot).inspect_err(|_| internals::blame_copied_row(table, batch, slot)).or_raise()
        };
        let bytes = if is_hot_tier { 0 } else { in_temporary_context(|| rows.iter().map(check).sum()) };
        if let Some(lake) = lake {
            lake.lock_to_insert(table, statement::is_running()).or_raise();
            lake.count(if lake.drains_new_rows() { rows.len() as u64 } else { 0 }, bytes);
            serializable::before_write(&lake);
            keys::batches::of_slots(table, rows).or_raise();
        }
        keys::forget_unchanged();
        index_routine::prepare(table);
    }
}

pub unsafe extern "C-unwind" fn insert(
    table: Relation,
    mut slot: *mut TupleTableSlot,
    command: u32,
    options: i32,
    bulk: *mut pg_sys::BulkInsertStateData,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        rollups::note_new(table, &raw const slot, 1);
        if collect_rows(table, &raw mut slot, 1, command, null_mut()) == 0 {
            before_write(table, &raw const slot, 1, null_mut());
            heap!(tuple_insert(table, slot, command, options, bulk));
            capture::note_new(table, &raw const slot, 1);
        }
    }
}

pub unsafe extern "C-unwind" fn insert_speculative(
    table: Relation,
    slot: *mut TupleTableSlot,
    command: u32,
    options: i32,
    bulk: *mut pg_sys::BulkInsertStateData,
    token: u32,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        before_write(table, &raw const slot, 1, null_mut());
        rollups::note_new(table, &raw const slot, 1);
        heap!(tuple_insert_speculative(table, slot, command, options, bulk, token));
        capture::note_new(table, &raw const slot, 1);
    }
}

pub unsafe extern "C-unwind" fn insert_many(
    table: Relation,
    slots: *mut *mut TupleTableSlot,
    count: i32,
    command: u32,
    options: i32,
    bulk: *mut pg_sys::BulkInsertStateData,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        rollups::note_new(table, slots, count as usize);
        let (batch, taken) = (slots, collect_rows(table, slots, count as usize, command, slots));
        if let (slots, count @ 1..) = (slots.add(taken), count - taken as i32) {
            before_write(table, slots, count as usize, batch);
            heap!(multi_insert(table, slots, count, command, options, bulk));
            capture::note_new(table, slots, count as usize);
        }
    }
}
