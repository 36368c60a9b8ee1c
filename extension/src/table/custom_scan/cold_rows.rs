//! Reads the cold rows for the scan, unless their [bounds](ColdBounds) show that none can match.

use std::{ptr::null_mut, rc::Rc};

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, NodeTag as Tag, ScanState, TupleTableSlot},
};

use super::{
    heap_rows::HeapRows,
    key_batches::{KeyBatches, Row},
    plan::Plan,
};
use crate::{
    error::{OrRaise, Result},
    fdw::Nested,
    pg::{expressions, memory::in_temporary_context, node, xact},
    table::{
        cold_bounds::ColdBounds,
        cold_row,
        cold_scan::{ColdScan, Order, Request},
        lake::Lake,
        old_rows, serializable, whole_files,
    },
    txn::joint,
};

#[derive(Default)]
enum Phase {
    #[default]
    Start,
    /// A query, and the lookup under which its row may be remembered for later ones.
    Scan(Box<ColdScan>, Option<Vec<u8>>),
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
    pub batches: Option<KeyBatches>,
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
    /// Another writer has had the lock since the statement started. Row locks return the latest versions anyway, and no row
    /// of a cold partition can have come from its heap part.
    reads_latest: bool,
    gate: Option<Gate>,
    phase: Phase,
}

/// Calls `f` with the description of a scan. The conditions get the current values of their parameters if `has_values`.
unsafe fn with_request<T>(
    (node, plan): (&ScanState, &Plan),
    (conditions, has_values): (&[*mut pg_sys::Node], bool),
    f: impl FnOnce(Request) -> T,
) -> T {
    // SAFETY: only copies are changed. The planner copies the values, because they are marked as constant.
    in_temporary_context(|| unsafe {
        let (copies, mut values) = (node::copy(node::list(conditions.iter().copied())), Vec::new());
        node::walk(copies.cast(), &mut |found, _| {
            if let Some(parameter) = node::cast::<pg_sys::Param, _>(found, Tag::T_Param) {
                values.push(node::copy(parameter));
                ((*parameter).paramkind, (*parameter).paramid) = (pg_sys::ParamKind::PARAM_EXTERN, values.len() as i32);
            }
            node::Step::Into
        });
        values.retain(|_| has_values);
        let (parameters, estate) = (pg_sys::makeParamList(values.len() as i32), &*node.ps.state);
        for (slot, parameter) in (*parameters).params.as_mut_slice(values.len()).iter_mut().zip(values) {
            let state = pg_sys::ExecInitExprWithParams(parameter.cast(), estate.es_param_list_info);
            let (value, isnull) = expressions::evaluate(state, node.ps.ps_ExprContext);
            let (pflags, ptype) = (pg_sys::PARAM_FLAG_CONST as u16, (*parameter).paramtype);
            *slot = pg_sys::ParamExternData { value, isnull, pflags, ptype };
        }
        f(Request {
            descriptor: (*node.ss_currentRelation).rd_att,
            needs: &|attribute| locks_found_row(plan) || plan.attributes.binary_search(&attribute).is_ok(),
            conditions: &node::members(copies),
            parameters,
            snapshot: estate.es_snapshot,
            // Foreign keys look for rows that the transaction's snapshot does not see.
            ignores_isolation: !estate.es_crosscheck_snapshot.is_null(),
            nested: Nested::default(),
        })
    })
}

/// Whether a predicate lock is taken on the row that the scan finds, which needs all its columns.
fn locks_found_row(plan: &Plan) -> bool {
    plan.index.is_some() && xact::is_serializable()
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
        lake: &Lake,
    ) -> Result<bool> {
        // SAFETY: the scan slot has the table's row type, and is cleared before the scan's memory is freed.
        unsafe {
            let memory = (*node.ps.state).es_query_cxt;
            let one_row = Order { keys: &[], first_batch: 1 };
            let open =
                |request: Request| ColdScan::sorted(lake, &Request { needs: &|_| false, ..request }, one_row, memory);
            let mut scan = with_request((node, plan), (conditions, true), open);
            self.lacks_lock = scan.next(node.ss_ScanTupleSlot)?.is_none();
            pg_sys::ExecClearTuple(node.ss_ScanTupleSlot);
            scan.close();
        }
        if self.lacks_lock { Ok(false) } else { lake.lock_rows().map(|()| true) }
    }

    /// Takes the lock after the statement has started. Returns false if there is no row to change.
    unsafe fn lock_late(&mut self, (node, plan): (&ScanState, &Plan), lake: &Lake) -> Result<bool> {
        // SAFETY: the node is running.
        unsafe {
            if lake.locks_late() && !self.lock_if_matched((node, plan), &self.conditions.clone(), lake)? {
                return Ok(false);
            }
            lake.lock_rows()?;
            self.lacks_lock = false;
            self.reads_latest = !xact::uses_transaction_snapshot() && !lake.is_seen_by((*node.ps.state).es_snapshot)?;
            match self.reads_latest && !(plan.is_only_a_page && lake.locks_late()) {
                true => {
                    Err(joint::serialization_failure("The statement found cold rows to change after it had started."))
                }
                false => Ok(true),
            }
        }
    }

    unsafe fn start(&mut self, (node, plan): (&ScanState, &Plan), heap: &HeapRows) -> Result<Phase> {
        if plan.has_only_hot_rows || heap.has_null_key || heap.has_found_key {
            return Ok(Phase::Done);
        }
        // SAFETY: the node is running, and its executor's memory outlives the scan.
        unsafe {
            let (table, estate) = (node.ss_currentRelation, node.ps.state);
            let (snapshot, memory) = ((*estate).es_snapshot, (*estate).es_query_cxt);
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
            let key = heap.key(lake.own_changes()).filter(|_| may_remember);
            if let Some(id) = key.as_deref().and_then(old_rows::by_key) {
                let is_live = cold_row::is_visible(&lake, id, snapshot);
                return Ok(if is_live { Phase::Remembered(lake.table, id) } else { Phase::Done });
            }
            if self.lacks_lock && !self.lock_late((node, plan), &lake)? {
                return Ok(Phase::Done);
            }
            let mut nested = self.nested.clone();
            if let Some(sets_count) = self.deletes_all.take() {
                nested.excluded = with_request((node, plan), (&self.conditions, true), |request| {
                    let request = Request { needs: &|_| false, nested: nested.clone(), ..request };
                    ColdScan::open(&lake, &request, memory).whole_files()
                })?;
                let deleted = whole_files::delete(table, &lake, &mut nested.excluded, &*estate)?;
                (*estate).es_processed += if sets_count { deleted } else { 0 };
            }
            let open = |conditions: &[*mut pg_sys::Node], first_batch| {
                with_request((node, plan), (conditions, true), |request| {
                    let (request, order) =
                        (Request { nested: nested.clone(), ..request }, Order { keys: &plan.order, first_batch });
                    if !self.reads_latest {
                        return ColdScan::sorted(&lake, &request, order, memory);
                    }
                    xact::with_newest_snapshot(|latest| {
                        (*latest).curcid = (*snapshot).curcid;
                        ColdScan::sorted(&lake, &Request { snapshot: latest, ..request }, order, memory)
                    })
                })
            };
            let whole_batch =
                |conditions: &[_]| open(conditions, if plan.order.is_empty() { 0 } else { Order::LARGEST_BATCH });
            if let Some(batches) = &mut self.batches
                && let Some(rows) = batches.rows((node, node.ss_ScanTupleSlot), &self.conditions, whole_batch)?
            {
                return Ok(Phase::Batched(rows.into_iter()));
            }
            Ok(Phase::Scan(Box::new(open(&self.conditions, plan.first_batch)), key))
        }
    }

    /// Stores the next row in a slot, and returns its ID. It may overwrite the node's scan slot.
    ///
    /// # Safety
    /// The node is running and has this plan, and the slot has its row type.
    pub unsafe fn next(
        &mut self,
        (node, plan): (&ScanState, &Plan),
        heap: &HeapRows,
        slot: *mut TupleTableSlot,
    ) -> Result<Option<u64>> {
        // SAFETY: the rows of a batch have the slot's row type, and live until the next batch.
        let found = unsafe {
            if !self.has_started() {
                self.phase = self.start((node, plan), heap)?;
            }
            match &mut self.phase {
                Phase::Scan(scan, _) => scan.next(slot)?,
                Phase::Batched(rows) => rows.next().map(|(id, row)| {
                    pg_sys::ExecForceStoreHeapTuple(row, slot, false);
                    ((*slot).tts_tid, (*slot).tts_tableOid) = ((*row).t_self, (*row).t_tableOid);
                    id
                }),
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
                if let Phase::Scan(_, key) = &mut self.phase {
                    key.take().into_iter().for_each(|key| old_rows::remember_key(key, id));
                }
            }
            Ok(())
        }
    }

    /// # Safety
    /// The node is initialized and has this plan, and `output` is the argument of an EXPLAIN callback.
    pub unsafe fn explain(&self, (node, plan): (&ScanState, &Plan), output: *mut pg_sys::ExplainState) {
        let order = Order { keys: &plan.order, first_batch: plan.first_batch };
        // SAFETY: the node has its table open.
        unsafe {
            if let Ok(Some(lake)) = Lake::of(node.ss_currentRelation) {
                let explain = |request: Request| ColdScan::explain(&lake, &request, order, output);
                with_request((node, plan), (&self.conditions, false), explain);
            }
        }
    }
}
