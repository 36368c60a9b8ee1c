//! The callbacks that insert rows, into the heap part or into the statement's bulk write.
//!
//! The callbacks without `#[pg_guard]` let heap's errors pass, so they hold no value with a destructor.

use std::ptr::null_mut;

use pgrx::{
    pg_guard,
    pg_sys::{self, Relation, TupleTableSlot},
};

use super::{bypass, index_routine, list_values, rollups, statement};
use crate::{
    catalog::table::Table,
    convert::storable,
    engine::rewrite,
    error::OrRaise,
    pg::{
        dead_pages,
        handles::{Rel, Slot},
        internals,
        memory::in_temporary_context,
        statistics::{self, Counter},
    },
    table::{first_pass::capture, indexes::keys, lake::Lake, originals::heap, serializable},
    txn::row_sender::ModifyKind,
};

/// Hands new rows to the statement's bulk write, and returns how many of them it has taken, which are the first ones.
///
/// # Safety
/// The slots have the table's row type. `batch` is null, or the argument of [`insert_many`] that they are a part of.
#[pg_guard]
#[allow(improper_ctypes_definitions, reason = "only Rust calls it")]
unsafe extern "C-unwind" fn collect_rows(
    table: Rel<'_>,
    slots: &mut [Slot<'_>],
    command: u32,
    batch: *const Slot<'_>,
) -> usize {
    let Some(lake) = Lake::of(table).or_raise() else {
        return usize::from(slots.len() == 1 && rewrite::divert(table, slots[0]).or_raise());
    };
    let may_bypass = || bypass::suits_all_rows(table, ModifyKind::Insert);
    if let Some(restored) = statement::restored_rows(command)
        // SAFETY: the lake and the slots belong to the table.
        && let Some(taken) = unsafe { restored.take((table, &lake), slots, may_bypass) }.or_raise()
    {
        statistics::count(table, Counter::Inserted, taken as i64);
        return taken;
    }
    let Some(collecting) = statement::collector((table, &lake), ModifyKind::Insert, command, false).or_raise() else {
        return 0;
    };
    lake.lock_to_insert(table, statement::is_running()).or_raise();
    lake.count(0, 0);
    let mut collector = collecting.collector.borrow_mut();
    let take = |slot: &&Slot<'_>| {
        collector.is_open() && {
            // SAFETY: the slot has the table's row type, and is an element of the batch if there is one.
            let added = unsafe {
                collector.add(0, Some(**slot)).inspect_err(|_| internals::blame_copied_row(table, batch, *slot))
            };
            added.map_err(|error| error.on_relation(&lake.cold.relation)).or_raise();
            slot.set_table(lake.table);
            true
        }
    };
    let taken = slots.iter().take_while(take).count();
    statistics::count(table, Counter::Inserted, taken as i64);
    taken
}

/// Validates and counts new rows, and prepares the indexes into which the executor inserts them next.
///
/// # Safety
/// As for [`collect_rows`].
#[pg_guard]
#[allow(improper_ctypes_definitions, reason = "only Rust calls it")]
pub(super) unsafe extern "C-unwind" fn before_write(table: Rel<'_>, rows: &[Slot<'_>], batch: *const Slot<'_>) {
    let lake = Lake::of(table).or_raise();
    // A hot tier accepts any row, because nothing forces it into the lake.
    let is_rewritten_hot_tier = || Table::of(table.class().relrewrite).is_some_and(|t| t.keeps_hot_rows());
    let is_hot_tier = lake.as_ref().map_or_else(is_rewritten_hot_tier, |lake| lake.keeps_hot_rows);
    // SAFETY: the slot is an element of the batch if there is one.
    let blame = |slot: &Slot<'_>| unsafe { internals::blame_copied_row(table, batch, slot) };
    let check = |slot: &Slot<'_>| storable::check(table, *slot).inspect_err(|_| blame(slot)).or_raise();
    // SAFETY: the result is a number.
    let bytes = if is_hot_tier { 0 } else { unsafe { in_temporary_context(|| rows.iter().map(check).sum()) } };
    if let Some(lake) = lake {
        lake.lock_to_insert(table, statement::is_running()).or_raise();
        lake.count(if lake.drains_new_rows() { rows.len() as u64 } else { 0 }, bytes);
        serializable::before_write(&lake);
        // SAFETY: the slots have the table's row type.
        unsafe { keys::batches::of_slots(table, rows) }.or_raise();
    }
    keys::forget_unchanged();
    index_routine::prepare(table);
}

/// Notes rows that the heap part has just stored.
fn note_stored(table: Rel<'_>, rows: &[Slot<'_>]) {
    rows.iter().for_each(|row| dead_pages::note_row(table, row.tid()));
    capture::note_new(table, rows);
}

pub unsafe extern "C-unwind" fn insert(
    table: Relation,
    slot: *mut TupleTableSlot,
    command: u32,
    options: i32,
    bulk: *mut pg_sys::BulkInsertStateData,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        let (opened, rows) = (Rel::new(table), &mut [Slot::new(slot)]);
        list_values::require_partitions(opened, rows);
        rollups::note_new(opened, rows);
        if collect_rows(opened, rows, command, null_mut()) == 0 {
            before_write(opened, rows, null_mut());
            heap!(tuple_insert(table, slot, command, options, bulk));
            note_stored(opened, rows);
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
        let (opened, rows) = (Rel::new(table), &[Slot::new(slot)]);
        list_values::require_partitions(opened, rows);
        before_write(opened, rows, null_mut());
        rollups::note_new(opened, rows);
        heap!(tuple_insert_speculative(table, slot, command, options, bulk, token));
        note_stored(opened, rows);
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
    // SAFETY: the arguments are passed on unchanged, and a handle has the layout of its pointer.
    unsafe {
        let (opened, batch) = (Rel::new(table), slots.cast::<Slot>());
        let rows = std::slice::from_raw_parts_mut(batch, count as usize);
        list_values::require_partitions(opened, rows);
        rollups::note_new(opened, rows);
        let taken = collect_rows(opened, rows, command, batch);
        let rest = &rows[taken..];
        if !rest.is_empty() {
            before_write(opened, rest, batch);
            heap!(multi_insert(table, slots.add(taken), rest.len() as i32, command, options, bulk));
            note_stored(opened, rest);
        }
    }
}
