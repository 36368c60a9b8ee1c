//! Reads the cold rows for the scan, unless their [bounds](ColdBounds) show that none can match.

use std::{rc::Rc, time::Instant};

use pgrx::pg_sys;

use super::{
    heap_rows::HeapRows,
    index_rows::{IndexRows, Step},
    key_batches::{KeyBatches, Row},
    named_rows,
    offset::Offset,
    outer_rows, parents,
    plan::Plan,
    requests::{self, Query, locks_found_row},
    sample,
    table_scan::TableScan,
};
use crate::{
    catalog::embedded,
    delta::bulk::new_versions,
    engine::row_set::RowSet,
    error::{OrRaise, Result},
    fdw::Nested,
    pg::{
        executor::Expression,
        handles::{Slot, Snapshot},
        statistics::{self, Counter},
        tree::Tree,
        xact,
    },
    scan::{
        shared::Member,
        stream::{ScanStats, Work},
    },
    table::{
        access::{cold_row, old_rows, whole_files},
        indexes::reader::Counts,
        lake::Lake,
        scan::{
            cold_bounds::ColdBounds,
            cold_scan::{ColdScan, Order},
        },
        serializable,
    },
    txn::joint,
};

/// More rows than this are not compared between two states of the table.
const COMPARED_ROWS_MAX: usize = 100_000;

#[derive(Default)]
enum Phase {
    #[default]
    Start,
    Index,
    /// A query, and the rows that the index has returned before it.
    Scan(Box<ColdScan>, RowSet),
    Remembered(pg_sys::Oid, u64),
    Batched(std::vec::IntoIter<Row>),
    Done,
}

/// Bounds, and what the scan's conditions need of them.
pub struct Gate {
    pub bounds: ColdBounds,
    test: Option<Expression<'static>>,
}

impl Gate {
    pub fn new(node: TableScan, conditions: &[Tree<'static>], bounds: ColdBounds) -> Self {
        // SAFETY: the test has neither columns nor subplans, and lives as long as the executor.
        let compile = |test| unsafe { Expression::new(test, node.plan_state(), node.context()) };
        Self {
            test: node
                .memory()
                .run(|| bounds.needs(node.plan_state().builder(), node.relid(), conditions).map(compile)),
            bounds,
        }
    }

    /// Whether a row within the bounds may satisfy the conditions, with the current values of their parameters.
    pub fn is_open(&self) -> bool {
        self.test.is_none_or(|test| test.value().is_some_and(|holds| holds.value() != 0))
    }
}

#[derive(Default)]
pub struct ColdRows {
    /// The conditions for the engine.
    pub conditions: Vec<Tree<'static>>,
    pub nested: Nested,
    /// The nested loops above the scan, until one of them has been chosen for `batches`.
    pub loops: Vec<Tree<'static, pg_sys::NestLoopState>>,
    pub offset: Option<Offset>,
    batches: Option<KeyBatches>,
    index: Option<Box<IndexRows>>,
    group: Option<Member>,
    /// The lookup under which the row may be remembered for later ones.
    key: Option<Vec<u8>>,
    pub has_run_query: bool,
    /// The statement has not taken the lock that changing cold rows requires, because it has found none so far.
    pub lacks_lock: bool,
    /// No cold row satisfies the conditions, whose parameters cannot change.
    pub is_excluded: bool,
    /// Nothing fetches a row after the next one has been returned.
    pub keeps_only_current: bool,
    /// Set if the statement deletes every row that satisfies `conditions`, and needs no values. It tells whether those rows
    /// count as the statement's.
    pub deletes_all: Option<bool>,
    /// The number of rows that were deleted together with their files, and therefore not read.
    pub deleted_unread: u64,
    /// The number of rows that an index has counted, and that the node has yet to return without any values.
    pub counted: u64,
    /// The registered snapshot to read with if another writer has had the lock since the statement started. Row locks return
    /// the latest versions anyway, and no row of a cold partition can have come from its heap part.
    latest: Option<Snapshot<'static>>,
    gate: Option<Gate>,
    phase: Phase,
}

impl ColdRows {
    fn switch_to(&mut self, phase: Phase) {
        if let Phase::Scan(scan, _) = std::mem::replace(&mut self.phase, phase) {
            scan.close();
        }
    }

    pub fn rewind(&mut self) {
        self.counted = 0;
        self.switch_to(Phase::Start);
    }

    pub fn end(&mut self) {
        self.rewind();
        self.index.take().into_iter().for_each(|index| index.close());
        // SAFETY: the snapshot was registered once, and nothing reads with it any more.
        self.latest.take().into_iter().for_each(|latest| unsafe { pg_sys::UnregisterSnapshot(latest.as_ptr()) });
    }

    pub fn index_counts(&self) -> Counts {
        self.index.as_ref().map(|index| index.reader.counts).unwrap_or_default()
    }

    /// Returns what the engine has done so far, if EXPLAIN ANALYZE is running.
    pub fn stats(&self) -> ScanStats {
        let finished = self.nested.work.as_ref().map(Work::total).unwrap_or_default();
        if let Phase::Scan(scan, _) = &self.phase { finished.plus(scan.stats()) } else { finished }
    }

    /// Whether an index has shown that the last row satisfies a condition.
    pub fn has_proven(&self, condition: Tree<'static>) -> bool {
        matches!(self.phase, Phase::Index) && self.index.as_ref().is_some_and(|index| index.proven.contains(&condition))
    }

    /// Must run before each row of a sorted scan. `held` is the last cold row if the scan has not returned it yet. It is
    /// forgotten, to be fetched again, if it is [partial](super::offset) although the offset has ended.
    pub fn complete_rows(&mut self, held: &mut Option<u64>) {
        if let (Phase::Index, Some(index)) = (&self.phase, &mut self.index) {
            index.complete_rows(held);
        }
    }

    pub fn has_started(&self) -> bool {
        !matches!(self.phase, Phase::Start)
    }

    /// Returns the gate of the state that the statement sees.
    pub fn gate(&mut self, node: TableScan) -> &Gate {
        self.gate.get_or_insert_with(|| {
            let seen = |lake: Rc<Lake>| ColdBounds::seen_by(&lake, node.snapshot()).or_raise();
            let bounds = Lake::of(node.table()).or_raise().map(seen).unwrap_or_default();
            Gate::new(node, &self.conditions, bounds)
        })
    }

    /// Takes the table's write lock if the snapshot has a cold row that satisfies the conditions, and returns whether it did.
    pub fn lock_if_matched(
        &mut self,
        (node, plan): (TableScan, &Plan),
        conditions: &[Tree<'static>],
        lake: &Rc<Lake>,
    ) -> Result<bool> {
        let found = requests::matching_rows((node, plan), (lake, node.snapshot()), conditions, (1, &self.nested.work));
        self.lacks_lock = found?.is_empty();
        if self.lacks_lock { Ok(false) } else { lake.lock_rows().map(|()| true) }
    }

    /// Takes the lock after the statement has started. Returns false if there is no row to change.
    fn lock_late(&mut self, (node, plan): (TableScan, &Plan), lake: &Rc<Lake>) -> Result<bool> {
        if lake.locks_late() && !self.lock_if_matched((node, plan), &self.conditions.clone(), lake)? {
            return Ok(false);
        }
        lake.lock_rows()?;
        self.lacks_lock = false;
        let snapshot = node.snapshot();
        if !xact::uses_transaction_snapshot() && !lake.is_seen_by(snapshot)? {
            // SAFETY: registering makes a copy, which stays registered until `end`.
            self.latest = Some(unsafe {
                let latest = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
                (*latest).curcid = snapshot.command();
                Snapshot::new(latest)
            });
        }
        Ok(true)
    }

    /// Whether the latest state gives the scan the rows that its snapshot would. Nothing links the two versions of a
    /// changed row, so its conditions could not be checked again as in a heap.
    fn may_read(&self, (node, plan): (TableScan, &Plan), lake: &Rc<Lake>, latest: Snapshot<'static>) -> Result<bool> {
        if plan.is_only_top_n || !lake.locks_late() {
            return Ok(lake.locks_late());
        }
        let rows = |snapshot| {
            requests::matching_rows(
                (node, plan),
                (lake, snapshot),
                &self.conditions,
                (COMPARED_ROWS_MAX, &self.nested.work),
            )
        };
        let (then, now) = (rows(node.snapshot())?, rows(latest)?);
        Ok(then == now && now.len() < COMPARED_ROWS_MAX)
    }

    /// Prepares what all scans of the node share.
    fn prepare(&mut self, (node, plan): (TableScan, &Plan), lake: &Rc<Lake>) -> Result<()> {
        // Another program may commit between two requests. A writer must not read what others have chosen before its lock.
        if self.group.is_none() && !embedded::is_used() {
            let group = if plan.is_for_write { node.address() } else { node.estate().as_ptr() as usize };
            (self.group, self.nested.group) = (Some(Member::of(group)), Some(group));
        }
        let relid = node.relid();
        // The innermost loop comes last, and changes its keys most often.
        while self.batches.is_none()
            && let Some(join) = self.loops.pop()
        {
            let is_safe = |_: &KeyBatches| !plan.may_stop_early || outer_rows::has_no_side_effects(join);
            // SAFETY: the node is on the inner side of each loop, and uses its batches only while it runs.
            self.batches = unsafe { KeyBatches::new(join, relid, &self.conditions) }.filter(is_safe);
        }
        if self.index.is_none() && !self.has_run_query {
            self.nested.needs_only_values = requests::needs_only_values((node, plan));
            let state = (lake, self.latest.unwrap_or(node.snapshot()));
            self.index =
                requests::open_index((node, plan), state, &self.conditions, self.nested.clone())?.map(Box::new);
            self.index.iter_mut().for_each(|index| index.offset.clone_from(&self.offset));
        }
        Ok(())
    }

    fn start(&mut self, (node, plan): (TableScan, &Plan), heap: &HeapRows) -> Result<Phase> {
        if plan.has_only_hot_rows || heap.has_null_key || heap.has_found_key {
            return Ok(Phase::Done);
        }
        let (table, estate) = (node.table(), node.estate());
        let snapshot = estate.snapshot();
        if plan.index.is_none() {
            serializable::read(table, None, snapshot);
        }
        // A remembered row makes the gate needless, which takes long to compile.
        if self.is_excluded || (!plan.is_for_write && !self.gate(node).is_open()) {
            return Ok(Phase::Done);
        }
        let Some(lake) = Lake::of(table)? else { return Ok(Phase::Done) };
        // The lock of a write keeps the lake as it is, but a check with a newer snapshot may see more of it. A large
        // UPDATE gives its rows other positions.
        let may_remember = plan.is_for_write
            && estate.crosscheck_snapshot().is_none()
            && !xact::is_serializable()
            && !new_versions::exist(lake.delta);
        self.key = may_remember.then(|| heap.key(lake.own_changes())).flatten();
        let recall = |id| match cold_row::is_visible(&lake, id, snapshot) {
            true => Phase::Remembered(lake.table, id),
            false => Phase::Done,
        };
        if let Some(id) = self.key.as_deref().and_then(old_rows::by_key) {
            return Ok(recall(id));
        }
        if plan.is_for_write && !self.gate(node).is_open() {
            return Ok(Phase::Done);
        }
        self.nested.sample = heap.child.and_then(sample::condition);
        if self.lacks_lock && !self.lock_late((node, plan), &lake)? {
            return Ok(Phase::Done);
        }
        if let Some(latest) = self.latest
            && !self.may_read((node, plan), &lake, latest)?
        {
            return Err(joint::serialization_failure("The statement found cold rows to change after it had started."));
        }
        self.prepare((node, plan), &lake)?;
        // A row that was fetched ahead is tested with the statement's own snapshot.
        let is_plain = self.batches.is_none() && self.latest.is_none();
        if let Some((key, index)) = self.key.as_deref().zip(self.index.as_mut()).filter(|_| is_plain) {
            parents::fetch_ahead((node, plan), (&mut index.reader, &index.search), lake.own_changes())?;
            if let Some(id) = old_rows::by_key(key) {
                return Ok(recall(id));
            }
        }
        if let Some(index) = self.index.as_mut().filter(|_| self.nested.needs_only_values && self.batches.is_none())
            && let Some(rows) = index.count()?
        {
            statistics::count(table, Counter::RowsFetched, rows as i64);
            self.counted = rows;
            return Ok(Phase::Done);
        }
        // A large DELETE removes whole files, which it cannot do once it has returned rows.
        if let Some(index) = &mut self.index
            && index.start(node, self.batches.as_ref(), self.deletes_all.is_some())?
        {
            return Ok(Phase::Index);
        }
        self.timed(|rows| rows.query((node, plan), &lake, RowSet::default()))
    }

    /// Tells the index what a query has cost in its place.
    fn timed<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        let (began, result) = (self.index.is_some().then(Instant::now), step(self));
        if let Some((index, began)) = self.index.as_mut().zip(began) {
            index.scanned_us += began.elapsed().as_micros() as u64;
        }
        result
    }

    /// Starts a query for the rows that have not been returned.
    fn query(&mut self, (node, plan): (TableScan, &Plan), lake: &Rc<Lake>, returned: RowSet) -> Result<Phase> {
        let (table, estate) = (node.table(), node.estate());
        let snapshot = self.latest.unwrap_or(estate.snapshot());
        let mut nested = Nested { may_stop_early: plan.may_stop_early, ..self.nested.clone() };
        // With IDs, a query that is repeated looks up the tombstones of its rows, and need not send all of them each time.
        nested.needs_only_values &= returned.is_empty() && self.batches.is_none() && !self.has_run_query;
        self.has_run_query = true;
        if let Some(sets_count) = self.deletes_all.take() {
            let query = Query { lake, snapshot, nested: nested.clone(), order: Order::default(), needs_values: false };
            nested.excluded = query.open((node, plan), &self.conditions).whole_files()?;
            let deleted = whole_files::delete(table, lake, &mut nested.excluded, estate)?;
            self.deleted_unread += deleted;
            if deleted > 0 {
                // SAFETY: the node is running, and the conditions are its own.
                unsafe { crate::rollup::writes::note_matches(node.scan_state(), &self.conditions) };
            }
            if sets_count {
                estate.set_processed(estate.processed() + deleted);
            }
        }
        // A batch has other keys, and a sorted query prunes by its order.
        if let Some(index) = self.index.as_mut().filter(|_| self.batches.is_none() && plan.order.is_empty()) {
            nested.files = std::mem::take(&mut index.files_to_scan);
        }
        if self.batches.is_none() && plan.order.is_empty() {
            match named_rows::among(node) {
                Some(rows) if rows.is_empty() => return Ok(Phase::Done),
                rows => nested.rows = rows.unwrap_or_default(),
            }
        }
        let open = |conditions: &[Tree<'static>], first_batch| {
            let order = Order { keys: &plan.order, first_batch };
            Query { lake, snapshot, nested: nested.clone(), order, needs_values: true }.open((node, plan), conditions)
        };
        let whole_batch =
            |conditions: &[_]| open(conditions, if plan.order.is_empty() { 0 } else { Order::LARGEST_BATCH });
        if let Some(batches) = self.batches.as_mut().filter(|_| returned.is_empty())
            && let Some(rows) = batches.rows(node, &self.conditions, whole_batch)?
        {
            return Ok(Phase::Batched(rows.into_iter()));
        }
        Ok(Phase::Scan(Box::new(open(&self.conditions, plan.first_batch)), returned))
    }

    fn next_of_query(&mut self, slot: Slot<'static>) -> Result<Option<u64>> {
        let Phase::Scan(scan, returned) = &mut self.phase else { return Ok(None) };
        loop {
            match scan.next(slot)? {
                Some(id) if returned.contains(id) => {}
                found => return Ok(found),
            }
        }
    }

    fn next_in_index(
        &mut self,
        (node, plan): (TableScan, &Plan),
        heap: &mut HeapRows,
        slot: Slot<'static>,
    ) -> Result<Step> {
        let Some(index) = &mut self.index else { return Ok(Step::End) };
        loop {
            let step = index.next(slot)?;
            if let Step::Row(_) = step {
                statistics::count(node.table(), Counter::RowsFetched, 1);
                // The node would discard any other row too, but only after it has been remembered or locked.
                if (plan.is_fetched_again || locks_found_row(plan)) && !heap.may_match((node, plan), slot) {
                    continue;
                }
            }
            return Ok(step);
        }
    }

    /// Stores the next row in a slot, and returns its ID. It may overwrite the node's scan slot.
    pub fn next(
        &mut self,
        (node, plan): (TableScan, &Plan),
        heap: &mut HeapRows,
        slot: Slot<'static>,
    ) -> Result<Option<u64>> {
        if !self.has_started() {
            self.phase = self.start((node, plan), heap)?;
        }
        let found = match &mut self.phase {
            Phase::Index => match self.next_in_index((node, plan), heap, slot)? {
                Step::Row(id) => Some(id),
                Step::End => None,
                Step::GaveUp(returned) => {
                    let lake = Lake::of(node.table())?.expect("the index has just read the lake");
                    self.phase = self.query((node, plan), &lake, returned)?;
                    return self.next((node, plan), heap, slot);
                }
            },
            Phase::Scan(..) => self.timed(|rows| rows.next_of_query(slot))?,
            Phase::Batched(rows) => match rows.next().zip(self.batches.as_ref()) {
                // SAFETY: a batch is replaced only when a scan starts.
                Some((row, batches)) => Some(unsafe { batches.store(node.table().oid(), row, slot) }?),
                None => None,
            },
            &mut Phase::Remembered(table, id) => {
                self.phase = Phase::Done;
                // SAFETY: the slot has the table's row type.
                return unsafe { old_rows::fetch(table, id, slot) }.map(|()| Some(id));
            }
            Phase::Start | Phase::Done => None,
        };
        if found.is_none() {
            self.switch_to(Phase::Done);
        }
        Ok(found)
    }

    /// Runs before the scan returns the cold row in its slot.
    pub fn before_return(&mut self, (node, plan): (TableScan, &Plan), id: u64) -> Result<()> {
        let (table, slot, snapshot) = (node.table(), node.slot(), node.snapshot());
        if locks_found_row(plan) {
            serializable::read(table, Some(slot), snapshot);
        }
        if let Some(lake) = plan.uses_xmax.then(|| Lake::of(table)).transpose()?.flatten() {
            cold_row::set_xmax(slot, cold_row::xmax(&lake, id, snapshot));
        }
        if self.keeps_only_current {
            old_rows::set_current(node.address(), Some((id, slot)));
        } else if plan.is_fetched_again {
            old_rows::remember(id, slot, plan.is_for_write)?;
            if let Phase::Scan(..) | Phase::Index = self.phase {
                self.key.take().into_iter().for_each(|key| old_rows::remember_key(key, id));
            }
        }
        Ok(())
    }
}
