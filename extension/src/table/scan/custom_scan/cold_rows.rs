//! Reads the cold rows for the scan, unless their [bounds](ColdBounds) show that none can match.

use std::{ptr::null_mut, rc::Rc, time::Instant};

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, ScanState, TupleTableSlot},
};

use super::{
    heap_rows::HeapRows,
    index_rows::{IndexRows, Step},
    key_batches::{KeyBatches, Row},
    named_rows, outer_rows,
    plan::Plan,
    requests::{self, locks_found_row, with_request},
};
use crate::{
    catalog::embedded,
    engine::row_set::RowSet,
    error::{OrRaise, Result},
    fdw::Nested,
    pg::{
        expressions,
        statistics::{self, Counter},
        xact,
    },
    scan::shared::Member,
    table::{
        access::{cold_row, old_rows, whole_files},
        indexes::reader::Counts,
        lake::Lake,
        scan::{
            cold_bounds::ColdBounds,
            cold_scan::{ColdScan, Order, Request},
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
    test: Option<*mut pg_sys::ExprState>,
}

impl Gate {
    /// # Safety
    /// The conditions belong to the initialized node.
    pub unsafe fn new(node: &ScanState, conditions: &[*mut pg_sys::Node], bounds: ColdBounds) -> Self {
        // SAFETY: the test has neither columns nor subplans, and lives as long as the executor.
        let test = unsafe {
            PgMemoryContexts::For((*node.ps.state).es_query_cxt).switch_to(|_| {
                let needed = bounds.needs((*node.ps.plan.cast::<pg_sys::Scan>()).scanrelid, conditions)?;
                Some(pg_sys::ExecInitExpr(needed.cast(), (&raw const node.ps).cast_mut()))
            })
        };
        Self { bounds, test }
    }

    /// Whether a row within the bounds may satisfy the conditions, with the current values of their parameters.
    ///
    /// # Safety
    /// The gate belongs to the node.
    pub unsafe fn is_open(&self, node: &ScanState) -> bool {
        // SAFETY: the test was initialized for the node.
        let holds = |test| unsafe { expressions::evaluate(test, node.ps.ps_ExprContext) };
        self.test.map(holds).is_none_or(|(value, is_null)| !is_null && value.value() != 0)
    }
}

#[derive(Default)]
pub struct ColdRows {
    /// The conditions for the engine.
    pub conditions: Vec<*mut pg_sys::Node>,
    pub nested: Nested,
    /// The nested loops above the scan, until one of them has been chosen for `batches`.
    pub loops: Vec<*mut pg_sys::NestLoopState>,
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
    /// The number of rows that the engine has returned, for EXPLAIN.
    pub count: u64,
    /// The registered snapshot to read with if another writer has had the lock since the statement started. Row locks return
    /// the latest versions anyway, and no row of a cold partition can have come from its heap part.
    latest: Option<pg_sys::Snapshot>,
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
        self.switch_to(Phase::Start);
    }

    pub fn end(&mut self) {
        self.rewind();
        self.index.take().into_iter().for_each(|index| index.close());
        // SAFETY: the snapshot was registered once, and nothing reads with it any more.
        self.latest.take().into_iter().for_each(|latest| unsafe { pg_sys::UnregisterSnapshot(latest) });
    }

    pub fn index_counts(&self) -> Counts {
        self.index.as_ref().map(|index| index.reader.counts).unwrap_or_default()
    }

    /// Whether an index has shown that the last row satisfies a condition.
    pub fn has_proven(&self, condition: *mut pg_sys::Node) -> bool {
        matches!(self.phase, Phase::Index) && self.index.as_ref().is_some_and(|index| index.proven.contains(&condition))
    }

    pub fn has_started(&self) -> bool {
        !matches!(self.phase, Phase::Start)
    }

    /// Returns the gate of the state that the statement sees.
    ///
    /// # Safety
    /// The node is initialized.
    pub unsafe fn gate(&mut self, node: &ScanState) -> &Gate {
        // SAFETY: the node has its table open, and its snapshot is registered.
        self.gate.get_or_insert_with(|| unsafe {
            let seen = |lake: Rc<Lake>| ColdBounds::seen_by(&lake, (*node.ps.state).es_snapshot).or_raise();
            let bounds = Lake::of(node.ss_currentRelation).or_raise().map(seen).unwrap_or_default();
            Gate::new(node, &self.conditions, bounds)
        })
    }

    /// Takes the table's write lock if the snapshot has a cold row that satisfies the conditions, and returns whether it did.
    ///
    /// # Safety
    /// The node is initialized, and has this plan.
    pub unsafe fn lock_if_matched(
        &mut self,
        (node, plan): (&ScanState, &Plan),
        conditions: &[*mut pg_sys::Node],
        lake: &Rc<Lake>,
    ) -> Result<bool> {
        // SAFETY: the executor's snapshot is registered.
        let found =
            unsafe { requests::matching_rows((node, plan), (lake, (*node.ps.state).es_snapshot), conditions, 1) };
        self.lacks_lock = found?.is_empty();
        if self.lacks_lock { Ok(false) } else { lake.lock_rows().map(|()| true) }
    }

    /// Takes the lock after the statement has started. Returns false if there is no row to change.
    unsafe fn lock_late(&mut self, (node, plan): (&ScanState, &Plan), lake: &Rc<Lake>) -> Result<bool> {
        // SAFETY: the node is running.
        unsafe {
            if lake.locks_late() && !self.lock_if_matched((node, plan), &self.conditions.clone(), lake)? {
                return Ok(false);
            }
            lake.lock_rows()?;
            self.lacks_lock = false;
            let snapshot = (*node.ps.state).es_snapshot;
            if !xact::uses_transaction_snapshot() && !lake.is_seen_by(snapshot)? {
                let latest = *self.latest.insert(pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot()));
                (*latest).curcid = (*snapshot).curcid;
            }
        }
        Ok(true)
    }

    /// Whether the latest state gives the scan the rows that its snapshot would. Nothing links the two versions of a
    /// changed row, so its conditions could not be checked again as in a heap.
    unsafe fn may_read(
        &self,
        (node, plan): (&ScanState, &Plan),
        lake: &Rc<Lake>,
        latest: pg_sys::Snapshot,
    ) -> Result<bool> {
        if plan.is_only_top_n || !lake.locks_late() {
            return Ok(lake.locks_late());
        }
        // SAFETY: the node is running, and both snapshots are registered.
        unsafe {
            let rows =
                |snapshot| requests::matching_rows((node, plan), (lake, snapshot), &self.conditions, COMPARED_ROWS_MAX);
            let (then, now) = (rows((*node.ps.state).es_snapshot)?, rows(latest)?);
            Ok(then == now && now.len() < COMPARED_ROWS_MAX)
        }
    }

    /// Prepares what all scans of the node share.
    unsafe fn prepare(&mut self, (node, plan): (&ScanState, &Plan), lake: &Rc<Lake>) -> Result<()> {
        // Another program may commit between two requests. A writer must not read what others have chosen before its lock.
        if self.group.is_none() && !embedded::is_used() {
            let group = if plan.is_for_write { std::ptr::from_ref(node) as usize } else { node.ps.state as usize };
            (self.group, self.nested.group) = (Some(Member::of(group)), Some(group));
        }
        // SAFETY: the node is running on the inner side of each loop, and its snapshots stay registered until it ends.
        unsafe {
            let relid = (*node.ps.plan.cast::<pg_sys::Scan>()).scanrelid;
            // The innermost loop comes last, and changes its keys most often.
            while self.batches.is_none()
                && let Some(join) = self.loops.pop()
            {
                let is_safe = |_: &KeyBatches| !plan.may_stop_early || outer_rows::has_no_side_effects(join);
                self.batches = KeyBatches::new(join, relid, &self.conditions).filter(is_safe);
            }
            if self.index.is_none() && !self.has_run_query {
                let state = (lake, self.latest.unwrap_or((*node.ps.state).es_snapshot));
                self.index =
                    requests::open_index((node, plan), state, &self.conditions, self.nested.clone())?.map(Box::new);
            }
        }
        Ok(())
    }

    unsafe fn start(&mut self, (node, plan): (&ScanState, &Plan), heap: &HeapRows) -> Result<Phase> {
        if plan.has_only_hot_rows || heap.has_null_key || heap.has_found_key {
            return Ok(Phase::Done);
        }
        // SAFETY: the node is running.
        unsafe {
            let (table, estate) = (node.ss_currentRelation, node.ps.state);
            let snapshot = (*estate).es_snapshot;
            if plan.index.is_none() {
                serializable::read(table, null_mut(), snapshot);
            }
            if self.is_excluded || !self.gate(node).is_open(node) {
                return Ok(Phase::Done);
            }
            let Some(lake) = Lake::of(table)? else { return Ok(Phase::Done) };
            // The lock of a write keeps the lake as it is, but a check with a newer snapshot may see more of it.
            let may_remember =
                plan.is_for_write && (*estate).es_crosscheck_snapshot.is_null() && !xact::is_serializable();
            self.key = may_remember.then(|| heap.key(lake.own_changes())).flatten();
            if let Some(id) = self.key.as_deref().and_then(old_rows::by_key) {
                let is_live = cold_row::is_visible(&lake, id, snapshot);
                return Ok(if is_live { Phase::Remembered(lake.table, id) } else { Phase::Done });
            }
            if self.lacks_lock && !self.lock_late((node, plan), &lake)? {
                return Ok(Phase::Done);
            }
            if let Some(latest) = self.latest
                && !self.may_read((node, plan), &lake, latest)?
            {
                return Err(joint::serialization_failure(
                    "The statement found cold rows to change after it had started.",
                ));
            }
            self.prepare((node, plan), &lake)?;
            // A large DELETE removes whole files, which it cannot do once it has returned rows.
            if let Some(index) = &mut self.index
                && index.start(node, self.batches.as_ref(), self.deletes_all.is_some())?
            {
                return Ok(Phase::Index);
            }
            self.timed(|rows| rows.query((node, plan), &lake, RowSet::default()))
        }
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
    unsafe fn query(&mut self, (node, plan): (&ScanState, &Plan), lake: &Rc<Lake>, returned: RowSet) -> Result<Phase> {
        self.has_run_query = true;
        // SAFETY: the node is running, and its executor's memory outlives the scan.
        unsafe {
            let (table, estate) = (node.ss_currentRelation, node.ps.state);
            let (snapshot, memory) = (self.latest.unwrap_or((*estate).es_snapshot), (*estate).es_query_cxt);
            let mut nested = self.nested.clone();
            if let Some(sets_count) = self.deletes_all.take() {
                nested.excluded = with_request((node, plan), (&self.conditions, true), |request| {
                    let request = Request { needs: &|_| false, nested: nested.clone(), snapshot, ..request };
                    ColdScan::open(lake, &request, memory).whole_files()
                })?;
                let deleted = whole_files::delete(table, lake, &mut nested.excluded, &*estate)?;
                if deleted > 0 {
                    crate::rollup::writes::note_matches(node, &self.conditions);
                }
                (*estate).es_processed += if sets_count { deleted } else { 0 };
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
            let open = |conditions: &[*mut pg_sys::Node], first_batch| {
                with_request((node, plan), (conditions, true), |request| {
                    let order = Order { keys: &plan.order, first_batch };
                    ColdScan::sorted(lake, &Request { nested: nested.clone(), snapshot, ..request }, order, memory)
                })
            };
            let whole_batch =
                |conditions: &[_]| open(conditions, if plan.order.is_empty() { 0 } else { Order::LARGEST_BATCH });
            if let Some(batches) = self.batches.as_mut().filter(|_| returned.is_empty())
                && let Some(rows) = batches.rows((node, node.ss_ScanTupleSlot), &self.conditions, whole_batch)?
            {
                return Ok(Phase::Batched(rows.into_iter()));
            }
            Ok(Phase::Scan(Box::new(open(&self.conditions, plan.first_batch)), returned))
        }
    }

    unsafe fn next_of_query(&mut self, slot: *mut TupleTableSlot) -> Result<Option<u64>> {
        let Phase::Scan(scan, returned) = &mut self.phase else { return Ok(None) };
        loop {
            // SAFETY: the slot has the table's row type.
            match unsafe { scan.next(slot) }? {
                Some(id) if returned.contains(id) => {}
                found => return Ok(found),
            }
        }
    }

    unsafe fn next_in_index(
        &mut self,
        (node, plan): (&ScanState, &Plan),
        heap: &mut HeapRows,
        slot: *mut TupleTableSlot,
    ) -> Result<Step> {
        let Some(index) = &mut self.index else { return Ok(Step::End) };
        // SAFETY: the node is running, and the slot has its row type.
        unsafe {
            loop {
                let step = index.next(slot)?;
                if let Step::Row(_) = step {
                    statistics::count(node.ss_currentRelation, Counter::RowsFetched, 1);
                    // The node would discard any other row too, but only after it has been remembered or locked.
                    if (plan.is_fetched_again || locks_found_row(plan)) && !heap.may_match((node, plan), slot) {
                        continue;
                    }
                }
                return Ok(step);
            }
        }
    }

    /// Stores the next row in a slot, and returns its ID. It may overwrite the node's scan slot.
    ///
    /// # Safety
    /// The node is running and has this plan, and the slot has its row type.
    pub unsafe fn next(
        &mut self,
        (node, plan): (&ScanState, &Plan),
        heap: &mut HeapRows,
        slot: *mut TupleTableSlot,
    ) -> Result<Option<u64>> {
        // SAFETY: the rows of a batch have the slot's row type, and live until the next batch.
        let found = unsafe {
            if !self.has_started() {
                self.phase = self.start((node, plan), heap)?;
            }
            match &mut self.phase {
                Phase::Index => match self.next_in_index((node, plan), heap, slot)? {
                    Step::Row(id) => Some(id),
                    Step::End => None,
                    Step::GaveUp(returned) => {
                        let lake = Lake::of(node.ss_currentRelation)?.expect("the index has just read the lake");
                        self.phase = self.query((node, plan), &lake, returned)?;
                        return self.next((node, plan), heap, slot);
                    }
                },
                Phase::Scan(..) => self.timed(|rows| rows.next_of_query(slot))?,
                Phase::Batched(rows) => match rows.next().zip(self.batches.as_ref()) {
                    Some((row, batches)) => Some(batches.store((*node.ss_currentRelation).rd_id, row, slot)?),
                    None => None,
                },
                &mut Phase::Remembered(table, id) => {
                    self.phase = Phase::Done;
                    return old_rows::fetch(table, id, slot).map(|()| Some(id));
                }
                Phase::Start | Phase::Done => None,
            }
        };
        match found {
            Some(_) => self.count += 1,
            None => self.switch_to(Phase::Done),
        }
        Ok(found)
    }

    /// Runs before the scan returns the cold row in its slot.
    ///
    /// # Safety
    /// The node is running and has this plan, and its slot owns the row.
    pub unsafe fn before_return(&mut self, (node, plan): (&ScanState, &Plan), id: u64) -> Result<()> {
        // SAFETY: the node has its table open, and its snapshot is registered.
        unsafe {
            let (table, slot, snapshot) =
                (node.ss_currentRelation, node.ss_ScanTupleSlot, (*node.ps.state).es_snapshot);
            if locks_found_row(plan) {
                serializable::read(table, slot, snapshot);
            }
            if let Some(lake) = plan.uses_xmax.then(|| Lake::of(table)).transpose()?.flatten() {
                cold_row::set_xmax(slot, cold_row::xmax(&lake, id, snapshot));
            }
            if self.keeps_only_current {
                old_rows::set_current(std::ptr::from_ref(node) as usize, Some((id, slot)));
            } else if plan.is_fetched_again {
                old_rows::remember(id, slot, plan.is_for_write)?;
                if let Phase::Scan(..) | Phase::Index = self.phase {
                    self.key.take().into_iter().for_each(|key| old_rows::remember_key(key, id));
                }
            }
            Ok(())
        }
    }
}
