//! Copies the rows of a table block by block, and repeats that for the blocks that have changed.
//!
//! A step reads the log and the table with one snapshot. Afterward, the copies of its blocks are exactly the rows that this
//! snapshot sees, and the log has the entries of all later changes. Steps therefore need no common snapshot, and the pass can
//! stop between any two.

use std::{
    ptr::null_mut,
    time::{Duration, Instant},
};

use coldfront_core::sqlstate;
use pgrx::{
    itemptr::{item_pointer_get_both, item_pointer_set_all},
    pg_sys::{self, Oid, Relation, Snapshot, TupleTableSlot},
};

use super::{
    block_map::{BlockMap, HotRow},
    capture::{self, Entry},
    relations::{self, BLOCK_MAPS, CHANGES, HOT},
};
use crate::{
    catalog::row_cutoff::RowCutoff,
    convert::storable,
    delta::{hot_rows, row_copies::Copies},
    engine::{transaction::Write, write},
    error::{Error, Result},
    gucs,
    pg::{catalog, compat, internals, memory::in_temporary_context, privilege, xact},
    table::lake::Lake,
    txn::row_sender::RowSender,
};

/// A step becomes one file, so it should be long, but it holds back VACUUM, and is lost in a crash.
const STEP_TIME: Duration = Duration::from_secs(10);
/// A step ends early if another session waits for it, and looks for one at this interval.
const WAITERS_INTERVAL: Duration = Duration::from_millis(100);
/// The blocks between two looks at the clock. They double up to this number, so that a small step is not overshot by much.
const CHUNK_BLOCKS_MAX: u32 = 128;

/// What a step has done.
#[derive(Default)]
pub struct Step {
    pub blocks: u32,
    /// The rows that it has added to the lake.
    pub added: u64,
    /// The [descriptions](capture::Removed) of the rows that the caller has to delete from the lake.
    pub removed: Vec<String>,
}

/// The open relations of a pass. After an error, PostgreSQL closes them.
struct Pass {
    table: Relation,
    log: Relation,
    maps: Relation,
    hot: Relation,
    copies: Copies,
    snapshot: Snapshot,
}

/// Returns the error after which the caller discards the copies.
pub fn inconsistent(table: Oid, why: &str) -> Error {
    let message = format!("coldfront: the copy of {} does not match the table: {why}", catalog::qualified_name(table));
    Error::refused(sqlstate::DATA_CORRUPTED, message, "No row was changed. The first pass begins again.")
}

impl Pass {
    fn with<T>(table: Oid, f: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let [Some(maps), Some(log), Some(hot)] = [BLOCK_MAPS, CHANGES, HOT].map(|kind| relations::find(kind, table))
        else {
            return Err(inconsistent(table, "its tables are missing"));
        };
        // SAFETY: the relations are locked as they are opened, and the snapshot is registered during the call.
        unsafe {
            let opened = pg_sys::table_open(table, pg_sys::AccessShareLock as i32);
            let [maps, log, hot] = [maps, log, hot].map(|it| pg_sys::table_open(it, pg_sys::RowExclusiveLock as i32));
            xact::see_last_command();
            let result = xact::with_newest_snapshot(|snapshot| {
                let pass = Self { table: opened, log, maps, hot, copies: Copies::for_new_heap(hot), snapshot };
                let result = f(&pass)?;
                pass.copies.close();
                Ok(result)
            })?;
            [opened, maps, log, hot].into_iter().for_each(|it| pg_sys::table_close(it, pg_sys::NoLock as i32));
            Ok(result)
        }
    }

    /// Stores a row in the new heap, which lacks the defaults of added columns and the values of dropped ones.
    unsafe fn copy_hot(&self, row: *mut TupleTableSlot, scratch: *mut TupleTableSlot) -> HotRow {
        // SAFETY: the slot has a stored row of the table, and the other one has the row type of the new heap.
        unsafe {
            pg_sys::slot_getallattrs(row);
            pg_sys::ExecClearTuple(scratch);
            for at in 0..(*(*self.table).rd_att).natts as usize {
                *(*scratch).tts_values.add(at) = *(*row).tts_values.add(at);
                *(*scratch).tts_isnull.add(at) =
                    *(*row).tts_isnull.add(at) || (*compat::attribute((*self.table).rd_att, at as i32)).attisdropped;
            }
            let copy = self.copies.store(pg_sys::ExecStoreVirtualTuple(scratch));
            if (*(*self.hot).rd_rel).relhasindex {
                // The expressions of indexes are the owner's code.
                privilege::as_restricted_owner((*(*self.table).rd_rel).relowner, || self.copies.index(copy));
            }
            let (offset, xmin) = identity(row);
            HotRow { offset, xmin, copy: item_pointer_get_both((*copy).t_self) }
        }
    }

    unsafe fn with_scratch<T>(&self, f: impl FnOnce(*mut TupleTableSlot) -> Result<T>) -> Result<T> {
        // SAFETY: the new heap is open, and the slot is dropped once.
        unsafe {
            let slot = pg_sys::MakeSingleTupleTableSlot((*self.hot).rd_att, &raw const pg_sys::TTSOpsVirtual);
            f(slot).inspect(|_| pg_sys::ExecDropSingleTupleTableSlot(slot))
        }
    }

    /// Copies blocks that have no copies yet, and returns the number of rows that it has sent.
    unsafe fn copy_first(
        &self,
        blocks: std::ops::Range<u32>,
        cutoff: &RowCutoff,
        sender: &mut RowSender,
    ) -> Result<u64> {
        let (mut maps, mut sent) = (Vec::from_iter(blocks.clone().map(|_| BlockMap::default())), 0);
        // SAFETY: the relations are open, the table has these blocks, and each slot has one of its stored rows.
        unsafe {
            self.with_scratch(|scratch| {
                hot_rows::scan_blocks(self.table, blocks.clone(), self.snapshot, |row| {
                    let (block, offset) = item_pointer_get_both((*row).tts_tid);
                    let of_block = &mut maps[(block - blocks.start) as usize];
                    if cutoff.is_above(row) && storable::check(self.table, row).is_ok() {
                        sender.add(row)?;
                        of_block.set_cold(offset, true);
                        sent += 1;
                    } else {
                        of_block.hot.push(self.copy_hot(row, scratch));
                    }
                    Ok(true)
                })
            })?;
            in_temporary_context(|| {
                maps.iter().zip(blocks.clone()).for_each(|(map, block)| map.store(self.maps, block));
                // The copies include these changes.
                capture::take(self.log, blocks.start..=blocks.end - 1, usize::MAX, self.snapshot);
            });
        }
        Ok(sent)
    }

    /// Brings the copies of one block up to date. New rows go to the new heap even if they are due, and a later batch moves them.
    unsafe fn repeat(&self, entries: &[Entry], size: u32, removed: &mut Vec<String>) -> Result<()> {
        let block = entries[0].block;
        // SAFETY: the relations are open, and only a block that the table has is read.
        unsafe {
            let mut map = BlockMap::take(self.maps, block, self.snapshot);
            // If an offset was reused, the row that was copied is the one that was removed first.
            let mut gone: Vec<_> = entries.iter().filter_map(|entry| entry.removed.as_ref()).collect();
            gone.sort_by_key(|(_, position, _)| *position);
            for (offset, _, described) in gone {
                if map.is_cold(*offset) {
                    map.set_cold(*offset, false);
                    removed.push(described.clone());
                }
            }
            let (mut former, mut cold_rows) = (std::mem::take(&mut map.hot), 0);
            let mut visit = |row, scratch| {
                let (offset, xmin) = identity(row);
                match former.iter().position(|known| (known.offset, known.xmin) == (offset, xmin)) {
                    Some(at) => map.hot.push(former.swap_remove(at)),
                    None if map.is_cold(offset) => cold_rows += 1,
                    None => map.hot.push(self.copy_hot(row, scratch)),
                }
                Ok(true)
            };
            if block < size {
                self.with_scratch(|scratch| {
                    hot_rows::scan_blocks(self.table, block..block + 1, self.snapshot, |row| visit(row, scratch))
                })?;
            }
            if cold_rows != map.cold_rows() {
                return Err(inconsistent((*self.table).rd_id, "a row was removed without a trace"));
            }
            for HotRow { copy: (block, offset), .. } in former {
                let mut at = pg_sys::ItemPointerData::default();
                item_pointer_set_all(&mut at, block, offset);
                if !internals::delete_moved(self.hot, &raw mut at) {
                    return Err(inconsistent((*self.table).rd_id, "a row of the new heap has changed"));
                }
            }
            map.store(self.maps, block);
        }
        Ok(())
    }
}

/// Returns the offset and the `xmin` of a stored row. Freezing leaves the latter as it is.
unsafe fn identity(row: *mut TupleTableSlot) -> (u16, u32) {
    // SAFETY: the slot has a heap tuple.
    unsafe {
        let header = &*(*pg_sys::ExecFetchSlotHeapTuple(row, false, null_mut())).t_data;
        (item_pointer_get_both((*row).tts_tid).1, header.t_choice.t_heap.t_xmin.into_inner())
    }
}

/// Copies the blocks from `first` on for a while. It takes none once the table has ended.
pub fn next_blocks(table: Oid, first: u32) -> Result<Step> {
    // SAFETY: the relations are open, and the table cannot shrink while it is locked.
    Pass::with(table, |pass| unsafe {
        let lake = Lake::of(pass.table)?;
        let Some((lake, cutoff)) = lake.and_then(|lake| Some((lake.clone(), lake.first_pass_cutoff()?))) else {
            return Err(inconsistent(table, "its cutoff has moved"));
        };
        let (cutoff, size) = (capture::target(pass.log, cutoff), hot_rows::blocks(pass.table));
        let (mut sender, mut step) = (RowSender::of_table(lake.cold.clone(), pass.table, 0)?, Step::default());
        let (began, mut next_look) = (Instant::now(), WAITERS_INTERVAL);
        while first + step.blocks < size
            && step.added < gucs::maintenance::pass_batch_rows()
            && began.elapsed() < STEP_TIME
        {
            let start = first + step.blocks;
            let end = size.min(start.saturating_add(step.blocks.clamp(1, CHUNK_BLOCKS_MAX)));
            step.added += pass.copy_first(start..end, &cutoff, &mut sender)?;
            step.blocks = end - first;
            if began.elapsed() > next_look {
                next_look = began.elapsed() + WAITERS_INTERVAL;
                if hot_rows::blocks_others() {
                    break;
                }
            }
        }
        if let Some(action) = sender.end_input()? {
            let written = write::apply(&lake.cold.table, vec![action], Write::Unseen, xact::writing_command())?;
            if written.inserted != step.added {
                return Err(inconsistent(table, "the engine has not written all rows"));
            }
        }
        Ok(step)
    })
}

/// Brings up to date the copies of at most `blocks_max` changed blocks.
pub fn changed_blocks(table: Oid, blocks_max: usize) -> Result<Step> {
    // SAFETY: the relations are open, and the snapshot is registered.
    Pass::with(table, |pass| unsafe {
        let (mut step, size) = (Step::default(), hot_rows::blocks(pass.table));
        let entries = capture::take(pass.log, 0..=u32::MAX, blocks_max, pass.snapshot);
        for of_block in entries.chunk_by(|one, other| one.block == other.block) {
            in_temporary_context(|| pass.repeat(of_block, size, &mut step.removed))?;
            step.blocks += 1;
        }
        Ok(step)
    })
}
