//! The foreign scan of one cold table. It adds the write lock and the rows of the delta to what [`crate::scan`] provides.

pub(super) mod callbacks;
pub(super) mod join_keys;
pub mod parallel;
mod stored_rows;
mod whole_files;

use std::sync::atomic::{AtomicU64, Ordering};

use coldfront_core::frame::Delivery;
use pgrx::pg_sys;

use crate::{
    catalog::lake,
    delta::{self, Content},
    deparse::template::Piece,
    engine::{row_set::RowSet, session, version::Version},
    error::Result,
    pg::{tree::Tree, xact},
    scan::{
        batch::Batch,
        fill::{Bindings, fill},
        keys,
        node::ScanNode,
        open::{self, Request, Scan},
        plan::ScanPlan,
        rescan_cache::{CachedRows, RescanCache},
        snapshot::{self, Access},
        stream::Work,
    },
    txn::{self, joint},
};
use join_keys::SharedKeys;

/// The state of a foreign scan. The executor's memory context owns it.
struct ForeignScan {
    node: ScanNode,
    plan: ScanPlan,
    /// The number of the transaction's changes to the table that the statement's snapshot sees.
    changes_before: u32,
    /// The current scan has been started. A rescan resets this.
    is_started: bool,
    /// The rows of the delta, which follow those of the data files. `None` if they are sent with the query instead.
    delta_rows: Option<delta::Rows>,
    /// Set if the backend filters out the rows that the delta has replaced or deleted. Otherwise the engine does.
    tombstones: Option<delta::Tombstones>,
    cache: RescanCache,
    whole_files: whole_files::WholeFiles,
    join_keys: Option<SharedKeys>,
    /// As in [`super::Nested`].
    files: Vec<String>,
    rows: Vec<u64>,
    sample: Option<String>,
    work: Option<Work>,
    /// The stream was opened as the statement started, and no row has been read yet.
    is_early: bool,
    /// A real table may change or lock the rows.
    is_for_write: bool,
    /// Set while the scan runs in a parallel plan.
    shared_key: Option<SharedKey>,
}

/// The scan's shared memory holds the key of the stream, or this value if the leader has not opened one.
const NO_STREAM: u64 = 0;

/// The key in shared memory, which stays mapped for as long as the scan returns rows.
#[derive(Clone, Copy)]
struct SharedKey(*const AtomicU64);

impl Scan for ForeignScan {
    fn node(&mut self) -> &mut ScanNode {
        &mut self.node
    }

    fn request(&self, versions: &[Version]) -> Result<Request> {
        let Self { node, plan, .. } = self;
        let mut overlays = node.send_overlays(match (&self.tombstones, &self.delta_rows) {
            (Some(_), _) => Content::Nothing,
            (None, Some(_)) => Content::Tombstones,
            (None, None) => Content::Rows,
        })?;
        overlays[0].exclude(&self.whole_files.rows)?;
        let bindings = Bindings { versions, overlays: &overlays, ..Bindings::default() };
        // SAFETY: all templates below belong to the plan for which the node was made.
        let fill = |template| unsafe { fill(template, node, &bindings) };
        let for_cache = plan.rescan.as_ref().filter(|_| matches!(self.cache, RescanCache::Filling));
        let sql = fill(for_cache.map_or(&plan.sql, |rescan| &rescan.sql))?;
        if self.whole_files.is_asking {
            let file_choice = self.whole_files.choice.clone();
            return Ok(Request { sql, delivery: Delivery::WholeFiles, file_choice, ..Request::default() });
        }
        let sql = if for_cache.is_none() { sql + &self.late_conditions() } else { sql };
        Ok(Request {
            search: None,
            sql,
            delivery: if plan.is_partial { Delivery::Ahead } else { Delivery::Streamed },
            file_choice: None,
            is_spooled: false,
            weight: plan.weight,
            outputs: for_cache.iter().flat_map(|rescan| &rescan.columns).chain(&plan.outputs).cloned().collect(),
            with_row_ids: plan.with_row_ids,
            writes: plan.is_target || plan.locks || self.is_for_write,
        })
    }
}

impl ForeignScan {
    /// Whether the statement changes or locks rows through the foreign table.
    fn reads_for_write(&self) -> bool {
        self.plan.is_target || self.plan.locks
    }

    /// Whether the transaction had changed the table when the statement began.
    fn was_dirty(&self) -> bool {
        self.changes_before > 0
    }

    /// A real table starts its scan only when it needs cold rows, which a cursor can do after further writes. The engine then
    /// has to show the state that the table had when the statement began.
    fn note_visible_writes(&mut self) {
        let only_reads = self.node.is_nested && !self.is_for_write && !self.reads_for_write();
        let Some(writes) = self.node.views[0].lake_writes.filter(|_| only_reads && self.was_dirty()) else { return };
        let (table, command) = (&self.plan.table, self.node.snapshot().command());
        let is_overtaken = session::with(|s| {
            s.txn.changes_of(table) != self.changes_before && s.txn.sees_state_after(table, writes, command)
        });
        self.node.tables[0].visible_writes = is_overtaken.then_some(writes);
    }

    fn access(&self) -> Access {
        match self.reads_for_write() || self.was_dirty() {
            true if self.node.tables[0].visible_writes.is_some() => Access::Isolated,
            true => Access::Uncommitted { changes: self.changes_before },
            false => Access::Committed,
        }
    }

    fn visible_version(&self) -> Result<Version> {
        self.node.visible_version(&self.plan.table)
    }

    fn open(&mut self) -> Result<()> {
        self.note_visible_writes();
        if !self.reads_for_write() || self.prepare_write()? {
            if self.whole_files.is_enabled {
                self.find_whole_files()?;
            }
            open::open(self, self.access())?;
            if !self.node.stream.is_open() {
                self.return_empty_result();
            }
        }
        self.is_started = true;
        Ok(())
    }

    /// An aggregate without GROUP BY returns one row even if it has no input.
    fn return_empty_result(&mut self) {
        if let Some(counts) = &self.plan.empty_aggregate {
            self.node.stream.substitute(Batch::empty_aggregate(counts));
        }
    }

    /// Whether opening the stream ahead of its use would raise an error. A condition above the scan may keep it from
    /// running. If it does run, it raises the error then.
    fn would_fail_early(&self) -> bool {
        let node = &self.node;
        self.plan.condition.is_some_and(|n| node.value_raises(n)) || (node.may_have_rows() && node.any_value_raises())
    }

    /// Opens the stream as the statement starts, because the transaction may change the table while it runs.
    fn open_at_start(&mut self) -> Result<()> {
        if self.would_fail_early() {
            return Ok(());
        }
        if !self.reads_for_write() {
            return self.open();
        }
        let has_rows = self.lock_for_rows()?;
        // If another transaction changed the table during the wait, the ExecutorStart hook restarts the statement.
        if has_rows && (xact::uses_transaction_snapshot() || matches!(self.visible_version(), Ok(Version::Head))) {
            self.open()?;
        }
        Ok(())
    }

    /// Takes the write lock and checks that the statement may change the latest version. Returns false if there is no
    /// row to change.
    fn prepare_write(&self) -> Result<bool> {
        if !self.lock_for_rows()? {
            return Ok(false);
        }
        if self.visible_version()? != Version::Head {
            snapshot::require_current(&self.node, &self.plan.table, self.changes_before)?;
            // A statement that reads only its target rows can continue with their latest versions.
            if !self.plan.reads_nothing_else {
                return Err(joint::serialization_failure(
                    "The statement found cold rows to change after it had started.",
                ));
            }
        }
        Ok(true)
    }

    /// Takes the write lock if there may be a row to change or lock, and returns whether it did.
    fn lock_for_rows(&self) -> Result<bool> {
        if !self.node.may_have_rows() {
            return Ok(false);
        }
        lake::require_configured()?;
        session::ensure_connected()?;
        txn::lock_to_change(&self.plan.table, &self.plan.relation)?;
        Ok(true)
    }

    /// Starts a scan, either in the rescan cache or in the engine.
    fn start(&mut self) -> Result<()> {
        if let Some(key) = self.shared_key {
            return self.join(key);
        }
        if self.plan.rescan.as_ref().is_some_and(|rescan| self.cache.count_scan(rescan)) {
            self.fill_cache()?;
        }
        let (RescanCache::Filled(rows), Some(rescan)) = (&mut self.cache, &self.plan.rescan) else {
            return if self.is_started { Ok(()) } else { self.open() };
        };
        self.is_started = true;
        if !self.node.may_have_rows() || !rows.find(rescan, &self.node) {
            self.return_empty_result();
        }
        Ok(())
    }

    fn fill_cache(&mut self) -> Result<()> {
        self.cache = RescanCache::Filling;
        self.open()?;
        self.cache = match &self.plan.rescan {
            Some(rescan) if self.node.stream.is_open() => {
                self.is_started = false;
                let rows = CachedRows::read(rescan, &mut self.node.stream, self.tombstones.as_ref())?;
                rows.map_or(RescanCache::Disabled, |rows| RescanCache::Filled(Box::new(rows)))
            }
            // This scan is empty without a query, but a later one may not be.
            _ => RescanCache::Counting(0),
        };
        Ok(())
    }

    /// Stores the next row, first of the data files and then of the delta. Returns false at the end.
    ///
    /// # Safety
    /// `state` is this scan's node, and its scan slot has been cleared.
    unsafe fn next(&mut self, state: Tree<pg_sys::ForeignScanState>) -> Result<bool> {
        if std::mem::take(&mut self.is_early)
            && self.has_join_keys()
            && session::with(|s| s.txn.changes_of(&self.plan.table)) == self.changes_before
        {
            self.rewind();
        }
        if !self.is_started {
            self.start()?;
        }
        let node = &mut self.node;
        // SAFETY: the scan slot has the plan's outputs, and the node's values are initialized for its context.
        unsafe {
            let slot = state.scan_state().slot();
            if let RescanCache::Filled(rows) = &mut self.cache
                && rows.store_next(slot)
            {
                return Ok(true);
            }
            Ok(self.whole_files.next(slot, self.tombstones.as_ref())
                || node.stream.next(slot, self.tombstones.as_ref())?
                || self.delta_rows.as_mut().is_some_and(|rows| {
                    rows.next(state, &|columns| {
                        keys::for_heap(&self.plan.keys, node.values(), node.econtext(), columns)
                    })
                }))
        }
    }

    /// Ends the current scan, so that the next row starts a new one.
    fn rewind(&mut self) {
        self.node.stream.close();
        self.node.release_inputs();
        self.is_started = false;
        self.whole_files.reset();
        if let RescanCache::Filled(rows) = &mut self.cache {
            rows.end_scan();
        }
        if let Some(rows) = &mut self.delta_rows {
            rows.close();
        }
    }

    /// Closes the relations that stay open until the statement ends.
    fn end(&mut self) {
        if let Some(work) = &self.work {
            self.node.stream.count_and_close();
            work.add(self.node.stream.stats);
        }
        self.rewind();
        // All rows were returned already, so the statement does not fail for the sake of its statistics.
        _ = self.node.stream.end_sharing();
        if let (Some(reason), rows @ 1..) = (&self.plan.not_pushed_down, self.node.stream.stats.rows) {
            crate::scan::statistics::record(self.plan.foreign_table, reason, rows);
        }
        if let Some(tombstones) = self.tombstones.take() {
            tombstones.close();
        }
    }

    fn find_whole_files(&mut self) -> Result<()> {
        let stats = self.node.stream.stats;
        self.whole_files.is_asking = true;
        open::open(self, self.access())?;
        self.whole_files.is_asking = false;
        while let Some(batch) = self.node.stream.receive()? {
            self.whole_files.rows.add_batch(&batch)?;
        }
        self.node.stream.stats = stats;
        self.whole_files.skip(&RowSet::default());
        Ok(())
    }

    fn has_join_keys(&self) -> bool {
        self.join_keys.as_ref().is_some_and(|keys| keys.borrow().is_complete)
    }

    /// Returns the conditions to append to the scan's query.
    fn late_conditions(&self) -> String {
        let mut sql = String::new();
        let keys = self.join_keys.as_ref().filter(|_| self.has_join_keys()).map(|keys| keys.borrow());
        let files: Vec<_> = self.files.iter().map(|file| coldfront_core::quote::literal(file)).collect();
        let is_listed = (!files.is_empty()).then(|| format!("filename IN ({})", files.join(", ")));
        let is_named = (!self.rows.is_empty()).then(|| join_keys::among_rows(self.rows.iter().copied())).flatten();
        let own = [is_listed, is_named, self.sample.clone()];
        for condition in keys.iter().flat_map(|keys| keys.conditions()).chain(own.into_iter().flatten()) {
            let is_first =
                sql.is_empty() && matches!(self.plan.sql.pieces().last(), Some(Piece::Table(_) | Piece::Past { .. }));
            sql += &format!(" {} {condition}", if is_first { "WHERE" } else { "AND" });
        }
        sql + &join_keys::limit_for_rows(&self.rows).unwrap_or_default()
    }

    /// Opens the stream for all processes, and returns its key.
    fn share(&mut self) -> Result<u64> {
        if !std::mem::take(&mut self.is_early) {
            self.rewind();
            if !self.would_fail_early() {
                self.open()?;
            }
        }
        self.is_started = false;
        Ok(self.node.stream.share()?.unwrap_or(NO_STREAM))
    }

    /// Starts to read the leader's stream.
    fn join(&mut self, key: SharedKey) -> Result<()> {
        self.is_started = true;
        // SAFETY: the scan is running, so its shared memory is mapped.
        match unsafe { &*key.0 }.load(Ordering::Acquire) {
            NO_STREAM if self.node.may_have_rows() => {
                (0..self.node.values().len()).for_each(|n| _ = self.node.value(n))
            }
            NO_STREAM => {}
            key => self.node.stream.join(key, self.plan.outputs.clone())?,
        }
        Ok(())
    }
}
