//! Collects the rows of a running statement in a bulk write, and begins to upload them once they reach the threshold.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Instant,
};

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{Spi, pg_sys};

use super::{
    consumers,
    row_locks::RowLocks,
    spool::Spool,
    write::{self, BulkWrite, Phase},
    write_list::{self, WRITES},
};
use crate::{
    catalog::lake,
    engine::{row_batches::RowBatches, row_set::RowSet, rowid, session},
    error::{Error, OrRaise, Result},
    pg::{catalog, handles::Slot, locks, privilege, replication, subxact, xact},
    txn::{
        self,
        row_sender::{ModifyKind, WritePlan},
    },
};

/// An UPDATE or DELETE writes this many rows to the delta first, so that a small one allocates no bitmaps.
const DIRECT_CHANGES: u64 = 100;
/// A DELETE that is expected to have more stops doing so after this many rows in succession, each of which is within the
/// second number of positions of the last.
const NEIGHBORS_MIN: u32 = 8;
const NEIGHBOR_DISTANCE_MAX: u64 = 2048;
/// A wide row counts toward the threshold once for each of these units.
const ROW_UNIT_BYTES: usize = 1024;

/// The relations that hold a table's rows.
#[derive(Clone, Copy)]
pub struct Storage {
    pub foreign_table: pg_sys::Oid,
    pub delta: pg_sys::Oid,
    /// The real table, whose row type the statement's rows have.
    pub heap_part: pg_sys::Oid,
    /// The statement has the table to itself and ends with a drain, so it gains nothing by going on without the lake. It also
    /// avoids getting a transaction ID, so that the catalog alone can decide its commit.
    pub is_on_path_lake: bool,
}

/// Returns the number of rows that a statement writes before it begins to collect them.
pub fn direct_rows(kind: ModifyKind, threshold: u64) -> u64 {
    if kind == ModifyKind::Insert { 0 } else { DIRECT_CHANGES.min(threshold - 1) }
}

/// Finds out whether a DELETE removes neighbors in a data file. Their locks fit one bitmap, and they often [share their
/// tombstones](crate::delta::positions), so collecting them pays much earlier. A join can return them in any order.
#[derive(Default)]
pub struct Neighbors {
    last: u64,
    count: u32,
}

impl Neighbors {
    pub fn add(&mut self, id: u64, expected_rows: f64) -> bool {
        let is_near = id.abs_diff(std::mem::replace(&mut self.last, id)) <= NEIGHBOR_DISTANCE_MAX;
        self.count = if is_near { self.count.saturating_add(1) } else { 1 };
        self.count > NEIGHBORS_MIN && expected_rows > DIRECT_CHANGES as f64
    }
}

pub struct Collector {
    plan: WritePlan,
    write: Rc<BulkWrite>,
    /// Verifies that the lake could store the rows that are not uploaded.
    checker: RowBatches,
    locks: Option<RowLocks>,
    /// The number of rows that are missing to reach the threshold.
    missing_rows: u64,
}

impl Collector {
    /// The plan has all columns of the table. An UPDATE must not add a row whose keys it changes.
    pub fn new(storage: Storage, plan: WritePlan, command: u32, missing_rows: u64) -> Self {
        let has_indexes = || catalog::with_relation(storage.heap_part, pg_sys::NoLock, |it| !it.indexes().is_empty());
        let write = Rc::new(BulkWrite {
            table: plan.table.clone(),
            foreign_table: storage.foreign_table,
            delta: storage.delta,
            heap_part: storage.heap_part,
            is_on_path_lake: storage.is_on_path_lake,
            kind: plan.kind,
            keeps_keys: plan.kind == ModifyKind::Update && has_indexes(),
            command,
            subxact: xact::current_subxact(),
            began: Instant::now(),
            phase: Cell::new(Phase::Small),
            settled: Cell::default(),
            rows: Cell::default(),
            replaced: Default::default(),
            spool: RefCell::new(Spool::compressed()),
            upload: Default::default(),
            files: Default::default(),
            is_referenced: Cell::default(),
            numbers: Default::default(),
            copies: Default::default(),
            readers: Default::default(),
        });
        let checker = RowBatches::new(plan.columns.clone(), false);
        Self { plan, write, checker, locks: None, missing_rows }
    }

    /// Whether the write accepts more rows. A scan of the table that begins during the statement closes it.
    pub fn is_open(&self) -> bool {
        self.write.is_open()
    }

    /// Whether the statement has enough rows for data files, and has sent them to the engine.
    pub fn is_staged(&self) -> bool {
        self.write.phase.get() == Phase::Staged && self.write.is_pending()
    }

    /// Whether no transaction, not even this one, can have locked a row of the table.
    fn needs_no_locks(&self) -> bool {
        self.write.is_on_path_lake && !xact::has_id()
    }

    fn locks(&mut self) -> Option<&mut RowLocks> {
        if self.locks.is_none() {
            self.locks = RowLocks::new(&self.plan.table, self.write.delta, self.write.keeps_keys);
        }
        self.locks.as_mut()
    }

    /// Locks a row for the write. If this returns false, the row must be changed through the delta.
    pub fn lock(&mut self, id: u64) -> Result<bool> {
        let is_wanted = rowid::is_in_file(id) && self.is_open() && write_list::begin_change(id);
        Ok(is_wanted && (self.needs_no_locks() || self.locks().map_or(Ok(false), |locks| locks.lock(id))?))
    }

    /// Fails if the lake cannot store a row.
    fn check(&mut self, row: Slot<'_>) -> Result<()> {
        self.checker.convert(row)?;
        if self.checker.complete_row() {
            self.checker.discard();
        }
        Ok(())
    }

    /// Records a new row, or the change of the locked row `id`. The write must be open.
    pub fn add(&mut self, id: u64, row: Option<Slot<'_>>) -> Result<()> {
        match row.filter(|_| self.plan.kind != ModifyKind::Delete) {
            Some(row) if self.write.phase.get() == Phase::Large => self.upload(row)?,
            Some(row) => self.check(row)?,
            None => {}
        }

        let bytes = row.map_or(Ok(1), |row| self.write.spool.borrow_mut().push(id, row))?;
        if self.plan.kind != ModifyKind::Insert {
            Rc::make_mut(&mut self.write.replaced.borrow_mut()).insert(id);
        }
        self.count(1, bytes.div_ceil(ROW_UNIT_BYTES) as u64)
    }

    /// Tries to delete the rows of whole files at once. Returns those that it has deleted.
    pub fn delete_files(&mut self, mut rows: RowSet) -> Result<RowSet> {
        write_list::pending(self.write.delta).iter().for_each(|other| rows.remove_all(&other.replaced.borrow()));
        if !self.is_open() || rows.len() < self.missing_rows {
            return Ok(RowSet::default());
        }
        if !self.needs_no_locks() {
            rows = self.locks().map(|locks| locks.lock_files(rows)).transpose()?.unwrap_or_default();
        }
        if !rows.is_empty() {
            for file in rows.files() {
                write_list::mark_referenced(file);
            }
            Rc::make_mut(&mut self.write.replaced.borrow_mut()).add_all(&rows);
            self.count(rows.len(), rows.len())?;
        }
        Ok(rows)
    }

    /// Sends a row to the engine. A failure to do so is an error only on the write path `lake`.
    fn upload(&self, row: Slot<'_>) -> Result<()> {
        let Some(upload) = &mut *self.write.upload.borrow_mut() else { return Ok(()) };
        upload.convert(row)?;
        if upload.complete_row()
            && let Err(error) = write::stage(&self.plan.table, upload).and_then(|_| upload.send())
        {
            self.give_up(error)?;
        }
        Ok(())
    }

    fn count(&mut self, rows: u64, units: u64) -> Result<()> {
        if self.write.rows.replace(self.write.rows.get() + rows) == 0 {
            WRITES.with_borrow_mut(|writes| writes.push(self.write.clone()));
        }
        self.missing_rows = self.missing_rows.saturating_sub(units);
        if self.missing_rows == 0 && self.write.phase.get() == Phase::Small {
            match self.begin_upload() {
                Ok(()) => self.write.phase.set(Phase::Large),
                Err(error) => self.give_up(error)?,
            }
        }
        Ok(())
    }

    /// Lets the engine write all rows of the statement. `stage` gets an input number and the smallest number of rows, and
    /// returns how many it has staged, if any. The write has no spool then, so it can never be materialized.
    pub fn load(&mut self, stage: impl FnOnce(u64, u64) -> Result<Option<u64>>) -> Result<Option<u64>> {
        match self.prepare_upload() {
            Err(error) if !self.write.is_on_path_lake => {
                write::log_fallback(&self.plan.table, error);
                return Ok(None);
            }
            prepared => prepared?,
        }
        let upload = RowBatches::new(self.plan.columns.clone(), false);
        let Some(rows) = stage(upload.input, self.missing_rows)? else { return Ok(None) };
        self.write.upload.replace(Some(upload));
        self.write.phase.set(Phase::Large);
        self.write.is_referenced.set(true);
        self.count(rows, rows)?;
        if !self.write.seal()? {
            return Err(Error::EngineLost { cause: "It no longer has the files of this COPY.".into() });
        }
        Ok(Some(rows))
    }

    fn prepare_upload(&self) -> Result<()> {
        let table = &self.plan.table;
        lake::require_configured()?;
        if self.write.is_on_path_lake { session::ensure_connected() } else { prepare_joint_commit(table) }?;
        if self.plan.kind != ModifyKind::Delete && !locks::try_staging_xact(&table.to_string()) {
            if !self.write.is_on_path_lake {
                return Err(Error::value("55006", "the compactor is removing the table's unreferenced files"));
            }
            // The write lock protects the new files too.
            txn::lock_as_sole_writer(table, &self.plan.relation)?;
        }
        Ok(())
    }

    fn begin_upload(&self) -> Result<()> {
        self.prepare_upload()?;
        if self.plan.kind != ModifyKind::Delete {
            let mut upload = RowBatches::new(self.plan.columns.clone(), false);
            write::stage(&self.plan.table, &upload)?;
            self.write.replay(|_, row| upload.add(row))?;
            self.write.upload.replace(Some(upload));
        }
        Ok(())
    }

    fn give_up(&self, error: Error) -> Result<()> {
        self.write.phase.set(Phase::Local);
        if self.write.is_on_path_lake {
            return Err(error);
        }
        write::log_fallback(&self.plan.table, error);
        Ok(())
    }

    /// Completes the statement. Its rows are materialized unless they are staged.
    pub fn close(&self) -> Result<()> {
        let write = &self.write;
        consumers::end_statement(write, &self.plan.relation)?;
        if write.rows.get() > 0 && write.is_pending() && !write.is_referenced.get() && !write.seal()? {
            write.materialize()?;
        }
        if write.settled.get().is_some_and(|settled| settled.applied_by.is_none()) {
            WRITES.with_borrow_mut(|writes| writes.retain(|other| !Rc::ptr_eq(other, write)));
        } else if write.rows.get() > 0 {
            replication::log_bypass(&self.plan.relation);
        }
        Ok(())
    }
}

fn prepare_joint_commit(table: &TableRef) -> Result<()> {
    session::ensure_connected_within(0)?;
    if !session::with(|s| s.txn.has_created(table)) {
        // Like its drains, the bulk writes of a copy of the database must not change the original's table.
        let check = || Spi::run_with_args("SELECT coldfront._require_lake_owner($1)", &[table.to_string().into()]);
        let refused = |message| Error::value(sqlstate::NOT_IN_PREREQUISITE_STATE, message);
        let check = || privilege::as_bootstrap_superuser(check).map_err(|e| refused(e.to_string())).or_raise();
        subxact::attempt_write(check).map_err(refused)?;
    }
    // The transaction needs an ID, so that PostgreSQL's commit record decides its outcome.
    xact::current_id();
    Ok(())
}
