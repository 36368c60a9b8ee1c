//! Execution: one statement for the engine, whose rows come as the scan's.
//!
//! The transaction has not changed any of the tables when the scan begins; one that has is planned in another way
//! ([`crate::engine::alone`]). Each table is read in the state that belongs to the statement's snapshot, like any other.

mod callbacks;

use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use coldfront_core::{
    allocator,
    frame::{Delivery, End, FallbackCause, Kind, Query, Scope},
    sqlstate,
};
use pgrx::{PgMemoryContexts, pg_sys};

use super::{
    custom_path::PushdownPlan,
    fallback::{self, Fallback},
};
use crate::{
    catalog::{embedded, lake},
    convert::KEPT_BUFFER_BYTES,
    delta::{self, Overlay, ReadCheck},
    deparse::{
        heap::{Heap, PAGES_MAX},
        literal, local_rows,
        template::{Piece, Template, When},
    },
    engine::{
        client::{Interrupts, decode},
        session,
        version::Version,
    },
    error::{Error, Result},
    pg::{expressions, io, xact},
    scan::{
        batch::{self, Batch},
        fill::fill,
        materialize::{self, Materialize},
        shared,
        stream::{self, ScanStats},
    },
    txn::joint,
    watermark::{self, standby},
};

pub use callbacks::{NAME, create};

struct Scan {
    answer: PushdownPlan,
    values: Vec<*mut pg_sys::ExprState>,
    estate: usize,
    /// The role that started the statement.
    user: pg_sys::Oid,
    fallback_query: *mut pg_sys::Query,
    fallback: Option<Fallback>,
    /// The first batch was requested since the scan was last started.
    has_begun: bool,
    stream: Option<u32>,
    decoder: StreamDecoder,
    batch: Option<Batch>,
    delivered: ScanStats,
    /// What to read in place of each heap table, whose rows were sent.
    sent: Vec<String>,
    /// Numbers were too long for the quick way.
    is_wide: bool,
    /// Bounds of texts may be cut inside a character.
    is_cut: bool,
    replay: Materialize,
    /// Holds what input functions make for the present batch.
    batch_context: PgMemoryContexts,
}

impl Drop for Scan {
    fn drop(&mut self) {
        self.close();
        shared::leave(self.estate);
    }
}

impl Scan {
    fn close(&mut self) {
        if let Some(stream) = self.stream.take() {
            session::try_with(|s| s.close_stream(stream));
        }
        self.batch = None;
    }

    fn version(&self, table: usize) -> Result<Version> {
        // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
        unsafe { joint::version(&self.answer.tables[table], (*(self.estate as *mut pg_sys::EState)).es_snapshot) }
    }

    /// Opens the stream on the states of the tables that belong to the statement's snapshot.
    fn open(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        if let Some(condition) = self.answer.condition {
            // SAFETY: the expressions were initialised for this node and its context is valid while it runs; it is boolean.
            let (holds, is_null) = unsafe { expressions::evaluate(self.values[condition], econtext) };
            if is_null || holds.value() == 0 {
                return Ok(());
            }
        }
        lake::require_configured()?;
        session::ensure_connected()?;
        let tables = 0..self.answer.tables.len();
        let is_changed = self.answer.tables.iter().any(|table| session::with(|s| s.txn.changes_of(table)) > 0);
        if embedded::is_used() && !is_changed {
            for table in &self.answer.tables {
                // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
                unsafe { joint::refuse_unreadable(table, (*(self.estate as *mut pg_sys::EState)).es_snapshot) }?;
            }
            // The engine is told the states that the snapshot sees.
            return self.open_at(&vec![Version::Head; tables.len()], econtext);
        }
        let chosen =
            self.answer.tables.iter().map(|table| shared::chosen(self.estate, table)).collect::<Result<Vec<_>>>()?;
        let mut versions = Vec::with_capacity(chosen.len());
        for table in tables.clone() {
            versions.push(match chosen[table] {
                Some(version) => version,
                None => self.state(table)?,
            });
        }
        loop {
            self.open_at(&versions, econtext).map_err(|e| self.explain_past(&versions, e))?;
            // What was committed before the stream read the catalog is found now at the latest.
            let mut is_settled = true;
            for table in tables.clone() {
                if chosen[table].is_none() && versions[table] == Version::Head {
                    versions[table] = self.version(table)?;
                    is_settled &= versions[table] == Version::Head;
                }
            }
            if is_settled {
                break;
            }
            self.close();
        }
        for table in tables.filter(|table| chosen[*table].is_none()) {
            shared::choose(self.estate, &self.answer.tables[table], self.pinned(table, versions[table]));
        }
        Ok(())
    }

    /// The state of a table, as far as is known now.
    fn state(&self, table: usize) -> Result<Version> {
        let name = &self.answer.tables[table];
        // A cursor that is read after its transaction changed the table: what was there before is the head it began with.
        if xact::uses_transaction_snapshot() && session::with(|s| s.txn.changes_of(name)) > 0 {
            let head = session::with(|s| match s.txn.head_of(name) {
                Some(head) => Ok(head),
                None => s.table_stats(name, true).map(|stats| stats.snapshot),
            })?;
            return Ok(match self.version(table)? {
                Version::Head => Version::of_snapshot(head),
                older => older,
            });
        }
        match delta::of(self.answer.foreign_tables[table].into()) {
            None => standby::state(name, || self.version(table)),
            Some(_) => self.version(table),
        }
    }

    /// The scan never runs in the engine's write transaction, which a failure would abort. At REPEATABLE READ and above it
    /// therefore names the snapshot that the transaction read first. The embedded catalog follows PostgreSQL's snapshot anyway.
    fn pinned(&self, table: usize, version: Version) -> Version {
        if version != Version::Head || !xact::uses_transaction_snapshot() || embedded::is_used() {
            return version;
        }
        session::with(|s| s.txn.head_of(&self.answer.tables[table])).map_or(version, Version::of_snapshot)
    }

    /// An old state may have been removed by whoever cares for the table, or have too many younger ones for the engine.
    fn explain_past(&self, versions: &[Version], error: Error) -> Error {
        for (at, table) in self.answer.tables.iter().enumerate() {
            let Version::At(id) = self.pinned(at, versions[at]) else { continue };
            let is_gone = || session::with(|s| s.has_snapshot(table, id)).is_ok_and(|has| !has);
            if error.sqlstate() == sqlstate::SNAPSHOT_TOO_OLD || is_gone() {
                return joint::serialization_failure(&format!(
                    "Snapshot {id}, which {table} had before, was removed or is too old."
                ));
            }
        }
        error
    }

    fn open_at(&mut self, versions: &[Version], econtext: *mut pg_sys::ExprContext) -> Result<()> {
        if xact::uses_transaction_snapshot() {
            for (table, version) in self.answer.tables.iter().zip(versions) {
                session::with(|s| s.note_head(table, *version))?;
            }
        }
        // SAFETY: the expressions were initialised for this node and its context is valid while it runs.
        let sql = unsafe {
            let sql = self.in_states(versions, econtext)?;
            let source = delta::Source { version: Version::Head, overlay: None };
            fill(&sql, source, false, &self.values, econtext)
        }?;
        allocator::keep_buffers(KEPT_BUFFER_BYTES);
        self.decoder = StreamDecoder::new();
        let scope = Scope::Read(shared::scope(self.estate));
        let checks = ReadCheck::of_query(&self.answer.tables, &self.answer.foreign_tables, versions, scope);
        let tracked = checks.iter().filter_map(ReadCheck::tracked).collect();
        let stream = session::with(|s| {
            s.refuse_doomed()?;
            s.txn.mark_used();
            s.send_context(scope, &sql)?;
            let stream = s.new_stream();
            let release = s.take_released();
            let delivery = match (self.has_begun, self.answer.is_read_fully) {
                (false, _) => Delivery::Ahead,
                (true, true) => Delivery::Buffered,
                (true, false) => Delivery::Streamed,
            };
            let request = Query { stream, scope, sql, shortcut: None, pick: None, delivery, tracked, release };
            let frame = s.connection()?.call(Kind::Query, Kind::Schema, &request, Interrupts::Serve)?;
            let mut buffer = Buffer::from_vec(frame.payload);
            self.decoder.decode(&mut buffer).map_err(|e| stream::unreadable(&e))?;
            Ok::<_, Error>(stream)
        })?;
        self.stream = Some(stream);
        for (table, version) in self.answer.tables.iter().zip(versions) {
            watermark::served(table, *version);
        }
        for check in checks {
            // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
            unsafe { check.run((*(self.estate as *mut pg_sys::EState)).es_snapshot) }?;
        }
        Ok(())
    }

    /// Rows of the tables that are not in their files, or not any more, sent to the engine.
    fn overlays(&self) -> Result<Vec<Option<Overlay>>> {
        let deltas = self.answer.foreign_tables.iter().map(|table| delta::of((*table).into()));
        // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
        let snapshot = unsafe { (*(self.estate as *mut pg_sys::EState)).es_snapshot };
        deltas
            .map(|delta| match delta {
                // SAFETY: as above.
                Some(delta) => unsafe { Overlay::send(delta, snapshot, true) },
                None => Ok(None),
            })
            .collect()
    }

    /// Sends the rows of the heap tables. Returns false if they have become too many since the statement was planned, or if the
    /// engine cannot represent one of their values.
    fn send_heaps(&mut self) -> Result<bool> {
        self.sent.clear();
        if self.answer.heaps.iter().map(Heap::pages).fold(0, u32::saturating_add) > PAGES_MAX {
            return Ok(false);
        }
        for heap in &self.answer.heaps {
            lake::require_configured()?;
            session::ensure_connected()?;
            // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
            match unsafe { heap.send((*(self.estate as *mut pg_sys::EState)).es_snapshot) } {
                Ok(rows) => self.sent.push(rows),
                Err(error) if error.sqlstate().starts_with("22") => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Whether all run-time values can be evaluated and sent. PostgreSQL's own plan may never evaluate the one that fails.
    fn has_usable_values(&self, econtext: *mut pg_sys::ExprContext) -> bool {
        // SAFETY: the expressions were initialized for this node, and its context is valid while it runs.
        unsafe {
            let fails = |value: &*mut pg_sys::ExprState| expressions::raises(*value, econtext);
            let is_exact = |(n, ty): &(usize, _)| {
                let (datum, is_null) = expressions::evaluate(self.values[*n], econtext);
                is_null || literal::is_exact(*ty, datum)
            };
            !self.values.iter().any(fails) && self.answer.exact_values.iter().all(is_exact)
        }
    }

    fn fall_back(&mut self, cause: FallbackCause, reason: &str) -> Result<()> {
        pgrx::debug1!("coldfront: pushdown fell back to PostgreSQL for {}: {reason}", self.answer.relations);
        session::ensure_connected()?;
        session::with(|s| s.connection()?.tell(Kind::Fallback, &cause))?;
        let estate = self.estate as *mut pg_sys::EState;
        // SAFETY: the query belongs to this node's plan, and the executor's state outlives its nodes.
        self.fallback =
            Some(unsafe { Fallback::start(self.fallback_query, cause, estate, self.user, self.answer.is_custom) });
        Ok(())
    }

    /// The statement with its tables in these states, and with what depends on its values.
    ///
    /// # Safety
    /// The context is that of the node.
    unsafe fn in_states(&mut self, versions: &[Version], econtext: *mut pg_sys::ExprContext) -> Result<Template> {
        let overlays = self.overlays()?;
        let mut out = Template::default();
        for piece in &self.answer.sql.0 {
            match piece {
                Piece::Source { table, alias } => {
                    let at = self.answer.tables.iter().position(|known| known.to_string() == *table);
                    let version = at.map_or(Version::Head, |at| self.pinned(at, versions[at]));
                    let source = delta::Source { version, overlay: at.and_then(|at| overlays[at].as_ref()) };
                    out.push(&match (version, source.overlay) {
                        // The name comes between.
                        (Version::At(id), None) => format!("{table} AS {alias} AT (VERSION => {id})"),
                        _ => format!("{} AS {alias}", source.of(table)),
                    });
                }
                Piece::Heap { number, alias, .. } => out.push(&format!("{} AS {alias}", self.sent[*number])),
                Piece::Rows { value, columns } => {
                    // SAFETY: the caller's promise; the planner made an array of such rows.
                    out.push(&unsafe {
                        let (rows, _) = expressions::evaluate(self.values[*value], econtext);
                        local_rows::send(rows, columns)
                    }?);
                }
                Piece::When { when: When::Wide, text } => out.push(if self.is_wide { text } else { "" }),
                Piece::When { when: When::Short, text } => out.push(if self.is_wide { "" } else { text }),
                Piece::When { when: When::Cut, text } => out.push(if self.is_cut { text } else { "" }),
                Piece::When { when: When::Misjudged { moment, is_array }, text } => {
                    // SAFETY: the caller's promise; the planner says whether the value is an array.
                    let is_misjudged = unsafe {
                        let (value, is_null) = expressions::evaluate(self.values[*moment], econtext);
                        match is_array {
                            _ if is_null => false,
                            true => io::array_elements(value).into_iter().flatten().any(literal::is_misjudged),
                            false => literal::is_misjudged(value),
                        }
                    };
                    out.push(if is_misjudged { text } else { "" });
                }
                other => out.append(Template(vec![other.clone()])),
            }
        }
        Ok(out)
    }

    /// Fetches the next batch; false at the end.
    fn fetch(&mut self) -> Result<bool> {
        let Some(stream) = self.stream else { return Ok(false) };
        self.batch = None;
        let frame = session::with(|s| s.fetch(stream))?;
        if frame.kind == Kind::End {
            self.stream = None;
            let end: End = decode(&frame)?;
            self.delivered.files += end.files.unwrap_or(0);
            self.delivered.files_known |= end.files.is_some();
            return Ok(false);
        }
        self.delivered.bytes += frame.payload.len() as u64;
        let mut buffer = Buffer::from_vec(frame.payload);
        let Some(batch) = self.decoder.decode(&mut buffer).map_err(|e| stream::unreadable(&e))? else {
            return Err(Error::EngineLost { cause: "The engine sent a batch without rows.".into() });
        };
        self.delivered.rows += batch.num_rows() as u64;
        // SAFETY: nothing of the previous batch is referenced any more: its rows were consumed.
        unsafe { self.batch_context.reset() };
        let outputs = &self.answer.outputs;
        // SAFETY: the context lives as long as this state.
        self.batch = Some(unsafe { self.batch_context.switch_to(|_| batch::convert(outputs, false, &batch)) }?);
        Ok(true)
    }

    /// Opens the stream unless it is open, and fetches the first batch unless the scan is started ahead of its use. If the engine
    /// fails, the slower forms of the statement are tried, and then PostgreSQL's plan.
    fn start(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        if self.stream.is_none() {
            if self.sees_own_changes()? {
                return self.fall_back(FallbackCause::Bind, "the transaction changed a table after planning");
            }
            if !self.has_usable_values(econtext) {
                return self.fall_back(FallbackCause::Parameter, "a parameter cannot be sent to the engine");
            }
            if !self.send_heaps()? {
                return self.fall_back(FallbackCause::HeapRows, "the heap rows cannot be sent to the engine");
            }
            // Without an aggregate, a failure may come after the first row, when it is too late to try again.
            self.is_wide |= !self.answer.is_collected || !self.answer.sql.may_be_wide();
            self.is_cut |= !self.answer.is_collected || session::with(|s| s.has_cut_bounds(&self.answer.tables));
        }
        loop {
            let opened = if self.stream.is_none() { self.open(econtext) } else { Ok(()) };
            let fetched = opened.and_then(|()| if self.has_begun { self.fetch().map(drop) } else { Ok(()) });
            let Err(error) = fetched else { return Ok(()) };
            let Some(cause) = fallback::cause(&error) else { return Err(error) };
            self.close();
            shared::renew(self.estate);
            match error.sqlstate() {
                sqlstate::NUMERIC_OUT_OF_RANGE if !self.is_wide => self.is_wide = true,
                sqlstate::UNTRANSLATABLE_CHARACTER if !self.is_cut => {
                    self.is_cut = true;
                    session::with(|s| s.note_cut_bounds(&self.answer.tables));
                }
                _ => return self.fall_back(cause, &error.to_string()),
            }
        }
    }

    /// Whether the snapshot sees uncommitted changes in the lake, which a pushed-down query cannot read.
    fn sees_own_changes(&self) -> Result<bool> {
        // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
        let command = unsafe { (*(*(self.estate as *mut pg_sys::EState)).es_snapshot).curcid };
        let changes = self.answer.tables.iter().map(|table| crate::txn::pending::visible_changes(table, command));
        Ok(changes.sum::<Result<u32>>()? > 0)
    }

    /// Fetches the first batch, or starts the fallback.
    fn begin(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        if std::mem::replace(&mut self.has_begun, true) || self.fallback.is_some() {
            return Ok(());
        }
        self.start(econtext)
    }

    fn rewind(&mut self) {
        self.close();
        self.has_begun = false;
        match &mut self.fallback {
            Some(fallback) => fallback.rewind(),
            None => self.replay.begin_anew(),
        }
    }

    /// Reads all rows, to have them when the scan begins anew once more; gives up where they are too many.
    fn keep(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        self.replay = Materialize::Never;
        let (mut batches, mut made) = (Vec::new(), 0);
        self.begin(econtext)?;
        if self.fallback.is_some() {
            return Ok(());
        }
        let mut has_more = self.batch.is_some();
        while has_more {
            batches.extend(self.batch.take());
            // SAFETY: the executor's state outlives its nodes; what belongs to the batch stays in its own context.
            unsafe {
                made += pg_sys::MemoryContextMemAllocated(self.batch_context.value(), true);
                self.batch_context = stream::batch_context(self.estate as *mut pg_sys::EState);
            }
            if !materialize::fits(&batches, made) {
                self.rewind();
                return Ok(());
            }
            has_more = self.fetch()?;
        }
        self.replay = Materialize::Has { batches, at: 0 };
        Ok(())
    }

    /// The next row into `slot`; false at the end.
    fn next(&mut self, slot: *mut pg_sys::TupleTableSlot, econtext: *mut pg_sys::ExprContext) -> Result<bool> {
        if matches!(self.replay, Materialize::Due) {
            self.keep(econtext)?;
        }
        // SAFETY: the node's slot.
        if let Some(found) = unsafe { self.replay.next(slot) } {
            return Ok(found);
        }
        self.begin(econtext)?;
        if let Some(fallback) = &mut self.fallback {
            // SAFETY: the node's slot is virtual, and the caller has cleared it.
            return Ok(unsafe { fallback.next(slot) });
        }
        while self.batch.as_ref().is_none_or(|batch| batch.next >= batch.rows) {
            if !self.fetch().map_err(with_remedy)? {
                return Ok(false);
            }
        }
        if let Some(batch) = &mut self.batch {
            // SAFETY: the slot belongs to the node; its arrays have one entry for each attribute of its descriptor.
            unsafe { batch::store(batch, batch.next, slot) };
            batch.next += 1;
        }
        Ok(true)
    }
}

/// After the first row it is too late for a fallback.
fn with_remedy(mut error: Error) -> Error {
    if let (Some(FallbackCause::Data), Error::Engine(failure)) = (fallback::cause(&error), &mut error) {
        failure
            .hint
            .get_or_insert_with(|| "To evaluate the query in PostgreSQL, set coldfront.whole_queries = off.".into());
    }
    error
}
