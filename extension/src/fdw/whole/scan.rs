//! Execution: one statement for the engine, whose rows come as the scan's.
//!
//! The transaction has not changed any of the tables when the scan begins; one that has is planned in another way
//! ([`crate::fdw::alone`]). Each table is read in the state that belongs to the statement's snapshot, like any other.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};

use arrow_buffer::Buffer;
use arrow_ipc::reader::StreamDecoder;
use coldfront_common::{
    allocator,
    frame::{Delivery, End, Kind, Query, Scope},
    sqlstate,
};
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::{
    given,
    heap::{Heap, PAGES_MAX},
    other_plan,
    replay::{self, Replay},
    standin::{self, Answer},
};
use crate::{
    client::{Interrupts, decode},
    convert::KEPT_BUFFER_BYTES,
    delta::{self, Overlay},
    embedded,
    error::{Error, OrRaise, Result},
    fdw::{
        batch::{self, Batch},
        explain, expressions,
        fill::{self, fill},
        literal,
        scan::{self, Delivered},
        shared,
        template::{Piece, Template, When},
    },
    lake,
    pg::{io, node, xact},
    session,
    txn::joint::{self, Version},
    watermark::{self, standby},
};

/// What EXPLAIN calls the node.
pub const NAME: &CStr = c"ColdFront";

/// The executor's node, with our state behind it.
#[repr(C)]
struct Node {
    base: pg_sys::CustomScanState,
    scan: *mut Scan,
}

struct Scan {
    answer: Answer,
    values: Vec<*mut pg_sys::ExprState>,
    estate: usize,
    snapshot: u64,
    stream: Option<u32>,
    decoder: StreamDecoder,
    batch: Option<Batch>,
    at_end: bool,
    delivered: Delivered,
    /// What to read in place of each heap table whose rows were sent ahead.
    sent: Vec<Option<String>>,
    /// Numbers were too long for the quick way.
    is_wide: bool,
    /// Bounds of texts may be cut inside a character.
    is_cut: bool,
    replay: Replay,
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
        self.at_end = false;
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
                self.at_end = true;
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
                unsafe { embedded::refuse_unreadable(table, (*(self.estate as *mut pg_sys::EState)).es_snapshot) }?;
            }
            // The engine is told the states that the snapshot sees.
            return self.open_at(&vec![Version::Head; tables.len()], econtext);
        }
        let chosen: Vec<_> = self.answer.tables.iter().map(|table| shared::chosen(self.estate, table)).collect();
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
            shared::choose(self.estate, &self.answer.tables[table], versions[table]);
        }
        Ok(())
    }

    /// The state of a table, as far as is known now.
    fn state(&self, table: usize) -> Result<Version> {
        let name = &self.answer.tables[table];
        // A cursor that is read after its transaction changed the table: what was there before is the head it began with.
        if xact::uses_one_snapshot() && session::with(|s| s.txn.changes_of(name)) > 0 {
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

    /// An old state may have been removed by whoever cares for the table, or have too many younger ones for the engine.
    fn explain_past(&self, versions: &[Version], error: Error) -> Error {
        for (table, version) in self.answer.tables.iter().zip(versions) {
            let Version::At(id) = version else { continue };
            let is_gone = || session::with(|s| s.has_snapshot(table, *id)).is_ok_and(|has| !has);
            if error.sqlstate() == sqlstate::SNAPSHOT_TOO_OLD || is_gone() {
                return joint::out_of_reach(&format!(
                    "Snapshot {id}, which {table} had before, was removed or is too old."
                ));
            }
        }
        error
    }

    fn open_at(&mut self, versions: &[Version], econtext: *mut pg_sys::ExprContext) -> Result<()> {
        // SAFETY: the expressions were initialised for this node and its context is valid while it runs.
        let sql = unsafe {
            let sql = self.in_states(versions, econtext)?;
            let source = fill::Source { version: Version::Head, overlay: None };
            fill(&sql, source, false, &self.values, econtext)
        }?;
        allocator::keep_buffers(KEPT_BUFFER_BYTES);
        self.decoder = StreamDecoder::new();
        let scope = if xact::uses_one_snapshot() { Scope::Write } else { Scope::Read(self.snapshot) };
        let stream = session::with(|s| {
            s.refuse_doomed()?;
            s.txn.used = true;
            if xact::uses_one_snapshot() {
                for (table, version) in self.answer.tables.iter().zip(versions) {
                    s.note_head(table, *version)?;
                }
            }
            s.tell_places(scope, &sql)?;
            let stream = s.new_stream();
            let release = s.take_released();
            let delivery = if self.answer.is_half { Delivery::Ahead } else { Delivery::Streamed };
            let request = Query { stream, scope, sql, shortcut: None, pick: None, delivery, release };
            let call =
                |c: &mut crate::client::Connection| c.call(Kind::Query, Kind::Schema, &request, Interrupts::Serve);
            let frame = if scope == Scope::Write { s.write_call(call)? } else { call(s.connection()?)? };
            let mut buffer = Buffer::from_vec(frame.payload);
            self.decoder.decode(&mut buffer).map_err(|e| scan::unreadable(&e))?;
            Ok::<_, Error>(stream)
        })?;
        self.stream = Some(stream);
        let foreign_tables = self.answer.foreign_tables.iter().map(|table| (*table).into());
        for ((table, foreign_table), version) in self.answer.tables.iter().zip(foreign_tables).zip(versions) {
            watermark::served(table, *version);
            if *version == Version::Head
                && let Some(delta) = delta::of(foreign_table)
            {
                // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
                let snapshot = unsafe { (*(self.estate as *mut pg_sys::EState)).es_snapshot };
                // SAFETY: as above.
                unsafe { delta::refuse_ahead(table, foreign_table, delta, snapshot) }?;
            }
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

    fn send(&self, heap: usize) -> Result<String> {
        // SAFETY: the executor's state outlives its nodes, and its snapshot is registered as long.
        unsafe { self.answer.heaps[heap].send((*(self.estate as *mut pg_sys::EState)).es_snapshot) }
    }

    /// Whether the rows of heap tables can travel: there are not too many since the statement was planned, and each value fits into
    /// the engine's types. That shows when they are sent, which is before anything else begins.
    fn may_travel(&mut self) -> Result<bool> {
        let pages = self.answer.heaps.iter().map(Heap::pages).fold(0, u32::saturating_add);
        if pages > PAGES_MAX {
            return Ok(false);
        }
        if self.answer.heaps.iter().all(|heap| heap.always_fits) {
            return Ok(true);
        }
        lake::require_configured()?;
        session::ensure_connected()?;
        for heap in 0..self.answer.heaps.len() {
            match self.send(heap) {
                Ok(rows) => self.sent.push(Some(rows)),
                Err(error) if error.sqlstate().starts_with("22") => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// The statement with its tables in these states, and with what depends on its values.
    ///
    /// # Safety
    /// The context is that of the node.
    unsafe fn in_states(&mut self, versions: &[Version], econtext: *mut pg_sys::ExprContext) -> Result<Template> {
        let overlays = self.overlays()?;
        let mut out = Template::default();
        let mut sent = std::mem::take(&mut self.sent);
        sent.resize(self.answer.heaps.len(), None);
        for piece in &self.answer.sql.0 {
            match piece {
                Piece::Source { table, alias } => {
                    let at = self.answer.tables.iter().position(|known| known.to_string() == *table);
                    let version = at.map_or(Version::Head, |at| versions[at]);
                    let source = fill::Source { version, overlay: at.and_then(|at| overlays[at].as_ref()) };
                    out.push(&match (version, source.overlay) {
                        // The name comes between.
                        (Version::At(id), None) => format!("{table} AS {alias} AT (VERSION => {id})"),
                        _ => format!("{} AS {alias}", source.of(table)),
                    });
                }
                Piece::Heap { number, alias, .. } => {
                    let rows = match &sent[*number] {
                        Some(rows) => rows.clone(),
                        None => self.send(*number)?,
                    };
                    out.push(&format!("{rows} AS {alias}"));
                    sent[*number] = Some(rows);
                }
                Piece::Rows { value, columns } => {
                    // SAFETY: the caller's promise; the planner made an array of such rows.
                    out.push(&unsafe {
                        let (rows, _) = expressions::evaluate(self.values[*value], econtext);
                        given::send(rows, columns)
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
            self.at_end = true;
            let end: End = decode(&frame)?;
            self.delivered.files += end.files.unwrap_or(0);
            self.delivered.files_known |= end.files.is_some();
            return Ok(false);
        }
        self.delivered.bytes += frame.payload.len() as u64;
        let mut buffer = Buffer::from_vec(frame.payload);
        let Some(batch) = self.decoder.decode(&mut buffer).map_err(|e| scan::unreadable(&e))? else {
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

    /// The first batch, computed again in the ways that are slower and always work, if a quick one failed. The engine's
    /// transaction ends with the failure, so nothing else may be in it.
    fn begin(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<bool> {
        let is_final = !self.answer.is_collected || xact::uses_one_snapshot() || !shared::is_alone(self.estate);
        self.is_wide |= is_final;
        self.is_cut |= is_final || self.answer.is_half || session::with(|s| s.has_cut_bounds(&self.answer.tables));
        loop {
            let outcome = self.open(econtext).and_then(|()| self.fetch());
            match &outcome {
                Err(error) if !self.is_wide && error.sqlstate() == sqlstate::NUMERIC_OUT_OF_RANGE => {
                    self.is_wide = true
                }
                Err(error) if !self.is_cut && error.sqlstate() == sqlstate::UNTRANSLATABLE_CHARACTER => {
                    self.is_cut = true;
                    session::with(|s| s.note_cut_bounds(&self.answer.tables));
                }
                _ => return outcome.map_err(out_of_range),
            }
            self.close();
            self.snapshot = shared::renew(self.estate);
        }
    }

    /// Reads all rows, to have them when the scan begins anew once more; gives up where they are too many.
    fn keep(&mut self, econtext: *mut pg_sys::ExprContext) -> Result<()> {
        self.replay = Replay::Never;
        let (mut batches, mut made) = (Vec::new(), 0);
        let mut has_more = self.begin(econtext)?;
        while has_more {
            batches.extend(self.batch.take());
            // SAFETY: the executor's state outlives its nodes; what belongs to the batch stays in its own context.
            unsafe {
                made += pg_sys::MemoryContextMemAllocated(self.batch_context.value(), true);
                self.batch_context = scan::batch_context(self.estate as *mut pg_sys::EState);
            }
            if !replay::fits(&batches, made) {
                self.close();
                return Ok(());
            }
            has_more = self.fetch()?;
        }
        self.replay = Replay::Has { batches, at: 0 };
        Ok(())
    }

    /// The next row into `slot`; false at the end.
    fn next(&mut self, slot: *mut pg_sys::TupleTableSlot, econtext: *mut pg_sys::ExprContext) -> Result<bool> {
        if matches!(self.replay, Replay::Due) {
            self.keep(econtext)?;
        }
        // SAFETY: the node's slot.
        if let Some(found) = unsafe { self.replay.next(slot) } {
            return Ok(found);
        }
        if self.stream.is_none() && !self.at_end && !self.begin(econtext)? {
            return Ok(false);
        }
        while self.batch.as_ref().is_none_or(|batch| batch.next >= batch.rows) {
            if !self.fetch()? {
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

/// PostgreSQL's numerics are longer than the engine's.
fn out_of_range(error: Error) -> Error {
    match error {
        Error::Engine(mut failure) if failure.sqlstate == sqlstate::NUMERIC_OUT_OF_RANGE => {
            failure.hint.get_or_insert_with(|| {
                "If PostgreSQL can compute it, which has numerics of more than 38 digits, set coldfront.whole_queries = off."
                    .into()
            });
            Error::Engine(failure)
        }
        other => other,
    }
}

static EXECUTION: Callbacks = Callbacks(pg_sys::CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    MarkPosCustomScan: None,
    RestrPosCustomScan: None,
    EstimateDSMCustomScan: None,
    InitializeDSMCustomScan: None,
    ReInitializeDSMCustomScan: None,
    InitializeWorkerCustomScan: None,
    ShutdownCustomScan: None,
    ExplainCustomScan: Some(explain_node),
});

struct Callbacks(pg_sys::CustomExecMethods);
// SAFETY: a constant table of function pointers and a name.
unsafe impl Sync for Callbacks {}

unsafe extern "C-unwind" {
    /// `executor/executor.h`, without the guard of the generated binding: errors only pass through here.
    fn ExecScan(
        node: *mut pg_sys::ScanState,
        access: pg_sys::ExecScanAccessMtd,
        recheck: pg_sys::ExecScanRecheckMtd,
    ) -> *mut pg_sys::TupleTableSlot;
}

/// Makes the executor's node.
#[pg_guard]
pub unsafe extern "C-unwind" fn create(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: a zeroed node, whose first field is PostgreSQL's own.
    unsafe {
        let node: *mut Node = node::make(pg_sys::NodeTag::T_CustomScanState);
        (*node).base.methods = &raw const EXECUTION.0;
        node.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut pg_sys::CustomScanState, estate: *mut pg_sys::EState, flags: c_int) {
    if flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 != 0 {
        return;
    }
    // SAFETY: `create` made the node; the state is dropped with the executor's memory context.
    unsafe {
        let plan = (*node).ss.ps.plan.cast::<pg_sys::CustomScan>();
        let states = pg_sys::ExecInitExprList((*plan).custom_exprs, node.cast());
        let answer = standin::answer_of(plan);
        let state = Scan {
            is_wide: false,
            is_cut: false,
            sent: Vec::new(),
            answer,
            values: node::members(states),
            estate: estate as usize,
            snapshot: shared::join(estate as usize),
            stream: None,
            decoder: StreamDecoder::new(),
            batch: None,
            at_end: false,
            delivered: Delivered::default(),
            replay: match expressions::comes_from_nodes((*plan).custom_exprs.cast()) {
                true => Replay::Never,
                false => Replay::First,
            },
            batch_context: scan::batch_context(estate),
        };
        let mut context = PgMemoryContexts::For((*estate).es_query_cxt);
        (*node.cast::<Node>()).scan = context.leak_and_drop_on_delete(state);
        let own = standin::own_plan_of(plan);
        if let Some(scan) = self::state(node).filter(|_| !own.is_null())
            && !scan.may_travel().map_err(|e| e.on_relation(&scan.answer.relations)).or_raise()
        {
            other_plan::demand(own);
            return;
        }
        if let Some(scan) = self::state(node)
            && scan.answer.is_half
            && shared::only_reads(estate)
            && !expressions::comes_from_nodes((*plan).custom_exprs.cast())
        {
            scan.open((*node).ss.ps.ps_ExprContext).map_err(|e| e.on_relation(&scan.answer.relations)).or_raise();
        }
    }
}

/// No Rust value lives across the call, which may leave by a long jump.
unsafe extern "C-unwind" fn execute(node: *mut pg_sys::CustomScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: PostgreSQL's own loop over rows, with conditions and projection.
    unsafe { ExecScan(&raw mut (*node).ss, Some(next), Some(recheck)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn next(node: *mut pg_sys::ScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `begin` made the state; slot and context belong to the node.
    unsafe {
        let slot = (*node).ss_ScanTupleSlot;
        pg_sys::ExecClearTuple(slot);
        if let Some(scan) = state(node.cast()) {
            let more = scan.next(slot, (*node).ps.ps_ExprContext);
            more.map_err(|e| e.on_relation(&scan.answer.relations)).or_raise();
        }
        slot
    }
}

/// Rows of the engine are never looked at again: where PostgreSQL does that, it keeps a copy of them.
unsafe extern "C-unwind" fn recheck(_node: *mut pg_sys::ScanState, _slot: *mut pg_sys::TupleTableSlot) -> bool {
    true
}

unsafe fn state<'a>(node: *mut pg_sys::CustomScanState) -> Option<&'a mut Scan> {
    // SAFETY: null, or the state that `begin` leaked into the executor's context.
    unsafe { (*node.cast::<Node>()).scan.as_mut() }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut pg_sys::CustomScanState) {
    // SAFETY: the node is ours.
    unsafe {
        if let Some(scan) = state(node) {
            scan.close();
            scan.replay.begin_anew();
        }
        pg_sys::ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut pg_sys::CustomScanState) {
    // SAFETY: the node is ours; its state is dropped with its memory context.
    if let Some(scan) = unsafe { state(node) } {
        scan.close();
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain_node(
    node: *mut pg_sys::CustomScanState,
    _ancestors: *mut pg_sys::List,
    es: *mut pg_sys::ExplainState,
) {
    // SAFETY: the node is ours.
    unsafe {
        let answer = standin::answer_of((*node).ss.ps.plan.cast());
        explain::text(c"Engine SQL", &answer.sql.display(), es);
        if let Some(scan) = state(node).filter(|_| (*es).analyze) {
            explain::delivered(scan.delivered, es);
        }
    }
}
