//! Copies the rows of a table block by block, and repeats that for the blocks that have changed.
//!
//! A step reads the log and the table with one snapshot. Afterward, the copies of its blocks are exactly the rows that this
//! snapshot sees, and the log has the entries of all later changes. Steps therefore need no common snapshot, and the pass can
//! stop between any two.

use pgrx::{
    itemptr::item_pointer_get_both,
    pg_sys::{self, Oid},
};

use super::{
    block_map::{BlockMap, HotRow},
    capture::{self, Entry},
    relations::{self, BLOCK_MAPS, CHANGES, HOT, inconsistent},
    step_limit::StepLimit,
};
use crate::{
    catalog::row_cutoff::RowCutoff,
    convert::storable,
    delta::{hot_rows, row_copies::Copies},
    engine::{transaction::Write, write},
    error::Result,
    pg::{
        handles::{OpenRel, OwnedSlot, Rel, Slot, SlotKind, Snapshot},
        internals,
        memory::in_temporary_context,
        privilege, xact,
    },
    table::lake::Lake,
    txn::row_sender::RowSender,
};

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
struct Pass<'a> {
    table: Rel<'a>,
    log: Rel<'a>,
    maps: Rel<'a>,
    hot: Rel<'a>,
    copies: Copies<'a>,
    snapshot: Snapshot<'a>,
}

impl Pass<'_> {
    fn with<T>(table: Oid, f: impl FnOnce(&Pass) -> Result<T>) -> Result<T> {
        let opened = OpenRel::table(table, pg_sys::AccessShareLock);
        let own = [relations::open(BLOCK_MAPS, table)?, relations::open(CHANGES, table)?, relations::open(HOT, table)?];
        let [maps, log, hot] = own.each_ref().map(OpenRel::get);
        xact::see_last_command();
        xact::with_newest_snapshot(|snapshot| {
            let pass = Pass { table: opened.get(), log, maps, hot, copies: Copies::for_new_rows(hot), snapshot };
            let result = f(&pass)?;
            pass.copies.close();
            Ok(result)
        })
    }

    /// Stores a row in the new heap, which lacks the defaults of added columns and the values of dropped ones.
    ///
    /// # Safety
    /// The row belongs to the table, and `scratch` comes from [`Self::with_scratch`].
    unsafe fn copy_hot(&self, row: Slot<'_>, scratch: Slot<'_>) -> HotRow {
        row.deform_all();
        scratch.clear();
        // SAFETY: the new heap has the table's columns, the scratch slot is virtual and has its row type, and the values
        // are stored while the other slot still holds them.
        let copy = unsafe {
            for (at, column) in row.descriptor().attributes().enumerate() {
                scratch.set_value(at, row.value(at).filter(|_| !column.attisdropped));
            }
            pg_sys::ExecStoreVirtualTuple(scratch.as_ptr());
            self.copies.store(scratch)
        };
        if self.hot.class().relhasindex {
            // The expressions of indexes are the owner's code.
            privilege::as_restricted_owner(self.table.class().relowner, || self.copies.index(copy));
        }
        let (offset, xmin) = identity(row);
        HotRow { offset, xmin, copy: item_pointer_get_both(copy.tid()) }
    }

    fn with_scratch<T>(&self, f: impl FnOnce(Slot<'_>) -> T) -> T {
        f(OwnedSlot::new(self.hot.descriptor(), SlotKind::Virtual).get())
    }

    /// Copies blocks that have no copies yet, and returns the number of rows that it has sent.
    unsafe fn copy_first(
        &self,
        blocks: std::ops::Range<u32>,
        cutoff: &RowCutoff,
        sender: &mut RowSender,
    ) -> Result<u64> {
        let (mut maps, mut sent) = (Vec::from_iter(blocks.clone().map(|_| BlockMap::default())), 0);

        self.with_scratch(|scratch| {
            let visit = |row: Slot<'_>| {
                let (block, offset) = item_pointer_get_both(row.tid());
                let of_block = &mut maps[(block - blocks.start) as usize];
                if cutoff.is_above(row) && storable::check(self.table, row).is_ok() {
                    sender.add(row)?;
                    of_block.set_cold(offset, true);
                    sent += 1;
                } else {
                    // SAFETY: the scan has found the row in the table.
                    of_block.hot.push(unsafe { self.copy_hot(row, scratch) });
                }
                Ok(true)
            };
            // SAFETY: the sender copies each row, and the maps have only numbers.
            unsafe { hot_rows::scan_blocks(self.table, blocks.clone(), self.snapshot, visit) }
        })?;
        let record = || {
            maps.iter().zip(blocks.clone()).for_each(|(map, block)| map.store(self.maps, block));
            // The copies include these changes.
            capture::take(self.log, blocks.start..=blocks.end - 1, usize::MAX, self.snapshot);
        };
        // SAFETY: only the tables keep anything of this work.
        unsafe { in_temporary_context(record) };
        Ok(sent)
    }

    /// Brings the copies of one block up to date. New rows go to the new heap even if they are due, and a later batch moves them.
    fn repeat(&self, entries: &[Entry], size: u32, removed: &mut Vec<String>) -> Result<()> {
        let block = entries[0].block;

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
        let mut visit = |row: Slot<'_>, scratch: Slot<'_>| {
            let (offset, xmin) = identity(row);
            match former.iter().position(|known| (known.offset, known.xmin) == (offset, xmin)) {
                Some(at) => map.hot.push(former.swap_remove(at)),
                None if map.is_cold(offset) => cold_rows += 1,
                // SAFETY: the scan has found the row in the table.
                None => map.hot.push(unsafe { self.copy_hot(row, scratch) }),
            }
            Ok(true)
        };
        if block < size {
            self.with_scratch(|scratch| {
                // SAFETY: the map has only numbers.
                unsafe { hot_rows::scan_blocks(self.table, block..block + 1, self.snapshot, |row| visit(row, scratch)) }
            })?;
        }
        if cold_rows != map.cold_rows() {
            return Err(inconsistent(self.table.oid(), "a row was removed without a trace"));
        }
        for HotRow { copy: (block, offset), .. } in former {
            if !internals::delete_moved(self.hot, crate::pg::tuples::pointer(block, offset)) {
                return Err(inconsistent(self.table.oid(), "a row of the new heap has changed"));
            }
        }
        map.store(self.maps, block);
        Ok(())
    }
}

/// Returns the offset and the `xmin` of a stored row. Freezing leaves the latter as it is.
fn identity(row: Slot<'_>) -> (u16, u32) {
    (item_pointer_get_both(row.tid()).1, row.header().xmin.into_inner())
}

/// Copies the blocks from `first` on for a while. It takes none once the table has ended.
pub fn next_blocks(table: Oid, first: u32) -> Result<Step> {
    // The table cannot shrink while it is locked.
    Pass::with(table, |pass| {
        let lake = Lake::of(pass.table)?;
        let Some((lake, cutoff)) = lake.and_then(|lake| Some((lake.clone(), lake.first_pass_cutoff()?))) else {
            return Err(inconsistent(table, "its cutoff has moved"));
        };
        let (cutoff, size) = (capture::target(pass.log, cutoff), pass.table.blocks());
        let (mut sender, mut step) = (RowSender::of_table(lake.cold.clone(), pass.table)?, Step::default());
        let mut limit = StepLimit::begin();
        while first + step.blocks < size && !limit.is_reached(step.added) {
            let start = first + step.blocks;
            let end = size.min(start.saturating_add(StepLimit::chunk_after(step.blocks)));
            // SAFETY: the sender was made for the table.
            step.added += unsafe { pass.copy_first(start..end, &cutoff, &mut sender) }?;
            step.blocks = end - first;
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
    Pass::with(table, |pass| {
        let (mut step, size) = (Step::default(), pass.table.blocks());
        let entries = capture::take(pass.log, 0..=u32::MAX, blocks_max, pass.snapshot);
        for of_block in entries.chunk_by(|one, other| one.block == other.block) {
            // SAFETY: the step only gets strings.
            unsafe { in_temporary_context(|| pass.repeat(of_block, size, &mut step.removed)) }?;
            step.blocks += 1;
        }
        Ok(step)
    })
}
