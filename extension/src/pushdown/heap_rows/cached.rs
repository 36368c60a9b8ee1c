//! Lets the engine take the all-visible rows of a heap from its cache, if that is faster than the plan. The other pages are
//! read [a page at a time](super::page_copy), and the plan's nodes do not run. See `docs/internals/hot-rows.md`.

use std::{ops, sync::LazyLock};

use coldfront_core::{
    block_ranges::{Attach, RANGE_BLOCKS, Range, Request, State, Table},
    types::ColumnType,
};
use pgrx::pg_sys::{self, BlockNumber};

use super::{copy, page_copy::PageCopy, sender};
use crate::{
    convert::target::Target,
    deparse::heap,
    engine::row_batches::RowBatches,
    error::Result,
    pg::{
        block_ranges::{self, RangeScan},
        memory::RowMemory,
        statistics::{self, Counter},
        tree::Tree,
    },
    scan::pages::PlainScan,
};

// The unit of these prices is the time in which a page is read and its rows are sent.
const REQUEST_PRICE: f64 = 200.0;
const CACHED_PAGE_PRICE: f64 = 1.0 / 12.0;
const HEADER_PRICE: f64 = 1.0 / 5.0;
/// Sending a row that an index has found takes as long as sending this many rows of a page.
const ROWS_PER_INDEXED_ROW: f64 = 8.0;
/// The estimate of an index can be far too high, so at most this part of the table is read in its place, besides the newest pages.
const READ_FOR_INDEX_MAX: f64 = 1.0 / 8.0;
/// A statement only reads the ranges for the cache if its own plan costs this much for each of their pages. Otherwise, that
/// could take longer than it saves before the pages change.
const FILLING_PRICE_MIN: f64 = 1.0 / 4.0;
/// A larger table would displace all that the cache remembers of other scans.
const BLOCKS_MAX: f64 = 4096.0 * RANGE_BLOCKS as f64;

/// Tests use the cache whatever it costs. The engine reads the same variable.
static IS_FORCED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("COLDFRONT_TEST_EAGER_COLUMNS").is_some());

/// One table or partition.
struct Part<'a> {
    copy: PageCopy<'a>,
    blocks: BlockNumber,
}

/// What is left to read after the engine has added the cached rows to an input.
pub struct Remainder<'a> {
    /// Each part with its all-visible ranges, and their states.
    parts: Vec<(Part<'a>, Vec<(Range, State)>)>,
}

fn parts_of<'a>(plan: Tree<'a, pg_sys::PlanState>, parts: &mut Vec<Part<'a>>) -> Option<()> {
    if let Some(mut children) = copy::partitions(plan) {
        return children.try_for_each(|child| parts_of(child, parts));
    }
    let scan = PlainScan::of(plan)?;
    parts.push(Part { copy: PageCopy::of(scan)?, blocks: scan.table().blocks() });
    Some(())
}

impl Part<'_> {
    fn price_of_plan(&self) -> f64 {
        let (scan, blocks) = (self.copy.scan, f64::from(self.blocks));
        if scan.is_sequential() {
            return blocks;
        }
        let class = scan.table().class();
        let rows_per_page = (f64::from(class.reltuples) / f64::from(class.relpages.max(1))).max(1.0);
        (scan.node.plan_state().plan().plan_rows() * ROWS_PER_INDEXED_ROW / rows_per_page).min(blocks)
    }

    /// Returns `None` if the sent values can change while the pages stay the same. The label of an enum can, and so can the
    /// value for rows that are older than their column, if a transaction adds that column and rolls back.
    fn column_names(&self, file: &str, targets: &[Target]) -> Option<Vec<String>> {
        let columns = self.copy.scan.table().descriptor();
        let name = |(attribute, Target { ty, members, .. }): (&i16, &Target)| {
            let may_change = matches!(ty, ColumnType::AsText { .. }) || columns.column(*attribute).atthasmissing;
            (!may_change).then(|| format!("{file} {attribute} {ty:?} {members:?}"))
        };
        self.copy.outputs.iter().zip(targets).map(name).collect()
    }

    fn describe(&self, targets: &[Target], may_read: bool) -> Option<Table> {
        let table = self.copy.scan.table();
        let file = block_ranges::file_name(table)?;
        let (columns, mut ranges) = (self.column_names(&file, targets)?, block_ranges::all_visible(table, self.blocks));
        block_ranges::find_page_lsns(table, &file, &mut ranges, may_read);
        let tests = || {
            let tests = self.copy.tests_of_outputs();
            tests.filter_map(|(at, test)| Some((at, test.for_engine(targets[at].ty)?))).collect()
        };
        // SAFETY: the tests copy their values.
        (!ranges.is_empty()).then(|| Table { columns, ranges, tests: unsafe { RowMemory::new().run(tests) } })
    }

    /// Members of documents are small enough for the cache however large the documents are, which all have to be read.
    fn blocks_to_fill(&self, targets: &[Target]) -> f64 {
        match targets.iter().any(|target| target.members.is_some()) {
            true => heap::current_pages(self.copy.scan.table().oid()).into(),
            false => self.blocks.into(),
        }
    }

    /// # Safety
    /// As for [`Remainder::attach`]. The part has these blocks.
    unsafe fn copy(&self, copy: &PageCopy<'_>, blocks: ops::Range<BlockNumber>, rows: &mut RowBatches) -> Result<()> {
        let (scan, node) = (self.copy.scan, self.copy.scan.node);
        if !blocks.is_empty() {
            // SAFETY: the node reads the table's own storage into that slot, and is not running.
            unsafe {
                let scan = RangeScan::begin(scan.table(), node.plan_state().estate().snapshot(), blocks, node.slot());
                copy.run(&|| scan.next(), rows)?;
            }
        }
        Ok(())
    }
}

impl<'a> Remainder<'a> {
    /// Returns `None`, and adds nothing to the input, if the plan has to send all rows.
    ///
    /// # Safety
    /// The plan is initialized, and returns the columns of `rows` in their order. The input has no rows yet. The engine's
    /// statement repeats the plan's conditions, whose values can be evaluated.
    pub unsafe fn attach(plan: Tree<'a, pg_sys::PlanState>, rows: &mut RowBatches) -> Result<Option<Self>> {
        let mut parts = Vec::new();
        if parts_of(sender::scan_below(plan).unwrap_or(plan), &mut parts).is_none() {
            return Ok(None);
        }
        let blocks: f64 = parts.iter().map(|part| f64::from(part.blocks)).sum();
        let planned = if *IS_FORCED { f64::MAX } else { parts.iter().map(Part::price_of_plan).sum() };
        let spare = planned - REQUEST_PRICE - blocks * CACHED_PAGE_PRICE;
        if spare <= 0.0 || blocks > BLOCKS_MAX {
            return Ok(None);
        }
        let (targets, may_read) = (rows.targets(), spare >= blocks * HEADER_PRICE);
        let tables = Vec::from_iter(parts.iter().map(|part| part.describe(targets, may_read).unwrap_or_default()));
        let visible: f64 = tables.iter().flat_map(|table| &table.ranges).map(|range| f64::from(range.blocks)).sum();
        // The plan is faster if more pages than these have to be read.
        let mut read_max = spare / (1.0 - CACHED_PAGE_PRICE);
        if let Some(gather) = plan.plan().downcast::<pg_sys::Gather>() {
            read_max = read_max.min(planned / f64::from(gather.num_workers() + 1));
        }
        if !*IS_FORCED && parts.iter().any(|part| !part.copy.scan.is_sequential()) {
            read_max = read_max.min(blocks * READ_FOR_INDEX_MAX + f64::from(2 * RANGE_BLOCKS));
        }
        read_max -= blocks - visible;
        if visible == 0.0 || read_max < 0.0 {
            return Ok(None);
        }
        let ranges = Vec::from_iter(tables.iter().map(|table| table.ranges.clone()));
        let may_want =
            planned >= parts.iter().map(|part| part.blocks_to_fill(targets)).sum::<f64>() * FILLING_PRICE_MIN;
        let missing_max = read_max as usize / RANGE_BLOCKS as usize;
        let states = rows.ask(&Request::Attach(Attach { input: rows.input, tables, missing_max, may_want }))?;
        Ok(states.map(Vec::into_iter).map(|mut states| {
            let ranges = ranges.into_iter().map(|ranges| ranges.into_iter().zip(&mut states).collect());
            Self { parts: parts.into_iter().zip(ranges).collect() }
        }))
    }

    /// Returns the number of pages that need not be read.
    pub fn cached_blocks(&self) -> u64 {
        let ranges = self.parts.iter().flat_map(|(_, ranges)| ranges);
        ranges.filter(|(_, state)| *state == State::Cached).map(|(range, _)| u64::from(range.blocks)).sum()
    }

    /// Sends the rows that the engine lacks.
    ///
    /// # Safety
    /// The input is the one that was given to [`Self::attach`], and has got no rows since.
    pub unsafe fn send(mut self, rows: &mut RowBatches) -> Result<()> {
        let mut is_refused = false;
        for (part, ranges) in &mut self.parts {
            let all = part.copy.unfiltered();
            for (range, state) in ranges.iter_mut().filter(|(_, state)| *state == State::Wanted) {
                // SAFETY: the range was found in this part.
                let add = |rows: &mut _| unsafe { part.copy(&all, range.first..range.first + range.blocks, rows) };
                is_refused = is_refused || !copy::is_complete(|| rows.send_range(add))?;
                if is_refused {
                    *state = State::Missing;
                }
            }
        }
        if is_refused {
            rows.ask(&Request::Refuse(rows.input))?;
        }
        for (part, ranges) in &self.parts {
            statistics::count(part.copy.scan.table(), Counter::Scans, 1);
            let sent = ranges.iter().filter(|(_, state)| *state != State::Missing).map(|(it, _)| (it.first, it.blocks));
            let mut next = 0;
            for (first, blocks) in sent.chain([(part.blocks, 0)]) {
                // SAFETY: the ranges are in order, and within the part.
                unsafe { part.copy(&part.copy, next..first, rows) }?;
                next = first + blocks;
            }
        }
        Ok(())
    }
}
