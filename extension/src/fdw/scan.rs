//! Execution of a scan: opens a stream in the engine on first use and turns its batches into tuples.

mod callbacks;

use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use coldfront_core::{
    allocator,
    frame::{Delivery, End, Kind, Query, Scope, Shortcut},
    sqlstate,
};
use pgrx::{PgMemoryContexts, pg_sys};

use crate::{
    catalog::{embedded, lake},
    convert::KEPT_BUFFER_BYTES,
    delta::{self, Overlay, ReadCheck, Source},
    engine::{
        client::{Interrupts, decode},
        session,
        version::Version,
    },
    error::{Error, Result},
    pg::{
        expressions::{evaluate, raises},
        xact,
    },
    scan::{
        batch::{self, Batch},
        fill::fill,
        keys,
        plan::{self, ScanPlan},
        rescan_cache::{CachedRows, RescanCache},
        shared,
        stream::{ScanStats, batch_context, unreadable},
    },
    txn::{self, joint},
    watermark::{self, standby},
};

pub use callbacks::{begin, end, iterate, rescan};

/// State of one scan node, owned by the executor's memory context.
pub struct Scan {
    plan: ScanPlan,
    values: Vec<*mut pg_sys::ExprState>,
    estate: usize,
    /// Statements of the transaction that had changed the table when this one began.
    changes_before: u32,
    /// There was no row to change or lock when the statement began, in the state that its snapshot sees and in the newest.
    was_without_rows: bool,
    stream: Option<u32>,
    decoder: StreamDecoder,
    batch: Option<Batch>,
    at_end: bool,
    /// The relation's delta, if it has one.
    delta: Option<pg_sys::Oid>,
    /// Its rows, read behind those of the files; none where the engine has them with the query.
    fresh: Option<delta::Rows>,
    /// Locks the rows of the relation with a delta.
    locker: Option<delta::Locker>,
    gone: Option<delta::Tombstones>,
    /// Sums over all streams of this node, for EXPLAIN ANALYZE.
    pub delivered: ScanStats,
    keeper: RescanCache,
    /// Holds what input functions make for the present batch.
    batch_context: PgMemoryContexts,
}

impl Drop for Scan {
    fn drop(&mut self) {
        self.close_stream();
        shared::leave(self.estate);
    }
}

impl Scan {
    fn close_stream(&mut self) {
        if let Some(stream) = self.stream.take() {
            session::try_with(|s| s.close_stream(stream));
        }
        self.batch = None;
        self.at_end = false;
    }

    /// Ends the scan, or lets it begin anew.
    fn close(&mut self) {
        self.close_stream();
        if let RescanCache::Has(kept) = &mut self.keeper {
            kept.leave();
        }
        if let Some(fresh) = &mut self.fresh {
            fresh.close();
        }
    }

    /// Ends what lasts as long as the statement.
    fn end(&mut self) {
        self.close();
        if let Some(locker) = self.locker.take() {
            locker.close();
        }
        if let Some(gone) = self.gone.take() {
            gone.close();
        }
    }

    /// Whether the scan is for rows that the statement changes or locks in the lake. On the write path `wal` it reads like any
    /// other, and the rows that it finds are locked one by one.
    fn reads_for_write(&self) -> bool {
        (self.plan.is_target || self.plan.locks) && self.delta.is_none()
    }

    /// Whether the transaction had changed the table when the statement began; what it changes later is not of the
    /// statement's snapshot.
    fn was_dirty(&self) -> bool {
        self.changes_before > 0
    }

    fn changes_now(&self) -> u32 {
        session::with(|s| s.txn.changes_of(&self.plan.table))
    }

    fn scope(&self) -> Scope {
        if self.reads_for_write() || self.was_dirty() || xact::uses_transaction_snapshot() {
            Scope::Write
        } else {
            Scope::Read(shared::scope(self.estate))
        }
    }

    /// The state that belongs to the statement's snapshot, as far as is known now.
    fn version_now(&self) -> Result<Version> {
        // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
        unsafe { joint::version(&self.plan.table, (*(self.estate as *mut pg_sys::EState)).es_snapshot) }
    }

    /// Opens the stream on the state of the table that belongs to the statement's snapshot.
    fn open(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        if self.reads_for_write() {
            return self.open_for_write(econtext);
        }
        if self.was_dirty() {
            self.refuse_changed_since()?;
            self.refuse_missed()?;
            return self.open_at(Version::Head, econtext);
        }
        if self.changes_now() > 0 && xact::uses_transaction_snapshot() {
            // The engine's transaction has the changes; what was there before them is the head that it began with.
            let version = self.version_before_changes()?;
            return self.open_at(version, econtext);
        }
        if embedded::is_used() {
            // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
            unsafe { joint::refuse_unreadable(&self.plan.table, (*(self.estate as *mut pg_sys::EState)).es_snapshot) }?;
            // The engine is told the state that the snapshot sees.
            return self.open_at(Version::Head, econtext);
        }
        if let Some(version) = shared::chosen(self.estate, &self.plan.table)? {
            return self.open_at(version, econtext);
        }
        let mut version = match self.delta {
            None => standby::state(&self.plan.table, || self.version_now())?,
            Some(_) => self.version_now()?,
        };
        self.open_at(version, econtext).map_err(|e| self.explain_past(version, e))?;
        if self.at_end {
            return Ok(());
        }
        if version == Version::Head {
            // What was committed before the stream read the catalog is found now at the latest.
            version = self.version_now()?;
            if version != Version::Head {
                self.close_stream();
                self.open_at(version, econtext).map_err(|e| self.explain_past(version, e))?;
            }
        }
        shared::choose(self.estate, &self.plan.table, version);
        Ok(())
    }

    fn refuse_changed_since(&self) -> Result<()> {
        if self.changes_now() == self.changes_before { Ok(()) } else { Err(changed_since()) }
    }

    /// In a transaction with one snapshot: commits that it misses cannot be changed, nor read together with changes of its own.
    fn refuse_missed(&self) -> Result<()> {
        if xact::uses_transaction_snapshot() && self.version_now()? != Version::Head {
            return Err(joint::serialization_failure("It cannot change what it does not see."));
        }
        Ok(())
    }

    /// The state of a table that the transaction has changed since the statement began, and whose lock it holds.
    fn version_before_changes(&self) -> Result<Version> {
        session::ensure_connected()?;
        let head = session::with(|s| match s.txn.head_of(&self.plan.table) {
            Some(head) => Ok(head),
            None => s.table_stats(&self.plan.table, true).map(|stats| stats.snapshot),
        })?;
        match self.version_now()? {
            Version::Head => Ok(Version::of_snapshot(head)),
            older => Ok(older),
        }
    }

    /// An old state may have been removed by whoever cares for the table, or have too many younger ones for the engine.
    fn explain_past(&self, version: Version, error: Error) -> Error {
        let Version::At(id) = version else { return error };
        let is_gone = || session::with(|s| s.has_snapshot(&self.plan.table, id)).is_ok_and(|has| !has);
        if error.sqlstate() == sqlstate::SNAPSHOT_TOO_OLD || is_gone() {
            return joint::serialization_failure(&format!(
                "Snapshot {id}, which the table had before, was removed or is too old."
            ));
        }
        error
    }

    /// Whether the plan's condition holds, without which there is no row.
    fn may_have_rows(&self, econtext: *mut pg_sys::ExprContext) -> bool {
        self.plan.condition.is_none_or(|condition| {
            // SAFETY: the expression was initialised for this node and its context is valid while it runs; it is boolean.
            let (holds, is_null) = unsafe { evaluate(self.values[condition], econtext) };
            !is_null && holds.value() != 0
        })
    }

    /// Reads what can be read now, as the statement starts, because its transaction may change the table while it runs.
    fn open_at_start(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        // SAFETY: the expressions were initialized for this node, and its context is valid while it runs.
        let fails = |n: usize| unsafe { raises(self.values[n], econtext) };
        if (0..self.values.len()).any(fails) && (self.plan.condition.is_some_and(fails) || self.may_have_rows(econtext))
        {
            // A condition above the scan may keep it from running. If it does run, it raises the error then.
            return Ok(());
        }
        if !self.reads_for_write() {
            return self.open(econtext);
        }
        // Before the statement locks hot rows: while it waits here, it keeps nobody else waiting.
        let has_rows = self.lock_for_rows(econtext)?;
        self.was_without_rows = !has_rows;
        // Where others changed the table meanwhile, the statement is going to begin again.
        if has_rows && (xact::uses_transaction_snapshot() || matches!(self.version_now(), Ok(Version::Head))) {
            self.open_for_write(econtext)?;
        }
        Ok(())
    }

    /// Opens the stream on the newest state, which is the one that will be changed.
    fn open_for_write(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        let has_rows =
            !(self.was_without_rows && self.version_now()? == Version::Head) && self.lock_for_rows(econtext)?;
        if !has_rows {
            self.at_end = true;
            return Ok(());
        }
        self.refuse_changed_since()?;
        self.refuse_missed()?;
        // Who only changes rows of now may go on with them, unless they went to the heap during the wait for the lock.
        if self.version_now()? != Version::Head
            && !(self.plan.reads_nothing_else && self.has_row_at(Version::Head, econtext)?)
        {
            return Err(joint::serialization_failure("Cold rows that the statement is for were found while it ran."));
        }
        self.open_at(Version::Head, econtext)
    }

    /// Takes the write lock if there may be a row to change or lock; returns whether it did. A statement on a tiered relation
    /// whose rows are all hot takes none, so that it keeps nobody waiting and waits for nobody.
    fn lock_for_rows(&self, econtext: *mut pg_sys::ExprContext) -> Result<bool> {
        if !self.may_have_rows(econtext) {
            return Ok(false);
        }
        lake::require_configured()?;
        session::ensure_connected()?;
        let is_needed = !self.plan.is_part
            || xact::uses_transaction_snapshot()
            || session::with(|s| s.txn.holds_lock(&self.plan.table))
            || self.has_row(econtext)?;
        if is_needed {
            txn::lock_to_change(&self.plan.table, &self.plan.relation)?;
        }
        Ok(is_needed)
    }

    /// Whether the newest state of the table has a row for the statement, or the one that its snapshot sees: from there a row
    /// may have come to the heap, where the statement does not see it yet.
    fn has_row(&self, econtext: *mut pg_sys::ExprContext) -> Result<bool> {
        Ok(self.has_row_at(Version::Head, econtext)?
            || match self.version_now() {
                Ok(Version::Head) => false,
                Ok(before) => self.has_row_at(before, econtext).map_err(|e| self.explain_past(before, e))?,
                // It is too old, and the statement needs a newer one.
                Err(_) => true,
            })
    }

    /// Whether a committed state of the table has a row for the statement.
    fn has_row_at(&self, version: Version, econtext: *mut pg_sys::ExprContext) -> Result<bool> {
        let source = Source { version, overlay: None };
        // SAFETY: the expressions were initialised for this node and its context is valid while it runs.
        let sql = unsafe { fill(&self.plan.sql, source, false, &self.values, econtext) }?;
        session::has_row_now(&self.plan.table, &sql)
    }

    fn open_at(&mut self, version: Version, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        if !self.may_have_rows(econtext) {
            self.at_end = true;
            self.batch = self.plan.row_of_nothing.as_deref().map(Batch::of_nothing);
            return Ok(());
        }
        lake::require_configured()?;
        session::ensure_connected()?;
        // Values of the query may come from other scans, which must not begin the session anew.
        session::with(|s| s.txn.mark_used());
        let overlay = match self.delta.filter(|_| self.gone.is_none()) {
            // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
            Some(delta) => unsafe {
                let snapshot = (*(self.estate as *mut pg_sys::EState)).es_snapshot;
                Overlay::send(delta, snapshot, self.fresh.is_none())
            }?,
            None => None,
        };
        let source = Source { version, overlay: overlay.as_ref() };
        // SAFETY: the expressions were initialised for this node and its context is valid while it runs.
        let fill = |template| unsafe { fill(template, source, self.was_dirty(), &self.values, econtext) };
        let of_all = self.keeper.sql(&self.plan);
        let sql = fill(of_all.unwrap_or(&self.plan.sql))?;
        allocator::keep_buffers(KEPT_BUFFER_BYTES);
        let scope = self.scope();
        let shortcut = match &self.plan.shortcut {
            // What a transaction has written itself is read as it always was. Rows of a delta are not among those that the
            // engine remembers.
            Some(shortcut) if scope != Scope::Write && self.delta.is_none() && of_all.is_none() => {
                let table = self.plan.table.clone();
                Some(Shortcut { table, unless: fill(&shortcut.unless)?, sql: fill(&shortcut.sql)? })
            }
            _ => None,
        };
        let may_pick = scope != Scope::Write && !self.plan.is_half && of_all.is_none() && shared::is_alone(self.estate);
        let pick = match may_pick {
            // SAFETY: as above.
            true => unsafe { keys::pick(&self.plan, version, &sql, &self.values, econtext) },
            false => None,
        };
        let (foreign_table, writes) = (self.plan.foreign_table.into(), self.plan.is_target || self.plan.locks);
        let check =
            self.delta.map(|delta| ReadCheck::new(&self.plan.table, foreign_table, delta, version, scope, writes));
        let tracked = check.iter().filter_map(ReadCheck::tracked).collect();
        self.decoder = StreamDecoder::new();
        let stream = session::with(|s| {
            s.refuse_doomed()?;
            s.txn.mark_used();
            if xact::uses_transaction_snapshot() {
                s.note_head(&self.plan.table, version)?;
            }
            s.send_context(scope, &sql)?;
            let stream = s.new_stream();
            let release = s.take_released();
            let delivery = if self.plan.is_half { Delivery::Ahead } else { Delivery::Streamed };
            let request = Query { stream, scope, sql, shortcut, pick, delivery, tracked, release };
            let call = |c: &mut crate::engine::client::Connection| {
                c.call(Kind::Query, Kind::Schema, &request, Interrupts::Serve)
            };
            let frame = if scope == Scope::Write { s.write_call(call)? } else { call(s.connection()?)? };
            let mut buffer = Buffer::from_vec(frame.payload);
            self.decoder.decode(&mut buffer).map_err(|e| unreadable(&e))?;
            Ok(stream)
        })?;
        self.stream = Some(stream);
        watermark::served(&self.plan.table, version);
        if let Some(check) = check {
            // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
            unsafe { check.run((*(self.estate as *mut pg_sys::EState)).es_snapshot) }?;
        }
        Ok(())
    }

    /// Begins to deliver rows: those of the engine, or some of what it has sent for all scans of this node.
    fn start(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        // An uncommitted state cannot be read again once a function has made the statement apply its first rows.
        let is_urgent = self.was_dirty() && crate::txn::pending::is_modified(&self.plan.table);
        if self.keeper.counts(&self.plan, is_urgent) {
            self.keep(econtext)?;
        }
        if !matches!(self.keeper, RescanCache::Has(_)) {
            return if self.stream.is_none() && !self.at_end { self.open(econtext) } else { Ok(()) };
        }
        self.at_end = true;
        let may_have_rows = self.may_have_rows(econtext);
        let RescanCache::Has(kept) = &mut self.keeper else { return Ok(()) };
        // SAFETY: the expressions were initialised for this node and its context is valid while it runs.
        if !may_have_rows || !unsafe { kept.find(&self.plan, &self.values, econtext) } {
            self.batch = self.plan.row_of_nothing.as_deref().map(Batch::of_nothing);
        }
        Ok(())
    }

    /// How many rows serve all scans of this node, if any do.
    pub fn rows_kept(&self) -> Option<usize> {
        match &self.keeper {
            RescanCache::Has(kept) => Some(kept.len()),
            _ => None,
        }
    }

    /// Reads the rows of all scans of this node, if they are not too many.
    fn keep(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        self.keeper = RescanCache::Reading;
        self.open(econtext)?;
        if self.stream.is_none() {
            // This scan has no row whatever the engine has; the next one may.
            self.keeper = RescanCache::of(&self.plan);
            return Ok(());
        }
        // SAFETY: the executor's state outlives its nodes.
        let mut kept = CachedRows::new(unsafe { batch_context(self.estate as *mut pg_sys::EState) });
        while let Some(record) = self.receive()? {
            let is_gone = |id| self.gone.as_ref().is_some_and(|gone| gone.has(id));
            if !kept.add(&self.plan, &record, is_gone)? {
                kept.forget();
                self.close_stream();
                self.keeper = RescanCache::Nothing;
                return Ok(());
            }
        }
        kept.finish();
        self.keeper = RescanCache::Has(Box::new(kept));
        Ok(())
    }

    /// The next rows of the engine; none at the end.
    fn receive(&mut self) -> Result<Option<RecordBatch>> {
        let Some(stream) = self.stream else { return Ok(None) };
        let frame = session::with(|s| s.fetch(stream))?;
        if frame.kind == Kind::End {
            self.stream = None;
            self.at_end = true;
            let end: End = decode(&frame)?;
            self.delivered.files += end.files.unwrap_or(0);
            self.delivered.shortcut = Some(end.shortcut || self.delivered.shortcut == Some(true));
            self.delivered.files_known |= end.files.is_some();
            return Ok(None);
        }
        self.delivered.bytes += frame.payload.len() as u64;
        let mut buffer = Buffer::from_vec(frame.payload);
        let Some(batch) = self.decoder.decode(&mut buffer).map_err(|e| unreadable(&e))? else {
            return Err(Error::EngineLost { cause: "The engine sent a batch without rows.".into() });
        };
        self.delivered.rows += batch.num_rows() as u64;
        Ok(Some(batch))
    }

    /// Fetches the next batch; false at the end.
    fn fetch(&mut self) -> Result<bool> {
        self.batch = None;
        let Some(batch) = self.receive()? else { return Ok(false) };
        // SAFETY: nothing of the previous batch is referenced any more: its rows were consumed.
        unsafe { self.batch_context.reset() };
        let plan = &self.plan;
        // SAFETY: the context lives as long as this state.
        self.batch = Some(unsafe {
            self.batch_context.switch_to(|_| batch::convert(&plan.outputs, plan.with_row_ids, &batch))
        }?);
        Ok(true)
    }

    /// The next row into `slot`; false at the end.
    fn next(&mut self, slot: *mut pg_sys::TupleTableSlot, econtext: *mut pg_sys::ExprContext) -> Result<bool> {
        if self.stream.is_none() && !self.at_end {
            self.start(econtext)?;
        }
        if let RescanCache::Has(kept) = &mut self.keeper
            // SAFETY: the node's slot.
            && unsafe { kept.store_next(slot) }
        {
            return Ok(true);
        }
        loop {
            while self.batch.as_ref().is_none_or(|batch| batch.next >= batch.rows) {
                if !self.fetch()? {
                    return Ok(false);
                }
            }
            let Some(batch) = &mut self.batch else { continue };
            let is_gone = match (&self.gone, batch.next_id()) {
                // SAFETY: the context lives as long as this state, and is reset with the next batch.
                (Some(gone), Some(id)) => unsafe { self.batch_context.switch_to(|_| gone.has(id)) },
                _ => false,
            };
            if !is_gone {
                // SAFETY: the slot belongs to the node; its arrays have one entry for each attribute of its descriptor.
                unsafe { batch::store(batch, batch.next, slot) };
            }
            batch.next += 1;
            if !is_gone {
                return Ok(true);
            }
        }
    }
}

fn changed_since() -> Error {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        "coldfront: the transaction changed the table after this statement began, and before it read the cold rows",
        "Read the rows into a temporary table first, or use the write path wal.",
    )
}

/// The state of a node.
///
/// # Safety
/// `node` went through [`begin`] and was not started for EXPLAIN only.
pub unsafe fn state<'a>(node: *mut pg_sys::ForeignScanState) -> Option<&'a mut Scan> {
    // SAFETY: fdw_state is null or points at the state that `begin` leaked into the executor's context.
    unsafe { (*node).fdw_state.cast::<Scan>().as_mut() }
}

/// The plan of a node.
///
/// # Safety
/// `node` is a foreign scan of this wrapper.
pub unsafe fn plan_of(node: *mut pg_sys::ForeignScanState) -> ScanPlan {
    // SAFETY: the private list was packed by `paths::plan` or `upper::plan`.
    unsafe { plan::unpack((*(*node).ss.ps.plan.cast::<pg_sys::ForeignScan>()).fdw_private) }
}
