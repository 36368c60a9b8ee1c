//! Decides, while a statement writes to a foreign table on the path `wal`, whether each row goes to the delta or to a bulk
//! write.

use pgrx::pg_sys;

use super::collector::{self, Collector, Storage};
use crate::{
    delta::Writer,
    engine::{row_set::RowSet, rowid},
    error::Result,
    txn::row_sender::{ModifyKind, WritePlan},
};

pub struct Statement {
    pub writer: Writer,
    collector: Collector,
    /// The row that [`Self::lock`] has just locked.
    locked: Option<u64>,
    /// The number of rows that still go directly to the delta.
    direct_rows: u64,
}

impl Statement {
    /// # Safety
    /// As for [`Writer::open`]. The plan has all columns of `relation`.
    pub unsafe fn open(relation: pg_sys::Relation, delta: pg_sys::Oid, plan: WritePlan, command: u32) -> Self {
        // SAFETY: the relation is open.
        let (writer, foreign_table, triggers) =
            unsafe { (Writer::open(relation, delta), (*relation).rd_id, (*relation).trigdesc.as_ref()) };
        let has_triggers =
            triggers.is_some_and(|t| t.trig_insert_after_row || t.trig_update_after_row || t.trig_delete_after_row);
        let threshold = collector::threshold();
        // Each call of a trigger could materialize a small write in an EXCEPTION block, and roll that back.
        let direct_rows =
            threshold.map_or(0, |rows| if has_triggers { rows - 1 } else { collector::direct_rows(plan.kind, rows) });
        let storage = Storage { foreign_table, delta, heap_part: None };
        let collector = Collector::new(storage, plan, command, threshold.map(|rows| rows - direct_rows));
        Self { writer, collector, locked: None, direct_rows }
    }

    /// Whether the next row belongs to the bulk write.
    fn takes_row(&mut self) -> bool {
        if self.direct_rows == 0 {
            return self.collector.is_open();
        }
        self.direct_rows -= 1;
        false
    }

    /// Locks the row that is changed next for the bulk write. If this returns false, [`Writer::hold`] must lock it.
    pub fn lock(&mut self, id: u64) -> Result<bool> {
        let is_locked = rowid::is_in_file(id) && self.takes_row() && self.collector.lock(id)?;
        self.locked = is_locked.then_some(id);
        Ok(is_locked)
    }

    /// Inserts a row, or replaces the locked one.
    ///
    /// # Safety
    /// `row` has the foreign table's row type.
    pub unsafe fn add(&mut self, row: *mut pg_sys::TupleTableSlot) -> Result<()> {
        let is_insert = self.collector.write.kind == ModifyKind::Insert;
        let id = if is_insert { self.takes_row().then_some(0) } else { self.locked.take() };
        // SAFETY: the check deforms all attributes, as the writer requires.
        unsafe {
            if id.is_none() || !self.collector.is_open() {
                self.collector.check(row)?;
            }
            match id {
                Some(id) => self.record(id, Some(row))?,
                None if is_insert => self.writer.insert(row),
                None => self.writer.update(row),
            }
        }
        Ok(())
    }

    /// Deletes the locked row.
    ///
    /// # Safety
    /// The row is locked.
    pub unsafe fn delete(&mut self) -> Result<()> {
        // SAFETY: the row is locked.
        unsafe {
            match self.locked.take() {
                Some(id) => self.record(id, None)?,
                None => self.writer.delete(),
            }
        }
        Ok(())
    }

    /// Tries to delete the rows of whole files at once. Returns those that it has deleted.
    pub fn delete_files(&mut self, rows: RowSet) -> Result<RowSet> {
        let rows = self.collector.delete_files(rows)?;
        if !rows.is_empty() {
            self.direct_rows = 0;
        }
        Ok(rows)
    }

    /// A function of the statement may have closed the write since the row was locked.
    unsafe fn record(&mut self, id: u64, row: Option<*mut pg_sys::TupleTableSlot>) -> Result<()> {
        let (kind, command) = (self.collector.write.kind, self.collector.write.command);
        // SAFETY: `row` is a row of the foreign table, and the row that it replaces is locked.
        unsafe {
            match self.collector.is_open() {
                true => self.collector.add(id, row)?,
                false => drop(self.writer.add_locked(kind, id, row, command)),
            }
        }
        Ok(())
    }

    /// Completes the statement. Its rows go to the delta unless they are staged.
    pub fn close(self) -> Result<()> {
        self.collector.close()?;
        self.writer.close();
        Ok(())
    }
}
