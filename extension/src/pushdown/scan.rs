//! The custom scan that runs a pushed-down query. It adds heap rows, retries and the fallback to PostgreSQL's own plan
//! to what [`crate::scan`] provides.

pub(super) mod callbacks;

use coldfront_core::{
    frame::{Delivery, FallbackCause, Kind},
    sqlstate,
};
use pgrx::pg_sys;

use super::{
    fallback::{self, Fallback},
    fallback_plan,
    placeholder::PushdownPlan,
    search,
};
use crate::{
    catalog::lake,
    delta::Content,
    deparse::literal,
    engine::{session, version::Version},
    error::{Error, Result},
    pg::{handles::Slot, tree::Tree},
    scan::{
        fill::{Bindings, fill},
        materialize::Materialize,
        node::ScanNode,
        open::{self, Request, Scan},
        shared,
        snapshot::Access,
    },
};

/// The state of a custom scan. The executor's memory context owns it.
struct PushdownScan {
    node: ScanNode,
    plan: PushdownPlan,
    /// The role that started the statement.
    user: pg_sys::Oid,
    fallback_query: Tree<'static, pg_sys::Query>,
    fallback: Option<Fallback>,
    /// The first batch has been requested since the last rescan.
    has_begun: bool,
    /// The snapshot sees only some of the changes that the transaction had made when the statement began.
    misses_own_changes: bool,
    has_read_heaps: bool,
    /// The number of their pages that the engine had cached.
    cached_pages: u64,
    /// See [`Bindings`] for these three fields.
    heaps: Vec<String>,
    is_wide: bool,
    materialize: Materialize,
}

impl Scan for PushdownScan {
    fn node(&mut self) -> &mut ScanNode {
        &mut self.node
    }

    fn request(&self, versions: &[Version]) -> Result<Request> {
        let bindings = Bindings {
            versions,
            overlays: &self.node.send_overlays(Content::Rows)?,
            heaps: &self.heaps,
            is_wide: self.is_wide,
            can_fall_back: true,
        };
        // SAFETY: the node was made for this plan.
        let sql = unsafe { fill(&self.plan.sql, &self.node, &bindings) }?;
        let delivery = match (self.has_begun, self.plan.is_read_fully) {
            (false, _) => Delivery::Ahead,
            (true, true) => Delivery::Buffered,
            (true, false) => Delivery::Streamed,
        };
        let is_spooled = self.is_spooled();
        // SAFETY: the node was made for this plan.
        let search =
            self.plan.probing.as_ref().map(|probing| unsafe { search::request(probing, &self.node, &bindings) });
        let search = search.transpose()?.flatten();
        let (weight, outputs) = (self.plan.weight, self.plan.outputs.clone());
        Ok(Request { sql, search, delivery, is_spooled, weight, outputs, ..Request::default() })
    }
}

impl PushdownScan {
    /// Whether the engine has to compute all rows before it returns one, so that a failure leaves time for another attempt.
    fn is_spooled(&self) -> bool {
        self.plan.is_fallible || self.plan.may_fail || !self.is_wide
    }

    /// Sends the rows of the heap tables. Returns false if the tables have grown too large since planning, or if the
    /// engine cannot represent one of their values.
    fn send_heaps(&mut self) -> Result<bool> {
        let is_rescan = std::mem::replace(&mut self.has_read_heaps, true);
        self.heaps.clear();
        self.node.release_inputs();
        if fallback_plan::has_outgrown(&self.plan.heaps) {
            return Ok(false);
        }
        for heap in &self.plan.heaps {
            lake::require_configured()?;
            session::ensure_connected()?;
            // SAFETY: the executor state is that of the node's plan.
            let rows = unsafe { heap.send(&self.node, is_rescan, &mut self.cached_pages) }?;
            let Some(rows) = rows else { return Ok(false) };
            self.heaps.push(rows);
        }
        Ok(true)
    }

    /// Whether all run-time values can be evaluated and sent. PostgreSQL's plan may never evaluate the one that fails.
    fn has_usable_values(&self) -> bool {
        let is_exact = |(n, ty): &(usize, _)| self.node.value(*n).is_none_or(|datum| literal::is_exact(*ty, datum));
        !self.node.any_value_raises() && self.plan.exact_values.iter().all(is_exact)
    }

    /// Records which of the transaction's writes the statement sees. It must be called when the statement begins.
    fn note_visible_writes(&mut self) -> Result<()> {
        let command = self.node.snapshot().command();
        for table in &mut self.node.tables {
            let changes = session::with(|s| s.txn.changes_before(&table.name, command));
            if changes > 0 {
                let (all, writes) = session::with(|s| (s.txn.changes_of(&table.name), s.txn.write_count()));
                table.visible_writes = Some(writes);
                self.misses_own_changes |= changes != all;
            }
        }
        Ok(())
    }

    fn fall_back(&mut self, cause: FallbackCause, reason: &str) -> Result<()> {
        pgrx::debug1!("coldfront: pushdown fell back to PostgreSQL for {}: {reason}", self.plan.relations);
        session::ensure_connected()?;
        session::with(|s| s.connection()?.tell(Kind::Fallback, &cause))?;
        self.run_in_postgresql(Some(cause));
        Ok(())
    }

    fn run_in_postgresql(&mut self, cause: Option<FallbackCause>) {
        // SAFETY: the query belongs to this node's plan, and the executor state outlives its nodes.
        self.fallback =
            Some(unsafe { Fallback::start(self.fallback_query, cause, self.node.estate(), self.user, &self.plan) });
    }

    /// Opens the stream if necessary, and fetches the first batch unless the scan is being started ahead of its use.
    fn try_engine(&mut self) -> Result<()> {
        if !self.node.stream.is_open() && self.node.may_have_rows() {
            lake::require_configured()?;
            open::open(self, Access::Isolated)?;
        }
        if self.has_begun {
            self.node.stream.begin()?;
        }
        Ok(())
    }

    /// Starts the query. If the engine fails, this tries the slower variants of the SQL, and then PostgreSQL's plan.
    fn start(&mut self) -> Result<()> {
        if !self.node.stream.is_open() {
            if self.misses_own_changes {
                return self.fall_back(FallbackCause::Bind, "the transaction changed a table after the snapshot");
            }
            if !self.has_usable_values() {
                return self.fall_back(FallbackCause::Parameter, "a parameter cannot be sent to the engine");
            }
            if !self.node.may_have_rows() {
                // The foreign scan in PostgreSQL's plan finds the same, and leaves the lake alone.
                if self.plan.has_rows_without_lake {
                    self.run_in_postgresql(None);
                }
                return Ok(());
            }
            if !self.send_heaps()? {
                return self.fall_back(FallbackCause::HeapRows, "the heap rows cannot be sent to the engine");
            }
            // Short decimals may overflow, and are not worth spooling a result that could be streamed.
            self.is_wide |= !(self.plan.is_blocking || self.plan.is_fallible) || !self.plan.sql.may_be_wide();
        }
        while let Err(error) = self.try_engine() {
            // PostgreSQL's plan needs no room for a spool.
            let lacks_room = self.is_spooled() && error.sqlstate() == sqlstate::DISK_FULL;
            let exceeds_limit =
                self.plan.may_fail && !self.plan.is_blocking && error.sqlstate() == sqlstate::CONFIGURATION_LIMIT;
            let cause = fallback::cause(&error, self.plan.is_fallible || lacks_room);
            let Some(cause) = cause.or(exceeds_limit.then_some(FallbackCause::Data)) else {
                return Err(self.shown(error));
            };
            self.node.stream.close();
            shared::renew(self.node.executor());
            match error.sqlstate() {
                sqlstate::NUMERIC_OUT_OF_RANGE if !self.is_wide => self.is_wide = true,
                _ => return self.fall_back(cause, &self.shown(error).to_string()),
            }
        }
        Ok(())
    }

    /// Removes the text of an error that may quote a row which a policy hides.
    fn shown(&self, mut error: Error) -> Error {
        if self.plan.has_policies
            && fallback::cause(&error, false).is_some()
            && let Error::Engine(failure) = &mut error
        {
            (failure.message, failure.detail) = ("the engine could not run a query under row security".into(), None);
        }
        error
    }

    /// Fetches the first batch or starts the fallback, unless that has been done.
    fn begin(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.has_begun, true) || self.fallback.is_some() {
            return Ok(());
        }
        self.start()
    }

    fn rewind(&mut self) {
        self.node.stream.close();
        self.has_begun = false;
        match &mut self.fallback {
            Some(fallback) => fallback.rewind(),
            None => self.materialize.rewind(),
        }
    }

    /// Reads all rows for later rescans, unless they do not fit in memory.
    fn materialize(&mut self) -> Result<()> {
        self.materialize = Materialize::Disabled;
        self.begin()?;
        if self.fallback.is_none() {
            match self.node.stream.collect(0).map_err(|error| self.shown(error))? {
                Some(batches) => self.materialize = Materialize::Filled { batches, at: 0 },
                None => self.rewind(),
            }
        }
        Ok(())
    }

    /// Stores the next row. Returns false at the end.
    ///
    /// # Safety
    /// `slot` is the node's scan slot, and has been cleared.
    unsafe fn next(&mut self, slot: Slot<'_>) -> Result<bool> {
        if matches!(self.materialize, Materialize::Due) {
            self.materialize()?;
        }
        // SAFETY: the scan slot is an empty virtual slot with the plan's outputs.
        unsafe {
            if let Some(found) = self.materialize.next(slot) {
                return Ok(found);
            }
            self.begin()?;
            match &mut self.fallback {
                Some(fallback) => Ok(fallback.next(slot)),
                None => self.node.stream.next(slot, None).map_err(|error| with_hint(self.shown(error))),
            }
        }
    }
}

/// Adds a hint to an error that came after the first row, when it is too late for a fallback.
fn with_hint(mut error: Error) -> Error {
    if let (Some(FallbackCause::Data), Error::Engine(failure)) = (fallback::cause(&error, false), &mut error) {
        failure
            .hint
            .get_or_insert_with(|| "To evaluate the query in PostgreSQL, set coldfront.whole_queries = off.".into());
    }
    error
}
