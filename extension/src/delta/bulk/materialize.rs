//! Writes the rows of a bulk write to the heap part and the delta, when they cannot go to the lake.

use pgrx::{PgMemoryContexts, pg_sys};

use super::write::BulkWrite;
use crate::{
    delta::{row_identity, stubs::Stubs},
    engine::{rowid, session, transaction::Amount},
    error::{Error, Result},
    pg::{
        catalog, interrupts,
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
        // SAFETY: the statement's locks are still held, and each relation is open while its rows are added.
        unsafe {
            let relation = pg_sys::table_open(self.heap_part, pg_sys::RowExclusiveLock as i32);
            let mut written = Amount::default();
            Stubs::with(self.delta, pg_sys::RowExclusiveLock, |stubs| {
                self.add_each(|id, row| self.add_to_real_table(relation, stubs, (id, row), &mut written))
            })?;
            session::with(|s| s.txn.add_delta_write(self.delta, written));
            pg_sys::table_close(relation, pg_sys::NoLock as i32);
        }
        // TOAST rows have received the current command, which could not delete them.
        xact::see_last_command();
        xact::writing_command();
        self.settle(None);
        Ok(())
    }

    /// Passes each change to `add`, and records the numbers that it returns.
    fn add_each(&self, mut add: impl FnMut(u64, Option<*mut pg_sys::TupleTableSlot>) -> Option<u64>) -> Result<()> {
        let (mut numbers, mut context) = (self.numbers.borrow_mut(), PgMemoryContexts::new("coldfront delta row"));
        let mut add = |id, row| {
            interrupts::serve();
            // SAFETY: nothing refers to the context after each row.
            unsafe {
                numbers.extend(context.switch_to(|_| add(id, row)));
                context.reset();
            }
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
    /// `table` is the open heap part, and `row` has its row type.
    unsafe fn add_to_real_table(
        &self,
        table: pg_sys::Relation,
        stubs: &Stubs,
        (id, row): (u64, Option<*mut pg_sys::TupleTableSlot>),
        written: &mut Amount,
    ) -> Option<u64> {
        written.rows += 1;
        // SAFETY: the slot is deformed, and heap_insert sets the TID of the tuple.
        let at = row.map(|row| unsafe {
            assert!(pg_sys::RelationGetIndexList(table).is_null(), "DDL settles the bulk writes of its table");
            let tuple = pg_sys::heap_form_tuple((*table).rd_att, (*row).tts_values, (*row).tts_isnull);
            written.bytes += u64::from((*tuple).t_len);
            // A publication that is newer than an UPDATE must not send its rows as insertions.
            let options = if self.kind == ModifyKind::Update { pg_sys::HEAP_INSERT_NO_LOGICAL as i32 } else { 0 };
            pg_sys::heap_insert(table, tuple, self.command, options, std::ptr::null_mut());
            // The row was counted when it was collected.
            statistics::count(table, Counter::Inserted, -1);
            (*tuple).t_self
        });
        if self.kind != ModifyKind::Insert {
            // SAFETY: the row has the table's row type.
            let hash = row.map(|row| unsafe { row_identity::of(table, row) }.hash);
            stubs.add_tombstone(id, at.zip(hash), self.command);
        }
        at.map(rowid::of_delta)
    }
}
