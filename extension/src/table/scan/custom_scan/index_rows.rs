//! Reads the cold rows for the scan through indexes, in growing batches.
//!
//! It gives up if the engine declines a request, or if there are many more rows than the plan expects. The scan then runs a
//! query, and skips the rows that it has returned already. In a nested loop, one query serves a whole batch of outer rows.

use std::{
    collections::{HashMap, VecDeque},
    rc::Rc,
};

use coldfront_core::index::seek::{Range, Seek, Task};
use pgrx::pg_sys::{self, Datum};

use super::{
    early_filter::EarlyFilter,
    key_batches::KeyBatches,
    offset::{Offset, SKIPPED_ROWS_MIN},
    plan::{Plan, SeekPlan},
    previews::Previews,
    table_scan::TableScan,
};
use crate::{
    engine::row_set::RowSet,
    error::Result,
    pg::{executor::Expression, handles::Slot, interrupts, memory::Memory, tree::Tree},
    scan::comparisons,
    table::{
        indexes::{
            bitmap::{Bitmap, Evaluation},
            ranges,
            reader::{Found, Reader, Rows},
            search::{Operand, Search, Test},
        },
        scan::sort_keys::Comparator,
    },
};

const GROWTH: u32 = 4;
/// The limits of one request.
const ROWS_MAX: u32 = 8192;
const RANGES_MAX: usize = 1024;
const RANGE_POSITIONS_MAX: usize = 512;
/// A scan that needs all its rows at once keeps at most this many replies, of about a megabyte each.
const REPLIES_MAX: usize = 64;
/// A position costs far less than a row, so a step of a bitmap may find this many times the rows that would be fetched.
const POSITIONS_PER_ROW: u32 = 64;
/// This limits the memory of a bitmap.
const POSITIONS_MAX: u32 = 4 << 20;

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
    /// The engine has found the ranges by following a column.
    is_chain: bool,
}

/// The compiled operands of the index conditions, sorted by their expressions.
struct Operands(Vec<(Tree<'static>, Expression<'static>)>);

impl Operands {
    fn value(&self, operand: &Operand) -> Option<Datum> {
        let at = self.0.binary_search_by_key(&operand.value.as_ptr(), |(own, _)| own.as_ptr());
        self.0[at.expect("each operand is compiled")].1.value()
    }
}

/// What the scans of a nested loop have found so far.
#[derive(Default)]
struct Totals {
    scans: u64,
    rows: u64,
    /// One of them was stopped before the engine had sent its last row.
    has_stopped_early: bool,
}

/// The state of a scan before its last request, if that was for [partial](super::offset) rows.
struct PartialBatch {
    ranges: VecDeque<Range>,
    returned: usize,
}

pub struct IndexRows {
    pub reader: Reader,
    pub offset: Option<Offset>,
    /// The time of the queries that have taken the place of the index.
    pub scanned_us: u64,
    /// After it has given up, the only files that can have the remaining rows, if those are known.
    pub files_to_scan: Vec<String>,
    /// The conditions that all rows of the current scan are known to satisfy.
    pub proven: Vec<Tree<'static>>,
    planned: SeekPlan,
    pub search: Search<'static>,
    /// The bitmap of the plan, with the number of rows beyond which it is not used.
    bitmap: Option<(Bitmap<'static>, u32)>,
    operands: Operands,
    /// Whether the search has to read backward, if the index has the order of the scan.
    direction: Option<bool>,
    /// The number of rows that are fetched at once if the state [cannot be resumed](Reader::can_resume). A sorted query
    /// asks for no more either, and LIMIT 1 would otherwise read the whole table after each ALTER TABLE. A sorted cursor
    /// has no such number if its query can take over later.
    early_rows: Option<usize>,
    /// Set if rows may have to be sorted.
    sort: Option<Comparator>,
    filter: Option<EarlyFilter>,
    previews: Option<Previews>,
    /// The scan has no outputs, and its ranges stand for all its conditions.
    may_count: bool,
    memory: Memory<'static>,
    prefetch_memory: Option<Memory<'static>>,
    prefetched: Prefetched,
    totals: Totals,
    /// The state of the current scan.
    ranges: VecDeque<Range>,
    pending: VecDeque<(Rc<Rows>, usize)>,
    /// The reply of the last row, whose values a slot may refer to.
    current: Option<Rc<Rows>>,
    returned: Vec<u64>,
    batch_rows: u32,
    partial: Option<PartialBatch>,
    /// The number of partial rows that have been fetched. They cost too little to be a reason for giving up.
    partial_rows: usize,
    /// The rows that were returned as partial ones, and that the next replies have again.
    repeated: RowSet,
    /// The files that the bitmap has left to a query.
    uncovered: Vec<String>,
}

impl IndexRows {
    pub fn new(
        (node, plan): (TableScan, &Plan),
        planned: &SeekPlan,
        mut reader: Reader,
        conditions: &[Tree<'static>],
    ) -> Self {
        let (parent, relid) = (node.memory(), node.relid());
        parent.run(|| {
            let parts = if planned.reads_ranges { &reader.index.parts[..] } else { &[] };
            let search = Search::new(parts, relid, conditions);
            let direction = search.direction(parts, &plan.order);
            // A bitmap names its conditions by their positions, so it needs the whole list.
            let bitmap = planned.bitmap.as_ref().filter(|_| plan.expressions(node).1 == conditions);
            let bitmap =
                bitmap.and_then(|(it, rows)| Some((Bitmap::new(it, reader.indexes(), relid, conditions)?, *rows)));
            // SAFETY: the operands have neither columns nor subplans, and their states live as long as the executor.
            let compile = |value| unsafe { Expression::new(value, node.plan_state(), node.context()) };
            let operands = search.operands().chain(bitmap.iter().flat_map(|(bitmap, _)| bitmap.operands()));
            let mut operands: Vec<_> = operands.map(|it| (it.value, compile(it.value))).collect();
            operands.sort_unstable_by_key(|(value, _)| value.as_ptr());
            let may_sort = direction.is_none() || (bitmap.is_some() && !plan.order.is_empty());
            let filters = planned.discards_rows && plan.costly_condition.is_none();
            let tested = if filters {
                comparisons::attributes(node.planned().builder().list(conditions.iter().copied()), relid)
            } else {
                Vec::new()
            };
            let early = Vec::from_iter(plan.order.iter().map(|key| key.attribute).chain(tested.clone()));
            let early_rows = if plan.first_batch > 0 { plan.first_batch as usize } else { usize::MAX };
            let can_resume = reader.can_resume();
            let can_wait = can_resume || (plan.is_sorted_cursor && reader.can_hand_over());
            // A writer may be promised all rows at once, and completing them can fail.
            let has_previews = filters && planned.previews_rows && !plan.is_fetched_again && can_resume;
            if (filters || may_sort) && !has_previews {
                reader.defer_parsing(&early);
            }
            let own = node.plan_state().plan();
            Self {
                previews: has_previews.then(|| Previews::new(parent, &early, early_rows)),
                may_count: planned.counts_rows
                    && own.targetlist().is_empty()
                    && own.qual().len() == conditions.len()
                    && search.replaces(&reader.index.parts, conditions),
                filter: filters.then(|| EarlyFilter::new(node, conditions, tested)),
                operands: Operands(operands),
                reader,
                offset: None,
                scanned_us: 0,
                files_to_scan: Vec::new(),
                proven: Vec::new(),
                planned: planned.clone(),
                search,
                bitmap,
                direction,
                early_rows: (!can_wait).then_some(early_rows),
                sort: may_sort.then(|| plan.comparator(node)),
                memory: parent.child(c"coldfront index rows"),
                prefetch_memory: None,
                prefetched: Prefetched::default(),
                totals: Totals::default(),
                ranges: VecDeque::new(),
                pending: VecDeque::new(),
                current: None,
                returned: Vec::new(),
                batch_rows: 0,
                partial: None,
                partial_rows: 0,
                repeated: RowSet::default(),
                uncovered: Vec::new(),
            }
        })
    }

    fn request(&self, ranges: Vec<Range>, rows_max: u32, rows_per_range_max: u32) -> Seek {
        let (is_backward, scanned_us) = (self.direction.unwrap_or_default(), self.scanned_us);
        Seek { ranges, is_backward, rows_max, rows_per_range_max, scanned_us, ..Seek::default() }
    }

    /// Begins a scan with the current values of the parameters, or returns false if it gives up. With `needs_all`, it will
    /// not give up later.
    pub fn start(&mut self, node: TableScan, batches: Option<&KeyBatches>, needs_all: bool) -> Result<bool> {
        self.totals.has_stopped_early |= !self.ranges.is_empty();
        self.reset();
        // The rows of a reply are in no slot, which an expression would need.
        let cannot_sort = self.sort.as_ref().is_some_and(Comparator::has_expressions);
        if cannot_sort || batches.is_some_and(|batches| self.is_query_cheaper(batches)) {
            return Ok(false);
        }
        self.totals.scans += 1;
        // SAFETY: no row of the last scan is used any more.
        unsafe { self.memory.reset() };
        let has_started = self.memory.run(|| -> Result<bool> {
            Ok(self.start_bitmap(needs_all || !self.reader.can_resume())?
                || self.start_ranges(node, batches, needs_all)?)
        })?;
        if !has_started {
            self.ranges.clear();
        }
        Ok(has_started)
    }

    /// Takes the place of a scan whose rows need no values, and returns their number. Otherwise the scan has to start.
    pub fn count(&mut self) -> Result<Option<u64>> {
        if !self.may_count {
            return Ok(None);
        }
        self.reset();
        // SAFETY: no row of the last scan is used any more.
        unsafe { self.memory.reset() };
        let rows_max = POSITIONS_MAX.min(self.planned.rows_max.saturating_mul(POSITIONS_PER_ROW));
        let count = self.memory.run(|| {
            let (parts, values) = (&self.reader.index.parts, &|it: &Operand| self.operands.value(it));
            // SAFETY: the search was matched to the index, and the values are those of its operands.
            let exact = unsafe {
                ranges::of(&self.search, parts, values).filter(|_| ranges::are_exact(&self.search, parts, values))
            };
            match exact {
                None => Ok(None),
                Some(ranges) if ranges.is_empty() => Ok(Some(0)),
                Some(ranges) => self.reader.count(ranges, rows_max, self.scanned_us),
            }
        })?;
        self.may_count = count.is_some();
        Ok(count)
    }

    fn reset(&mut self) {
        self.previews.iter_mut().for_each(Previews::rewind);
        self.files_to_scan.clear();
        self.uncovered.clear();
        self.proven.clear();
        self.ranges.clear();
        self.pending.clear();
        self.returned.clear();
        (self.partial, self.partial_rows, self.repeated) = Default::default();
    }

    /// Whether a nested loop has met so many rows that one query should serve the rest of its batch of outer rows.
    fn is_query_cheaper(&self, batches: &KeyBatches) -> bool {
        let (Totals { scans, rows, has_stopped_early }, rows_max) = (&self.totals, u64::from(self.planned.rows_max));
        // A query would return all rows of each key, although the loop may want only the first.
        if *has_stopped_early || *rows <= rows_max / 2 {
            return false;
        }
        // The keys cost a query about as much as their first rows cost an index.
        let further_rows_per_key = (*rows as f64 / *scans as f64 - 1.0).max(0.0);
        let counts = self.reader.counts;
        let rows_per_key = further_rows_per_key + counts.rows_from_pages as f64 / *rows as f64;
        batches.has_current_rows() || batches.remaining_keys() as f64 * rows_per_key > rows_max as f64
    }

    fn start_bitmap(&mut self, needs_all: bool) -> Result<bool> {
        let Some((bitmap, rows_max)) = &self.bitmap else { return Ok(false) };
        let needs_all = needs_all || self.sort.is_some();
        let may_scan_some_files = !needs_all && self.reader.shares_files_with_scans();
        let mut evaluation = Evaluation {
            reader: &mut self.reader,
            values: &|operand| self.operands.value(operand),
            rows_max: POSITIONS_MAX.min(rows_max.saturating_mul(POSITIONS_PER_ROW)),
            scanned_us: self.scanned_us,
            uncovered: Default::default(),
            proven: Vec::new(),
        };
        // SAFETY: the values are those of the bitmap's operands.
        let Some(rows) = unsafe { evaluation.rows(bitmap, None) }? else { return Ok(false) };
        if rows.len() > *rows_max as usize || !(evaluation.uncovered.is_empty() || may_scan_some_files) {
            return Ok(false);
        }
        // A row of an uncovered file may have keys that the index has not seen.
        self.proven.extend(evaluation.proven.iter().filter(|_| evaluation.uncovered.is_empty()));
        self.uncovered.extend(evaluation.uncovered);
        for (file, positions) in rows.files() {
            let range = |part: &[u32]| Range { positions: Some((file, part.to_vec())), ..Range::default() };
            self.ranges.extend(positions.chunks(RANGE_POSITIONS_MAX).map(range));
        }
        self.batch_rows = self.planned.first_rows;
        if needs_all { self.fetch_all(true) } else { Ok(true) }
    }

    fn start_ranges(&mut self, node: TableScan, batches: Option<&KeyBatches>, needs_all: bool) -> Result<bool> {
        self.reset();
        // SAFETY: the search was matched to the index, and the values are those of its operands.
        let find = || unsafe { ranges::of(&self.search, &self.reader.index.parts, &|it| self.operands.value(it)) };
        let Some(mut ranges) = self.planned.reads_ranges.then(find).flatten() else { return Ok(false) };
        if self.direction == Some(true) {
            ranges.reverse();
        }
        let known = match &ranges[..] {
            [only] if batches.is_some() || self.current.is_some() => self.find_prefetched(node, only, batches)?,
            _ => None,
        };
        (self.ranges, self.batch_rows) = (ranges.into(), self.planned.first_rows);
        let is_known = known.map(|found| self.take(&self.prefetched.rows.clone(), [found])).is_some();
        match needs_all || self.direction.is_none() {
            true => self.fetch_all(self.direction.is_none()),
            false if let Some(rows) = self.early_rows => self.fetch_at_least(rows),
            false => Ok(is_known || self.ranges.is_empty() || self.fetch_next()?),
        }
    }

    /// Fetches this many rows or the remaining ones, or returns false if that is too many.
    fn fetch_at_least(&mut self, rows: usize) -> Result<bool> {
        let mut replies = 0..REPLIES_MAX;
        while !self.ranges.is_empty() && self.pending.len() < rows {
            interrupts::serve();
            self.batch_rows = rows.max(self.batch_rows as usize).min(ROWS_MAX as usize) as u32;
            if replies.next().is_none() || self.pending.len() >= self.planned.rows_max as usize {
                return Ok(false);
            }
            if !self.fetch(None)? {
                // The files that the engine has named lack the rows of earlier replies, which are discarded.
                self.files_to_scan.retain(|_| self.pending.is_empty());
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fetches the remaining rows and may sort them, or returns false if there are too many.
    fn fetch_all(&mut self, sorts: bool) -> Result<bool> {
        if !self.fetch_at_least(usize::MAX)? {
            return Ok(false);
        }
        if let Some(sort) = self.sort.as_mut().filter(|_| sorts) {
            // SAFETY: the values are those of the attributes by which the comparator sorts.
            self.pending.make_contiguous().sort_by(|a, b| unsafe {
                sort.compare(|attribute, _| [a, b].map(|(rows, row)| rows.value(*row, attribute)))
            });
        }
        Ok(true)
    }

    /// A wrong guess of a later range costs only time, because rows are looked up by their range.
    fn find_prefetched(
        &mut self,
        node: TableScan,
        range: &Range,
        batches: Option<&KeyBatches>,
    ) -> Result<Option<Found>> {
        let key = (range.low.clone(), range.high.clone());
        let was_in_vain = self.prefetched.by_range.len() > 2 && self.prefetched.uses == 1 && !self.prefetched.is_chain;
        if !was_in_vain && !self.prefetched.by_range.contains_key(&key) && !self.reader.index.was_declined_recently() {
            let chain = self.chain_to(range);
            if chain.is_none() && batches.is_none() {
                return Ok(None);
            }
            self.prefetched = Prefetched::default();
            let memory = *self.prefetch_memory.get_or_insert_with(|| node.memory().child(c"coldfront prefetched rows"));
            // SAFETY: the last scan has ended, and the prefetched rows have just been discarded.
            unsafe { memory.reset() };
            self.prefetched = memory.run(|| self.prefetch(batches, chain))?;
        }
        Ok(self.prefetched.by_range.get(&key).cloned().inspect(|_| self.prefetched.uses += 1))
    }

    /// If the last reply has supplied the key of a range, returns a request that follows such keys further. It goes twice as far
    /// as the last one was useful.
    fn chain_to(&self, range: &Range) -> Option<Seek> {
        (matches!(self.search.listed[..], [Test::Equals(_)]) && self.search.bounds.is_empty()).then_some(())?;
        let column = self.reader.link_to(self.current.as_ref()?, &range.low)?;
        let steps = 2 * if self.prefetched.is_chain { self.prefetched.uses.min(RANGES_MAX) as u32 } else { 1 };
        let request = self.request(vec![range.clone()], ROWS_MAX, self.planned.first_rows);
        Some(Seek { task: Task::Follow { column, steps }, ..request })
    }

    /// Fetches the first rows for the next outer rows or, if those are not known, for a chain.
    fn prefetch(&mut self, batches: Option<&KeyBatches>, chain: Option<Seek>) -> Result<Prefetched> {
        // SAFETY: the values of the outer rows have the types of their parameters.
        let ranges: Vec<_> = unsafe {
            let upcoming = |it: &Operand<'static>| Some((it.value, batches?.upcoming(it.value, RANGES_MAX)?));
            let lists: Vec<_> = self.search.operands().filter_map(upcoming).collect();
            let ranges_of = |row: usize| {
                ranges::of(&self.search, &self.reader.index.parts, &|operand| {
                    let list = lists.iter().find(|(own, _)| *own == operand.value);
                    list.map_or_else(|| self.operands.value(operand), |(_, values)| values[row])
                })
            };
            let rows = lists.first().map_or(0, |(_, values)| values.len());
            (0..rows).filter_map(ranges_of).flatten().take(RANGES_MAX).collect()
        };
        let is_chain = ranges.is_empty();
        let request = if is_chain { chain } else { Some(self.request(ranges, ROWS_MAX, self.planned.first_rows)) };
        let Some(mut request) = request else { return Ok(Prefetched::default()) };
        let (rows, found) = self.reader.seek(&mut request)?.unwrap_or_default();
        let by_range = request.ranges.into_iter().map(|range| (range.low, range.high)).zip(found).collect();
        Ok(Prefetched { rows: rows.into(), by_range, uses: 0, is_chain })
    }

    /// Continues with what was found in the first ranges.
    fn take(&mut self, reply: &Rc<Rows>, found: impl IntoIterator<Item = Found>) {
        self.batch_rows = ROWS_MAX.min(self.batch_rows.saturating_mul(GROWTH));
        for Found { rows, resume } in found {
            self.totals.rows += rows.len() as u64;
            self.pending.extend(rows.into_iter().map(|row| (reply.clone(), row)));
            if resume.is_some() {
                self.ranges[0].resume = resume;
                break;
            }
            self.ranges.pop_front();
        }
    }

    /// Like [`Self::fetch`], for a scan that returns the rows of each reply before it asks for more.
    fn fetch_next(&mut self) -> Result<bool> {
        self.partial = None;
        let is_worthwhile = |offset: &Offset| offset.remaining() >= SKIPPED_ROWS_MIN && self.sort.is_none();
        let Some(offset) = self.offset.clone().filter(is_worthwhile) else { return self.fetch(None) };
        let before = PartialBatch { ranges: self.ranges.clone(), returned: self.returned.len() };
        self.batch_rows = offset.remaining().min(ROWS_MAX);
        let is_found = self.fetch(Some(&offset.attributes))?;
        self.partial = is_found.then_some(before);
        self.partial_rows += self.pending.len();
        self.batch_rows = offset.count().saturating_add(SKIPPED_ROWS_MIN).min(ROWS_MAX);
        Ok(is_found)
    }

    /// Goes back to before the last request if the offset has ended within its partial rows. That happens if hot rows
    /// come between them. See [`super::cold_rows::ColdRows::complete_rows`] for `held`.
    pub fn complete_rows(&mut self, held: &mut Option<u64>) {
        let has_ended = |_: &mut PartialBatch| self.offset.as_ref().is_some_and(|offset| offset.remaining() == 0);
        let Some(before) = self.partial.take_if(has_ended) else { return };
        if held.is_none() && self.pending.is_empty() {
            return;
        }
        if held.take().is_some() {
            self.returned.pop();
        }
        self.returned[before.returned..].iter().for_each(|id| _ = self.repeated.insert(*id));
        self.batch_rows = ROWS_MAX.min(self.batch_rows + (self.returned.len() - before.returned) as u32);
        self.ranges = before.ranges;
        self.pending.clear();
    }

    /// Fetches rows with all their attributes or with only some. Returns false if the engine declines.
    fn fetch(&mut self, only: Option<&[i16]>) -> Result<bool> {
        let mut room = RANGES_MAX.max(self.batch_rows as usize);
        let fits = |range: &&Range| {
            let size = range.positions.as_ref().map_or(1, |(_, positions)| positions.len());
            room.checked_sub(size).map(|left| room = left).is_some()
        };
        let ranges = self.ranges.iter().take_while(fits).cloned().collect();
        let rows_max = if only.is_some() { self.batch_rows } else { self.batch_rows.min(self.planned.rows_max) };
        let mut request = self.request(ranges, rows_max, u32::MAX);
        let reply = self.memory.run(|| match (only, &self.previews) {
            (Some(attributes), _) => self.reader.seek_partial(&mut request, attributes),
            (None, Some(previews)) => self.reader.preview(&mut request, &previews.attributes),
            (None, None) => self.reader.seek(&mut request),
        })?;
        if reply.is_none() && request.ranges.len() == self.ranges.len() {
            self.files_to_scan = std::mem::take(&mut self.reader.files_to_scan);
        }
        Ok(reply.map(|(rows, found)| self.take(&rows.into(), found)).is_some())
    }

    /// Stores the next row in one of the node's slots.
    pub fn next(&mut self, slot: Slot<'static>) -> Result<Step> {
        loop {
            if let Some(id) = self.previews.as_mut().and_then(|previews| previews.next(&mut self.reader, slot)) {
                self.returned.push(id);
                return Ok(Step::Row(id));
            }
            while let Some((rows, row)) = self.pending.pop_front_if(|(rows, _)| !rows.is_preview) {
                if self.repeated.contains(rows.id(row)) {
                    continue;
                }
                self.returned.push(rows.id(row));
                // SAFETY: the memory of the rows is reset only when none is pending, and `current` keeps their reply.
                unsafe {
                    if self.filter.as_ref().is_none_or(|filter| filter.passes(&rows, row)) {
                        let rows = self.current.insert(rows);
                        return Ok(Step::Row(self.memory.run(|| self.reader.store(rows, row, slot))));
                    }
                }
            }
            if !self.pending.is_empty() {
                match self.complete_previews()? {
                    true => continue,
                    false => return Ok(self.give_up()),
                }
            }
            if self.ranges.is_empty() {
                self.files_to_scan = std::mem::take(&mut self.uncovered);
                return Ok(if self.files_to_scan.is_empty() { Step::End } else { self.give_up() });
            }
            interrupts::serve();
            // SAFETY: no row of the last reply is pending.
            unsafe { self.memory.reset() };
            let complete_rows = self.returned.len().saturating_sub(self.partial_rows);
            if complete_rows >= self.planned.rows_max as usize || !self.fetch_next()? {
                return Ok(self.give_up());
            }
        }
    }

    /// Returns false if the engine declines.
    fn complete_previews(&mut self) -> Result<bool> {
        let (previews, filter) =
            self.previews.as_mut().zip(self.filter.as_ref()).expect("the scan has asked for previews");
        let passes = |rows: &Rows, row| {
            let id = rows.id(row);
            if self.repeated.contains(id) {
                return false;
            }
            // SAFETY: the memory of the rows is reset only when none is pending.
            let passes = unsafe { filter.passes(rows, row) };
            self.returned.extend((!passes).then_some(id));
            passes
        };
        // SAFETY: all completed rows have been returned, and the node is asking for the next one.
        unsafe { previews.complete(&mut self.reader, &mut self.pending, passes) }
    }

    fn give_up(&mut self) -> Step {
        let mut returned = RowSet::default();
        self.returned.iter().for_each(|id| _ = returned.insert(*id));
        self.ranges.clear();
        Step::GaveUp(returned)
    }

    pub fn close(self) {
        self.previews.into_iter().for_each(Previews::close);
        for memory in self.prefetch_memory.into_iter().chain([self.memory]) {
            // SAFETY: the context was created for this value, and is deleted once.
            unsafe { pg_sys::MemoryContextDelete(memory.as_ptr()) };
        }
        self.reader.close();
    }
}
