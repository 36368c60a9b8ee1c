//! Notes the changes of a table during its first pass, in the transactions that make them.
//!
//! An entry names a block whose rows have changed. That is enough to update the new heap, because the pass can compare the
//! block with its [map](super::block_map). The lake does not know where its rows came from, so the entry for a removed row
//! also describes that row, if it may have been copied there.

use std::{cell::Cell, ops::RangeInclusive, ptr::null_mut};

use pgrx::{
    IntoDatum,
    itemptr::item_pointer_get_both,
    pg_guard,
    pg_sys::{self, ItemPointerData, Oid, Relation, Snapshot, TupleTableSlot},
};
use serde::Serialize;

use super::relations::{self, CHANGES};
use crate::{
    catalog::row_cutoff::RowCutoff,
    convert::{self, row_hash, storable},
    error::OrRaise,
    pg::{catalog, compat, internals, io, memory::in_temporary_context, node, zone},
    table::{lake::Lake, lake_queries},
};

/// Longer strings are no keys, and would bloat the log.
const TEXT_KEY_MAX_BYTES: usize = 256;

/// Describes a row well enough to find one with equal values in the lake.
#[derive(Serialize)]
pub struct Removed {
    time: Option<String>,
    hash: i64,
    /// A column, preferably the first of an index, and its value. They keep the search short if many rows have the same time, or
    /// if the table has no time column.
    key_column: Option<i16>,
    key: Option<String>,
}

pub struct Entry {
    pub block: u32,
    /// The offset of a removed row, the WAL position at which it was removed, and its description in JSON.
    pub removed: Option<(u16, u64, String)>,
}

thread_local! {
    /// The log, the subtransaction and the block of the last entry. Another one for them would add nothing.
    static LAST: Cell<Option<(Oid, pg_sys::TransactionId, u32)>> = const { Cell::new(None) };
}

/// Runs `f` with the open log of a table, if it has one. For any other table, this takes only a cached test.
unsafe fn with_log(table: Relation, f: impl FnOnce(Relation, RowCutoff)) {
    // SAFETY: the table is open, and so is the log if the call has found it.
    unsafe {
        let Some(cutoff) = Lake::of(table).or_raise().and_then(|lake| lake.first_pass_cutoff()) else { return };
        let open = |log| pg_sys::try_table_open(log, pg_sys::RowExclusiveLock as i32).as_mut();
        if let Some(log) = relations::find(CHANGES, (*table).rd_id).and_then(open) {
            in_temporary_context(|| f(log, cutoff));
            pg_sys::table_close(log, pg_sys::NoLock as i32);
        }
    }
}

unsafe fn note_block(log: Relation, block: u32) {
    // SAFETY: the log is open, and the transaction has written the block, so it has an ID.
    unsafe {
        let entry = Some(((*log).rd_id, pg_sys::GetCurrentTransactionId(), block));
        if LAST.get() != entry {
            relations::insert(log, [Some(i64::from(block).into()), None, None, None]);
            LAST.set(entry);
        }
    }
}

/// Notes rows that the heap part has just stored.
#[pg_guard]
pub unsafe extern "C-unwind" fn note_new(table: Relation, slots: *const *mut TupleTableSlot, count: usize) {
    // SAFETY: the table is open, and `slots` has `count` of its rows.
    unsafe {
        with_log(table, |log, _| {
            for slot in std::slice::from_raw_parts(slots, count) {
                note_block(log, item_pointer_get_both((**slot).tts_tid).0);
            }
        });
    }
}

/// Notes a row of the heap part that this transaction has just updated or deleted.
#[pg_guard]
pub unsafe extern "C-unwind" fn note_removed(table: Relation, at: ItemPointerData) {
    // SAFETY: the table is open, and the row stays until its removal has committed.
    unsafe {
        with_log(table, |log, cutoff| {
            let ((block, offset), row) = (item_pointer_get_both(at), pg_sys::table_slot_create(table, null_mut()));
            let mut at = at;
            let is_found = internals::fetch_stored(table, &raw mut at, &raw mut pg_sys::SnapshotAnyData, row);
            assert!(is_found, "a row exists until its removal has committed");
            match target(log, cutoff).may_ever_have_been_above(row) && storable::check(table, row).is_ok() {
                true => {
                    // The hash of a range or an array of times is that of its text, which the pass computes in UTC too.
                    let described = zone::in_utc(|| describe(table, row, cutoff));
                    let described = serde_json::to_string(&described).expect("it is plain data");
                    let (block, offset, position) =
                        (i64::from(block), i32::from(offset), pg_sys::GetXLogInsertRecPtr());
                    let position = position.cast_signed();
                    relations::insert(
                        log,
                        [block.into_datum(), offset.into_datum(), position.into_datum(), described.into_datum()],
                    );
                }
                false => note_block(log, block),
            }
            pg_sys::ExecDropSingleTupleTableSlot(row);
        });
    }
}

/// Returns the cutoff that the table will get. It is the comment of the log, which the writers can read whatever their
/// privileges and their snapshots are.
///
/// # Safety
/// The log is open.
pub unsafe fn target(log: Relation, cutoff: RowCutoff) -> RowCutoff {
    // SAFETY: the log is open, and the comment is null or a C string.
    unsafe {
        let comment = pg_sys::GetComment((*log).rd_id, pg_sys::RelationRelationId, 0);
        assert!(!comment.is_null(), "the log of a first pass has a comment");
        cutoff.at(&catalog::text(comment))
    }
}

unsafe fn describe(table: Relation, row: *mut TupleTableSlot, cutoff: RowCutoff) -> Removed {
    // SAFETY: the slot has a row that the lake can store, so each of its columns has a type there.
    unsafe {
        pg_sys::slot_getallattrs(row);
        let attribute = |number: i16| &*compat::attribute((*table).rd_att, i32::from(number) - 1);
        let value = |number: i16| {
            let at = number as usize - 1;
            (!*(*row).tts_isnull.add(at)).then(|| *(*row).tts_values.add(at))
        };
        let text = |number: i16| value(number).map(|value| io::output_stored(value, attribute(number).atttypid));
        let typed = |number: i16| {
            let column = Some(attribute(number)).filter(|column| !column.attisdropped)?;
            Some((convert::column_type(column.atttypid, column.atttypmod).ok()?, value(number)))
        };
        let hash = row_hash::of((1..=(*(*table).rd_att).natts as i16).filter_map(typed)).cast_signed();
        let first_column = |index: Oid| {
            let opened = pg_sys::index_open(index, pg_sys::AccessShareLock as i32);
            let form = &*(*opened).rd_index;
            let found = (!form.indisunique, *form.indkey.values.as_ptr());
            pg_sys::index_close(opened, pg_sys::NoLock as i32);
            found
        };
        let time_column = cutoff.time().map(|time| time.key);
        let mut columns: Vec<_> =
            node::oids(pg_sys::RelationGetIndexList(table)).into_iter().map(first_column).collect();
        columns.sort_unstable();
        // Without a time, any condition is better than fetching all rows.
        let others = (1..=(*(*table).rd_att).natts as i16).filter(|_| time_column.is_none());
        let is_usable = |number: &i16| {
            let (ty, Some(value)) = (attribute(*number).atttypid, value(*number)) else { return false };
            let is_short_text = [pg_sys::TEXTOID, pg_sys::VARCHAROID].contains(&ty)
                && io::with_text(value, str::len) <= TEXT_KEY_MAX_BYTES;
            Some(*number) != time_column && (lake_queries::has_bound(ty) || (time_column.is_none() && is_short_text))
        };
        let key_column =
            columns.into_iter().map(|(_, number)| number).filter(|number| *number > 0).chain(others).find(is_usable);
        Removed { time: time_column.and_then(text), hash, key_column, key: key_column.and_then(text) }
    }
}

/// Removes the entries of some blocks that a snapshot sees, and returns them. It stops after `blocks_max` blocks.
///
/// # Safety
/// The log is open, and the snapshot is registered.
pub unsafe fn take(log: Relation, blocks: RangeInclusive<u32>, blocks_max: usize, snapshot: Snapshot) -> Vec<Entry> {
    let (mut entries, mut count) = (Vec::<Entry>::new(), 0);
    // SAFETY: each tuple belongs to the log, and only the one pass over the table deletes any.
    unsafe {
        relations::scan(log, blocks, snapshot, |tuple| {
            let column = |number| relations::column(log, tuple, number);
            let block = column(1).map_or(0, |block| block.value() as u32);
            count += usize::from(entries.last().is_none_or(|last| last.block != block));
            if count > blocks_max {
                return false;
            }
            let removed = column(2).zip(column(3)).zip(column(4)).map(|((offset, position), described)| {
                (offset.value() as u16, position.value() as u64, io::with_text(described, str::to_owned))
            });
            entries.push(Entry { block, removed });
            internals::delete_moved(log, &raw mut (*tuple).t_self)
        });
    }
    entries
}
