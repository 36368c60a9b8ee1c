//! What one statement has written, and the two ways to settle it: in the delta or in the Iceberg table.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, HashMap},
    rc::{Rc, Weak},
    time::{Duration, Instant},
};

use coldfront_core::{
    ident::TableRef,
    sqlstate,
    write::{Action, RowIds, Written},
};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::spool::Spool;
use crate::{
    delta::row_versions::{self, Moved},
    engine::{row_batches::RowBatches, row_set::RowSet, rowid, session, transaction::Write, write},
    error::{Error, Result},
    mesh,
    pg::{
        handles::{OpenRel, Slot, Snapshot},
        xact,
    },
    txn::{joint, row_sender::ModifyKind},
};

/// The compactor of another server in a mesh does not see the lock that protects staged files. It may remove them once
/// they are an hour old, by the store's clock.
const MESH_AGE_MAX: Duration = Duration::from_secs(45 * 60);

/// Recording the versions of more rows would noticeably delay COMMIT.
const RECORDED_ROWS_MAX: u64 = 10_000;

pub struct BulkWrite {
    pub table: TableRef,
    pub foreign_table: pg_sys::Oid,
    pub delta: pg_sys::Oid,
    /// The real table, whose row type the spool has.
    pub heap_part: pg_sys::Oid,
    /// A failure of the lake is then an error instead of a reason to materialize the write.
    pub is_on_path_lake: bool,
    pub kind: ModifyKind,
    /// The write updates a table that has indexes, and changes no unique key. Until it is settled, the former position of
    /// each row stands for its keys.
    pub keeps_keys: bool,
    pub command: u32,
    pub subxact: u32,
    pub began: Instant,
    pub phase: Cell<Phase>,
    pub settled: Cell<Option<Settled>>,
    pub rows: Cell<u64>,
    /// The rows of data files that the statement has updated or deleted.
    pub replaced: RefCell<Rc<RowSet>>,
    pub spool: RefCell<Spool>,
    /// The input that the engine writes to data files. A DELETE has none.
    pub upload: RefCell<Option<RowBatches>>,
    /// The ID of the first row of each staged file.
    pub files: RefCell<BTreeSet<u64>>,
    /// The write cannot be materialized, because a later change refers to a position in a staged file, or because the
    /// engine has read the rows from files.
    pub is_referenced: Cell<bool>,
    /// The TIDs of the rows that materialization has created in the heap part.
    pub numbers: RefCell<RoaringTreemap>,
    pub copies: RefCell<Option<CopyIndex>>,
    /// The scans that read the new rows from the staged files.
    pub readers: RefCell<Vec<Weak<Reader>>>,
}

/// Pairs the staged rows of a materialized write with the `numbers` of their copies.
#[derive(Default)]
pub struct CopyIndex {
    /// The copies that belong to no row yet, by their identities.
    pub free: HashMap<i64, Vec<u64>>,
    /// The other copies, by the IDs of their rows.
    pub taken: HashMap<u64, u64>,
}

/// A scan, for as long as it exists.
pub struct Reader {
    /// This is only compared. All scans of an executor have the same one.
    pub snapshot: pg_sys::Snapshot,
    pub subxact: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The statement is running, and has not reached the threshold.
    Small,
    /// The statement is running, and its rows are uploaded.
    Large,
    /// The write is complete, and can be added to the Iceberg table.
    Staged,
    /// The write accepts no more rows, and can only be materialized.
    Local,
}

/// A rollback of `subxact` makes the write pending again.
#[derive(Clone, Copy)]
pub struct Settled {
    pub subxact: u32,
    /// The command that added the write to the Iceberg table, if any.
    pub applied_by: Option<u32>,
}

/// Sends a `Stage` request for an input, and returns its files if they are complete.
pub fn stage(table: &TableRef, upload: &RowBatches) -> Result<Vec<String>> {
    write::stage(table, upload.as_rows())
}

/// Logs why a large statement uses the delta after all.
pub fn log_fallback(table: &TableRef, reason: impl std::fmt::Display) {
    pgrx::log!("coldfront: a large write to {}.{} goes through the delta: {reason}", table.namespace, table.name);
}

/// Adds staged writes of one table to the engine's transaction, as one snapshot. The caller holds the table's write lock and,
/// unless the writes only insert, excludes all transactions that change rows.
pub fn apply(writes: &[Rc<BulkWrite>]) -> Result<()> {
    session::ensure_connected()?;
    let (mut actions, mut expected, command) = (vec![Action::UseLatest], Written::default(), xact::writing_command());
    for write in writes {
        actions.extend(write.actions()?);
        expected.inserted += if write.kind == ModifyKind::Delete { 0 } else { write.rows.get() };
        expected.deleted += write.replaced.borrow().len();
    }
    let written = write::apply(&writes[0].table, actions, Write::Rows, command)?;
    if (written.inserted, written.deleted) != (expected.inserted, expected.deleted) {
        return Err(joint::serialization_failure("This transaction has changed some of them too."));
    }
    writes.iter().for_each(|write| write.settle(Some(command)));
    if expected.deleted > 0 && !writes[0].is_on_path_lake {
        row_versions::note_bulk_change(writes[0].delta, writes.iter().any(|write| write.kind == ModifyKind::Delete));
    }
    writes.iter().filter(|write| write.kind != ModifyKind::Delete).try_for_each(|write| write.record_versions())
}

impl BulkWrite {
    pub fn is_pending(&self) -> bool {
        self.settled.get().is_none()
    }

    pub fn is_open(&self) -> bool {
        matches!(self.phase.get(), Phase::Small | Phase::Large) && self.is_pending()
    }

    pub fn has_file(&self, first_row: u64) -> bool {
        self.files.borrow().contains(&first_row)
    }

    /// Whether a scan with this snapshot reads the staged files.
    pub fn is_read_with(&self, snapshot: Snapshot<'_>) -> bool {
        self.readers.borrow().iter().filter_map(Weak::upgrade).any(|reader| reader.snapshot == snapshot.as_ptr())
    }

    pub fn input(&self) -> Option<u64> {
        self.upload.borrow().as_ref().map(|upload| upload.input)
    }

    pub fn settle(&self, applied_by: Option<u32>) {
        self.settled.set(Some(Settled { subxact: xact::current_subxact(), applied_by }));
    }

    /// Stops accepting rows and completes the upload. Returns whether the write is staged. Later calls verify that the
    /// engine still has the files, which a restart would have removed.
    pub fn seal(&self) -> Result<bool> {
        let phase = self.phase.replace(Phase::Local);
        if matches!(phase, Phase::Large | Phase::Staged) {
            match self.await_files(phase == Phase::Large) {
                Ok(true) => self.phase.set(Phase::Staged),
                Ok(false) => log_fallback(&self.table, "the engine has no files that the table could use"),
                Err(error) if self.is_on_path_lake => return Err(error),
                Err(error) => log_fallback(&self.table, error),
            }
        }
        Ok(self.phase.get() == Phase::Staged)
    }

    fn await_files(&self, is_uploading: bool) -> Result<bool> {
        self.spool.borrow_mut().release_memory()?;
        let Some(upload) = &mut *self.upload.borrow_mut() else { return Ok(true) };
        if is_uploading {
            upload.finish()?;
        }
        let files = stage(&self.table, upload)?;
        self.files.replace(files.iter().map(|file| rowid::of_file(file, 0)).collect::<Result<_>>()?);
        Ok(!files.is_empty())
    }

    /// Returns the actions that add a staged write to its table.
    fn actions(&self) -> Result<Vec<Action>> {
        if self.input().is_some() && self.began.elapsed() > MESH_AGE_MAX && mesh::is_enabled()? {
            return Err(Error::refused(
                sqlstate::NOT_IN_PREREQUISITE_STATE,
                format!(
                    "coldfront: cannot commit old staged files of {}, which another server may have removed",
                    self.table
                ),
                "Use a shorter transaction, or set coldfront.bulk_rows to 0.",
            ));
        }
        let deletes = self.replaced.borrow().send()?.map(|input| Action::Delete(RowIds::Input(input)));
        Ok(self.input().map(Action::AddStaged).into_iter().chain(deletes).collect())
    }

    /// Gives the new rows this transaction as their `xmin`. A transaction without an ID gets one only if the rows could
    /// otherwise take on older versions.
    fn record_versions(&self) -> Result<()> {
        if !xact::has_id() && !row_versions::are_recorded(self.heap_part) {
            return Ok(());
        }
        let mut versions = Moved::unknown();
        if self.rows.get() <= RECORDED_ROWS_MAX && !self.spool.borrow().is_empty() {
            versions = Moved::default();
            self.replay(|_, row| {
                versions.add(row, xact::current_id() as u32);
                Ok(())
            })?;
        }
        versions.record(self.heap_part);
        Ok(())
    }

    /// Calls `visit` with the ID and the values of each row in the spool.
    pub fn replay(&self, visit: impl FnMut(u64, Slot<'_>) -> Result<()>) -> Result<()> {
        let table = OpenRel::table(self.heap_part, pg_sys::NoLock);
        // SAFETY: the statement has locked the relation, whose columns change only while no write is pending.
        unsafe { self.spool.borrow().replay(table.get().descriptor(), visit) }
    }
}
