//! Writes the rows of a bulk write to the heap part and the delta, when they cannot go to the lake.

use pgrx::pg_sys;

use super::write::BulkWrite;
use crate::{
    delta::{heap_part, positions::BITMAP_ROWS, row_copies::Copies, row_identity, stubs::Stubs},
    engine::{row_set::RowSet, rowid, session, transaction::Amount},
    error::{Error, Result},
    pg::{
        catalog,
        handles::{OpenRel, Rel, Slot},
        internals, interrupts,
        memory::RowMemory,
        privilege,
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
        let (table, mut written) =
            (OpenRel::table(self.heap_part, pg_sys::RowExclusiveLock), Amount { rows: self.rows.get(), bytes: 0 });
        let mut add_all = |indexes: Option<&Copies<'_>>| {
            // SAFETY: the spool has the row type of the heap part. The rows are only inserted and counted, each in a memory
            // context of its own.
            unsafe {
                Stubs::with_indexes(self.delta, |stubs| {
                    let parts = (table.get(), indexes, stubs);
                    match self.kind {
                        ModifyKind::Delete => self.add_deletions(stubs),
                        _ => self.add_each(|id, row| self.add_to_real_table(parts, (id, row), &mut written))?,
                    }
                    Ok::<_, Error>(())
                })
            }
        };
        match self.kind == ModifyKind::Update && !table.get().indexes().is_empty() {
            // The expressions of indexes are the owner's code.
            true => privilege::as_restricted_owner(table.get().class().relowner, || {
                let indexes = Copies::for_new_rows(table.get());
                add_all(Some(&indexes)).map(|()| indexes.close())
            }),
            false => add_all(None),
        }?;
        session::with(|s| s.txn.add_delta_write(self.delta, written));
        drop(table);
        // TOAST rows have received the current command, which could not delete them.
        xact::see_last_command();
        xact::writing_command();
        self.settle(None);
        Ok(())
    }

    /// Gives neighbors one tombstone together, unless the extension's SQL is still that of a release which cannot read those.
    fn add_deletions(&self, stubs: &Stubs<'_>) {
        let has_bitmaps = catalog::installed_function(c"_split_tombstones", &[pg_sys::REGCLASSOID]).is_some();
        let (mut memory, mut neighbors) = (RowMemory::new(), Vec::new());
        let mut ids = RowSet::clone(&self.replaced.borrow()).into_ids().peekable();
        while let Some(first) = ids.next() {
            interrupts::serve();
            let is_neighbor = |id: &u64| has_bitmaps && id / BITMAP_ROWS as u64 == first / BITMAP_ROWS as u64;
            neighbors.clear();
            neighbors.extend(std::iter::once(first).chain(std::iter::from_fn(|| ids.next_if(is_neighbor))));
            let add = || match neighbors[..] {
                [id] => stubs.add_tombstone(id, None, self.command),
                _ => stubs.add_bitmap(&neighbors, self.command),
            };
            // SAFETY: the tombstone is only inserted.
            unsafe { memory.run(add) };
        }
    }

    /// Passes each new row to `add`, and records the numbers that it returns.
    ///
    /// # Safety
    /// `add` meets the condition of [`RowMemory::run`].
    unsafe fn add_each(&self, mut add: impl FnMut(u64, Slot<'_>) -> u64) -> Result<()> {
        let mut memory = RowMemory::new();
        self.replay(|id, row| {
            interrupts::serve();
            // SAFETY: the condition on `add` is the same.
            let number = unsafe { memory.run(|| add(id, row)) };
            self.numbers.borrow_mut().insert(number);
            Ok(())
        })
    }

    /// Returns the ID of the new row. A table with indexes has no bulk INSERT that can be materialized.
    ///
    /// # Safety
    /// `row` has the table's row type.
    unsafe fn add_to_real_table(
        &self,
        (table, indexes, stubs): (Rel<'_>, Option<&Copies<'_>>, &Stubs<'_>),
        (id, row): (u64, Slot<'_>),
        written: &mut Amount,
    ) -> u64 {
        assert!(indexes.is_some() || table.indexes().is_empty(), "DDL settles the bulk writes of its table");
        // A publication that is newer than an UPDATE must not send its rows as insertions.
        let options = if self.kind == ModifyKind::Update { pg_sys::HEAP_INSERT_NO_LOGICAL } else { 0 };
        // SAFETY: the row has the table's row type.
        let stored = unsafe { heap_part::insert(table, row, self.command, options) };
        if let Some(indexes) = indexes {
            // The keys are not new, so the lake is not asked.
            // SAFETY: the storage of the table has heap's format, and an error unwinds.
            unsafe { internals::as_heap(table, || indexes.index(stored)) };
        }
        written.bytes += u64::from(stored.header().bytes);
        // The row was counted when it was collected.
        statistics::count(table, Counter::Inserted, -1);
        if self.kind == ModifyKind::Update {
            let successor = (stored.tid(), row_identity::of(table, row).hash);
            match self.keeps_keys {
                true => stubs.add_update(id, successor, self.command),
                false => stubs.add_tombstone(id, Some(successor), self.command),
            }
        }
        rowid::of_delta(stored.tid())
    }
}
