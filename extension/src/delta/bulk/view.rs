//! The bulk writes that a scan sees.
//!
//! A scan that has begun to read a write from its staged files cannot change to the heap part. If the write is materialized
//! meanwhile, as by an UPDATE between two fetches from a cursor, the cursor would return each of its rows twice. The copies
//! are therefore [hidden](hides) from that scan's snapshot, which also covers PostgreSQL's own scans of a hot tier.

use std::rc::Rc;

use pgrx::pg_sys;

use super::{
    write::{self, BulkWrite, Reader},
    write_list::{self, WRITES},
};
use crate::{
    engine::{row_set::RowSet, rowid, session},
    error::Result,
    pg::{
        config,
        handles::{Slot, Snapshot},
        xact,
    },
    txn::row_sender::ModifyKind,
};

/// A view is fixed when its scan begins.
#[derive(Clone, Default)]
pub struct View {
    writes: Vec<Rc<BulkWrite>>,
    /// The writes refer to this for as long as the view exists.
    _reader: Option<Rc<Reader>>,
    /// How often the transaction had written to the lake, unless the snapshot misses a write by raw SQL.
    pub lake_writes: Option<u32>,
}

impl View {
    /// Returns the view of an MVCC snapshot. Writes that the scan cannot use are materialized.
    pub fn new(delta: Option<pg_sys::Oid>, snapshot: Snapshot<'_>, changes_rows: bool) -> Result<Self> {
        let (mut writes, command) = (Vec::new(), snapshot.command());
        for write in write_list::select(|write| Some(write.delta) == delta && write.command < command) {
            let needs_copies = changes_rows && must_stay_materializable(&write);
            if write.is_pending() && !write.seal()? {
                write.materialize()?;
            } else if write.is_pending() && needs_copies {
                write::log_fallback(&write.table, "a later statement of the transaction may change the same rows");
                write.materialize()?;
            }
            let is_staged = match write.settled.get().map(|settled| settled.applied_by) {
                None => true,
                Some(Some(applied_by)) => applied_by >= command,
                Some(None) => !needs_copies && write.is_read_with(snapshot),
            };
            writes.extend(is_staged.then_some(write));
        }
        let lake_writes =
            session::try_with(|s| (!s.txn.has_raw_writes_after(command)).then(|| s.txn.write_count())).flatten();
        if writes.is_empty() {
            return Ok(Self { lake_writes, ..Self::default() });
        }
        let reader = Rc::new(Reader { snapshot: snapshot.as_ptr(), subxact: xact::current_subxact() });
        for write in &writes {
            let mut readers = write.readers.borrow_mut();
            readers.retain(|other| other.strong_count() > 0);
            readers.push(Rc::downgrade(&reader));
        }
        Ok(Self { writes, _reader: Some(reader), lake_writes })
    }

    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the inputs whose files the scan reads in addition to those of the table.
    pub fn inputs(&self) -> Vec<u64> {
        self.writes.iter().filter_map(|write| write.input()).collect()
    }

    /// Returns the rows that the writes have updated or deleted. A trigger may ask for them once for each such row.
    pub fn replaced(&self) -> Rc<RowSet> {
        let mut sets = self.writes.iter().map(|write| write.replaced.borrow().clone());
        let mut rows = sets.next().unwrap_or_default();
        sets.for_each(|more| Rc::make_mut(&mut rows).add_all(&more));
        rows
    }

    /// Whether a row of the heap part is the copy of a row in one of the staged files.
    pub fn has_original(&self, at: pg_sys::ItemPointerData) -> bool {
        self.writes.iter().any(|write| write.numbers.borrow().contains(rowid::of_delta(at)))
    }
}

/// Like [`View::has_original`], for a scan that has only a snapshot. It cannot fail.
pub fn hides(row: Slot<'_>, snapshot: Snapshot<'_>) -> bool {
    let is_copy = |write: &Rc<BulkWrite>| {
        write.heap_part == row.table()
            && write.is_read_with(snapshot)
            && write.numbers.borrow().contains(rowid::of_delta(row.tid()))
    };
    WRITES.with_borrow(|writes| writes.iter().any(is_copy))
}

/// PREPARE TRANSACTION forces every write into the delta, so its staged rows must not be changed by position. Those of an
/// UPDATE [never are](super::new_versions).
fn must_stay_materializable(write: &BulkWrite) -> bool {
    write.kind == ModifyKind::Insert && config::allows_prepared_transactions()
}
