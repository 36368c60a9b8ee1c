//! Reads the cold rows for the scan through an index, in growing batches.
//!
//! It gives up if the engine declines a request, or if there are many more rows than the plan expects. The scan then runs a
//! query, and skips the rows that it has returned already.

use std::{
    collections::{HashMap, VecDeque},
    rc::Rc,
};

use coldfront_core::index::seek::{Range, Seek};
use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Datum, ScanState},
};

use super::{
    key_batches::KeyBatches,
    plan::{Plan, SeekPlan},
};
use crate::{
    engine::row_set::RowSet,
    error::Result,
    pg::{expressions, interrupts, memory},
    table::{
        indexes::{
            ranges,
            reader::{Found, Reader, Rows},
            search::{Operand, Search},
        },
        sort_keys::Comparator,
    },
};

const GROWTH: u32 = 4;
/// The limits of one request.
const ROWS_MAX: u32 = 8192;
const RANGES_MAX: usize = 1024;

pub enum Step {
    Row(u64),
    End,
    /// A query has to supply the rows, except for these.
    GaveUp(RowSet),
}

/// The first rows of the ranges that the next rescans will probably ask for.
#[derive(Default)]
struct Prefetched {
    rows: Rc<Rows>,
    by_range: HashMap<(Vec<u8>, Vec<u8>), Found>,
    uses: usize,
}

pub struct IndexRows {
    pub reader: Reader,
    /// The time of the queries that have taken the place of the index.
    pub scanned_us: u64,
    /// After it has given up, the only files that can have the remaining rows, if those are known.
    pub files_to_scan: Vec<String>,
    planned: SeekPlan,
    search: Search,
    operands: Vec<(*mut pg_sys::Node, *mut pg_sys::ExprState)>,
    is_backward: bool,
    /// Set if the index lacks the order of the scan.
    sort: Option<Comparator>,
    memory: pg_sys::MemoryContext,
    prefetch_memory: Option<pg_sys::MemoryContext>,
    prefetched: Prefetched,
    /// The state of the current scan.
    ranges: VecDeque<Range>,
    rows: Rc<Rows>,
    pending: VecDeque<usize>,
    returned: Vec<u64>,
    batch_rows: u32,
}

impl IndexRows {
    /// # Safety
    /// The node is initialized and has this plan, and the conditions are among its own.
    pub unsafe fn new(
        (node, plan): (&ScanState, &Plan),
        planned: SeekPlan,
        reader: Reader,
        conditions: &[*mut pg_sys::Node],
    ) -> Self {
        // SAFETY: the operands have neither columns nor subplans, and their states live as long as the executor.
        unsafe {
            let (parent, relid) = ((*node.ps.state).es_query_cxt, (*node.ps.plan.cast::<pg_sys::Scan>()).scanrelid);
            PgMemoryContexts::For(parent).switch_to(|_| {
                let search = Search::new(&reader.index.parts, relid, conditions);
                let direction = search.direction(&reader.index.parts, &plan.order);
                let compile = |it: &Operand| pg_sys::ExecInitExpr(it.value.cast(), (&raw const node.ps).cast_mut());
                Self {
                    operands: search.operands().map(|it| (it.value, compile(it))).collect(),
                    reader,
                    scanned_us: 0,
                    files_to_scan: Vec::new(),
                    planned,
                    search,
                    is_backward: direction.unwrap_or_default(),
                    sort: direction.is_none().then(|| Comparator::new(&plan.order, node.ps.state)),
                    memory: memory::child_of(parent, c"coldfront index rows"),
                    prefetch_memory: None,
                    prefetched: Prefetched::default(),
                    ranges: VecDeque::new(),
                    rows: Rc::default(),
                    pending: VecDeque::new(),
                    returned: Vec::new(),
                    batch_rows: 0,
                }
            })
        }
    }

    unsafe fn value(&self, node: &ScanState, operand: &Operand) -> Option<Datum> {
        let (_, state) = self.operands.iter().find(|(own, _)| *own == operand.value).expect("each operand is compiled");
        // SAFETY: the state was initialized for the node.
        let (value, is_null) = unsafe { expressions::evaluate(*state, node.ps.ps_ExprContext) };
        (!is_null).then_some(value)
    }

    fn request(&self, ranges: Vec<Range>, rows_max: u32, rows_per_range_max: u32) -> Seek {
        let (is_backward, scanned_us) = (self.is_backward, self.scanned_us);
        Seek { ranges, is_backward, rows_max, rows_per_range_max, scanned_us, ..Seek::default() }
    }

    /// Begins a scan with the current values of the parameters, or returns false if it gives up. With `needs_all`, it will
    /// not give up later.
    ///
    /// # Safety
    /// The node is running.
    pub unsafe fn start(&mut self, node: &ScanState, batches: Option<&KeyBatches>, needs_all: bool) -> Result<bool> {
        self.files_to_scan.clear();
        // The rows of a reply are in no slot, which an expression would need.
        if self.sort.as_ref().is_some_and(Comparator::has_expressions) {
            return Ok(false);
        }
        let needs_all = needs_all || self.sort.is_some() || !self.reader.can_resume();
        // SAFETY: a slot has its own copy of a row, so nothing refers to the last reply.
        unsafe {
            pg_sys::MemoryContextReset(self.memory);
            let ranges = PgMemoryContexts::For(self.memory)
                .switch_to(|_| ranges::of(&self.search, &self.reader.index.parts, &|it| self.value(node, it)));
            let Some(mut ranges) = ranges else { return Ok(false) };
            if self.is_backward {
                ranges.reverse();
            }
            let known = match (&ranges[..], batches) {
                ([only], Some(batches)) => self.find_prefetched(node, only, batches)?,
                _ => None,
            };
            self.batch_rows = if needs_all { self.planned.rows_max } else { self.planned.first_rows };
            self.ranges = ranges.into();
            self.pending.clear();
            self.returned.clear();
            match known.filter(|found| !needs_all || found.resume.is_none()) {
                Some(found) => self.take(self.prefetched.rows.clone(), [found]),
                None if self.ranges.is_empty() || self.fetch()? => {}
                None => return Ok(false),
            }
            if let Some(sort) = self.sort.as_mut().filter(|_| self.ranges.is_empty()) {
                let values = |pair: [usize; 2], attribute| pair.map(|row| self.rows.value(row, attribute));
                self.pending.make_contiguous().sort_by(|a, b| sort.compare(|attribute, _| values([*a, *b], attribute)));
            }
        }
        Ok(!needs_all || self.ranges.is_empty())
    }

    /// A wrong guess of a later range costs only time, because rows are looked up by their range.
    unsafe fn find_prefetched(
        &mut self,
        node: &ScanState,
        range: &Range,
        batches: &KeyBatches,
    ) -> Result<Option<Found>> {
        let key = (range.low.clone(), range.high.clone());
        let was_in_vain = self.prefetched.by_range.len() > 2 && self.prefetched.uses == 1;
        if !was_in_vain && !self.reader.index.was_declined_recently() && !self.prefetched.by_range.contains_key(&key) {
            self.prefetched = Prefetched::default();
            // SAFETY: the node is running, and its last scan has ended.
            self.prefetched = unsafe {
                let create = || memory::child_of((*node.ps.state).es_query_cxt, c"coldfront prefetched rows");
                let memory = *self.prefetch_memory.get_or_insert_with(create);
                pg_sys::MemoryContextReset(memory);
                PgMemoryContexts::For(memory).switch_to(|_| self.prefetch(node, batches))?
            };
        }
        Ok(self.prefetched.by_range.get(&key).cloned().inspect(|_| self.prefetched.uses += 1))
    }

    unsafe fn prefetch(&mut self, node: &ScanState, batches: &KeyBatches) -> Result<Prefetched> {
        // SAFETY: the values of the outer rows have the types of their parameters.
        let ranges: Vec<_> = unsafe {
            let upcoming = |it: &Operand| Some((it.value, batches.upcoming(it.value, RANGES_MAX)?));
            let lists: Vec<_> = self.search.operands().filter_map(upcoming).collect();
            let ranges_of = |row: usize| {
                ranges::of(&self.search, &self.reader.index.parts, &|operand| {
                    let list = lists.iter().find(|(own, _)| *own == operand.value);
                    list.map_or_else(|| self.value(node, operand), |(_, values)| values[row])
                })
            };
            let rows = lists.first().map_or(0, |(_, values)| values.len());
            (0..rows).filter_map(ranges_of).flatten().take(RANGES_MAX).collect()
        };
        if ranges.is_empty() {
            return Ok(Prefetched::default());
        }
        let mut request = self.request(ranges, ROWS_MAX, self.planned.first_rows);
        let (rows, found) = self.reader.seek(&mut request)?.unwrap_or_default();
        let by_range = request.ranges.into_iter().map(|range| (range.low, range.high)).zip(found).collect();
        Ok(Prefetched { rows: rows.into(), by_range, uses: 0 })
    }

    /// Continues with what was found in the first ranges.
    fn take(&mut self, rows: Rc<Rows>, found: impl IntoIterator<Item = Found>) {
        (self.rows, self.batch_rows) = (rows, ROWS_MAX.min(self.batch_rows.saturating_mul(GROWTH)));
        for Found { rows, resume } in found {
            self.pending.extend(rows);
            if resume.is_some() {
                self.ranges[0].resume = resume;
                break;
            }
            self.ranges.pop_front();
        }
    }

    /// Returns false if the engine declines.
    fn fetch(&mut self) -> Result<bool> {
        let ranges = self.ranges.iter().take(RANGES_MAX.max(self.batch_rows as usize)).cloned().collect();
        let mut request = self.request(ranges, self.batch_rows.min(self.planned.rows_max), u32::MAX);
        // SAFETY: no row of the last reply is pending.
        let reply = unsafe {
            pg_sys::MemoryContextReset(self.memory);
            PgMemoryContexts::For(self.memory).switch_to(|_| self.reader.seek(&mut request))?
        };
        if reply.is_none() && request.ranges.len() == self.ranges.len() {
            self.files_to_scan = std::mem::take(&mut self.reader.files_to_scan);
        }
        Ok(reply.map(|(rows, found)| self.take(rows.into(), found)).is_some())
    }

    /// # Safety
    /// The scan has started, and the slot has the table's row type.
    pub unsafe fn next(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<Step> {
        loop {
            if let Some(row) = self.pending.pop_front() {
                // SAFETY: the memory of the rows is reset only when none is pending.
                let id = unsafe { self.reader.store(&self.rows, row, slot) };
                self.returned.push(id);
                return Ok(Step::Row(id));
            }
            if self.ranges.is_empty() {
                return Ok(Step::End);
            }
            interrupts::serve();
            if self.returned.len() >= self.planned.rows_max as usize || !self.fetch()? {
                let mut returned = RowSet::default();
                self.returned.iter().for_each(|id| _ = returned.insert(*id));
                return Ok(Step::GaveUp(returned));
            }
        }
    }

    pub fn close(self) {
        // SAFETY: the contexts were created for this value, and are deleted once.
        self.prefetch_memory.into_iter().chain([self.memory]).for_each(|it| unsafe { pg_sys::MemoryContextDelete(it) });
        self.reader.close();
    }
}
