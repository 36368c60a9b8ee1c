//! Writes the rows of a bulk write to the heap part and the delta, when they cannot go to the lake.

use pgrx::pg_sys;

use super::write::BulkWrite;
use crate::{
    delta::{heap_part, row_identity, stubs::Stubs},
    engine::{rowid, session, transaction::Amount},
    error::{Error, Result},
    pg::{
        catalog,
        handles::{OpenRel, Rel, Slot},
        interrupts,
        memory::RowMemory,
        statistics::{self, Counter},
        xact,
    },
    txn::row_sender::ModifyKind,
};

impl BulkWrite {
    /// Writes the rows to the delta.
    pub fn materialize(&self) -> Result<()> {
        if self.is_referenced.get() {
            let relation = catalog::cold_table(self.foreign_table).relation;
            let cause = format!("It had staged rows of {relation}, which this transaction cannot write again.");
            return Err(Error::EngineLost { cause });
        }
        let (table, mut written) = (OpenRel::table(self.heap_part, pg_sys::RowExclusiveLock), Amount::default());
        Stubs::with(self.delta, pg_sys::RowExclusiveLock, |stubs| {
            // SAFETY: the spool has the row type of the heap part. The rows are only inserted and counted.
            unsafe { self.add_each(|id, row| self.add_to_real_table(table.get(), stubs, (id, row), &mut written)) }
        })?;
        session::with(|s| s.txn.add_delta_write(self.delta, written));
        drop(table);
        // TOAST rows have received the current command, which could not delete them.
        xact::see_last_command();
        xact::writing_command();
        self.settle(None);
        Ok(())
    }

    /// Passes each change to `add`, and records the numbers that it returns.
    ///
    /// # Safety
    /// `add` meets the condition of [`RowMemory::run`].
    unsafe fn add_each(&self, mut add: impl FnMut(u64, Option<Slot<'_>>) -> Option<u64>) -> Result<()> {
        let (mut numbers, mut memory) = (self.numbers.borrow_mut(), RowMemory::new());
        let mut add = |id, row: Option<Slot<'_>>| {
            interrupts::serve();
            // SAFETY: the condition on `add` is the same.
            numbers.extend(unsafe { memory.run(|| add(id, row)) });
            Ok(())
        };
        match self.spool.borrow().is_empty() {
            true => self.replaced.borrow().clone().into_ids().try_for_each(|id| add(id, None)),
            false => self.replay(|id, row| add(id, Some(row))),
        }
    }

    /// Returns the ID of the new row, if there is one. A table with indexes has no bulk write with new rows.
    ///
    /// # Safety
    /// `row` has the table's row type.
    unsafe fn add_to_real_table(
        &self,
        table: Rel<'_>,
        stubs: &Stubs<'_>,
        (id, row): (u64, Option<Slot<'_>>),
        written: &mut Amount,
    ) -> Option<u64> {
        written.rows += 1;
        let at = row.map(|row| {
            assert!(table.indexes().is_empty(), "DDL settles the bulk writes of its table");
            // A publication that is newer than an UPDATE must not send its rows as insertions.
            let options = if self.kind == ModifyKind::Update { pg_sys::HEAP_INSERT_NO_LOGICAL } else { 0 };
            // SAFETY: the row has the table's row type.
            let stored = unsafe { heap_part::insert(table, row, self.command, options) };
            written.bytes += u64::from(stored.header().bytes);
            // The row was counted when it was collected.
            statistics::count(table, Counter::Inserted, -1);
            stored.tid()
        });
        if self.kind != ModifyKind::Insert {
            let hash = row.map(|row| row_identity::of(table, row).hash);
            stubs.add_tombstone(id, at.zip(hash), self.command);
        }
        at.map(rowid::of_delta)
    }
}
