//! Fetches the other columns of an index's rows only for those that pass the scan's conditions.
//!
//! `SELECT * … WHERE ts BETWEEN … AND load > 90` finds a week of rows by their time, and keeps a tenth. A heap reads just
//! the tested column of the others, whereas a reply has all requested values. Such a scan therefore asks for *previews*, which
//! have only the columns of its conditions and of its order.

use std::{collections::VecDeque, ops::Range, rc::Rc};

use pgrx::pg_sys;

use crate::{
    error::Result,
    pg::{handles::Slot, memory::Memory},
    table::indexes::reader::{Reader, Rows},
};

/// At most this many rows are completed with one request.
const ROWS_MAX: usize = 1024;

pub struct Previews {
    /// The attributes of a preview.
    pub attributes: Rc<[i16]>,
    rows_max: usize,
    memory: Memory<'static>,
    /// The last completed rows, and those of them that have not been returned.
    rows: Rows,
    unreturned: Range<usize>,
}

impl Previews {
    /// The scan will probably need no more than `wanted` rows.
    pub fn new(parent: Memory<'static>, attributes: &[i16], wanted: usize) -> Self {
        Self {
            attributes: attributes.into(),
            rows_max: wanted.min(ROWS_MAX),
            memory: parent.child(c"coldfront completed rows"),
            rows: Rows::default(),
            unreturned: 0..0,
        }
    }

    pub fn rewind(&mut self) {
        self.unreturned = 0..0;
    }

    /// Takes previews from the front of a queue, and completes those that pass a test. Returns false if the engine declines.
    ///
    /// # Safety
    /// No row of the last call is used any more.
    pub unsafe fn complete(
        &mut self,
        reader: &mut Reader,
        pending: &mut VecDeque<(Rc<Rows>, usize)>,
        mut passes: impl FnMut(&Rows, usize) -> bool,
    ) -> Result<bool> {
        let mut passed = Vec::new();
        while passed.len() < self.rows_max
            && let Some((rows, row)) = pending.pop_front_if(|(rows, _)| rows.is_preview)
        {
            if passes(&rows, row) {
                passed.push((rows, row));
            }
        }
        if passed.is_empty() {
            return Ok(true);
        }
        // SAFETY: the context has only the rows of the last call.
        unsafe { self.memory.reset() };
        let reply = self.memory.run(|| reader.complete(passed.iter().map(|(rows, row)| (&**rows, *row))))?;
        let Some((rows, count)) = reply else { return Ok(false) };
        // A reply has room for only some wide rows. The others are tested again, so the next call takes fewer.
        if count < passed.len() {
            self.rows_max = 2 * count;
        }
        passed.drain(count..).rev().for_each(|row| pending.push_front(row));
        (self.rows, self.unreturned) = (rows, 0..count);
        Ok(true)
    }

    /// Stores the next completed row in one of the node's slots, and returns its ID.
    pub fn next(&mut self, reader: &mut Reader, slot: Slot<'static>) -> Option<u64> {
        let row = self.unreturned.next()?;
        // SAFETY: the slot has the table's row type, and the rows and their memory last until others are completed.
        Some(self.memory.run(|| unsafe { reader.store(&self.rows, row, slot) }))
    }

    pub fn close(self) {
        // SAFETY: the context was created for this value, and is deleted once.
        unsafe { pg_sys::MemoryContextDelete(self.memory.as_ptr()) };
    }
}
