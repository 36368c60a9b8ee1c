//! Reads the heap part for the scan: by a unique key, through PostgreSQL's index scan, or sequentially.

use std::ptr::null_mut;

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, ScanState},
};

use super::plan::Plan;
use crate::{
    delta::{bulk::View, heap_part, stand_ins},
    pg::{compat, expressions, index, node, xact},
    table::{access::old_rows, plan::hot_paths, serializable},
};

enum Phase {
    Start,
    Sequential(pg_sys::TableScanDesc),
    Index,
    Child(*mut pg_sys::PlanState),
    Done,
}

/// A search in a unique index. Its scan stays open for the next key.
struct Lookup {
    index: pg_sys::Oid,
    operands: Vec<(pg_sys::Oid, *mut pg_sys::ExprState)>,
    /// Holds the values of the key during a scan. The node's own context is reset for each row.
    context: *mut pg_sys::ExprContext,
    keys: Vec<pg_sys::ScanKeyData>,
    scan: pg_sys::IndexScanDesc,
    /// The keys are unique in the statement's snapshot too. It may see duplicates that were removed before the index was built.
    is_unique: bool,
}

pub struct HeapRows {
    pub child: Option<*mut pg_sys::PlanState>,
    /// A costly condition that the child has applied already.
    pub applied: Option<*mut pg_sys::Node>,
    lookup: Option<Lookup>,
    /// The conditions that may be evaluated early, compiled at their first use.
    filter: Option<*mut pg_sys::ExprState>,
    phase: Phase,
    /// No cold row can have the key, because the heap part has it.
    pub has_found_key: bool,
    /// A value of the key is NULL, so no row of either part matches.
    pub has_null_key: bool,
}

impl Lookup {
    /// Returns false if a value is NULL.
    unsafe fn start(&mut self, node: &ScanState) -> bool {
        // SAFETY: the table is open, and there is an operator and a value for each key column of its index.
        unsafe {
            if self.scan.is_null() {
                let index = pg_sys::index_open(self.index, pg_sys::AccessShareLock as i32);
                for (at, (operator, _)) in self.operands.iter().enumerate() {
                    let (mut left, mut right) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
                    pg_sys::op_input_types(*operator, &raw mut left, &raw mut right);
                    let (column, equals) = (at as i16 + 1, pg_sys::BTEqualStrategyNumber as u16);
                    let (collation, function) = (*(*index).rd_indcollation.add(at), pg_sys::get_opcode(*operator));
                    let key = &raw mut self.keys[at];
                    pg_sys::ScanKeyEntryInitialize(key, 0, column, equals, right, collation, function, 0.into());
                }
                let (table, snapshot) = (node.ss_currentRelation, (*node.ps.state).es_snapshot);
                self.scan = compat::index_beginscan(table, index, snapshot, self.keys.len() as i32);
                self.is_unique = !index::is_newer_than(index, snapshot);
            }
            let memory = (*self.context).ecxt_per_tuple_memory;
            pg_sys::MemoryContextReset(memory);
            for (key, (_, value)) in self.keys.iter_mut().zip(&self.operands) {
                match PgMemoryContexts::For(memory).switch_to(|_| expressions::evaluate(*value, self.context)) {
                    (value, false) => key.sk_argument = value,
                    (_, true) => return false,
                }
            }
            pg_sys::index_rescan(self.scan, self.keys.as_mut_ptr(), self.keys.len() as i32, null_mut(), 0);
            true
        }
    }
}

/// Whether this transaction has written a row of the heap part.
unsafe fn is_own(row: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the slot has a stored tuple.
    unsafe {
        let header = (*pg_sys::ExecFetchSlotHeapTuple(row, false, null_mut())).t_data;
        pg_sys::TransactionIdIsCurrentTransactionId((*header).t_choice.t_heap.t_xmin)
    }
}

impl HeapRows {
    /// # Safety
    /// The node is being initialized, and has this plan.
    pub unsafe fn new(
        node: *mut ScanState,
        plan: &Plan,
        key_values: Vec<*mut pg_sys::Node>,
        child: Option<*mut pg_sys::PlanState>,
    ) -> Self {
        // SAFETY: the values are expressions of the node's plan.
        let lookup = plan.index.map(|index| unsafe {
            let values = key_values.into_iter().map(|value| pg_sys::ExecInitExpr(value.cast(), node.cast()));
            Lookup {
                index: index.into(),
                operands: plan.operators.iter().map(|operator| (*operator).into()).zip(values).collect(),
                context: pg_sys::CreateExprContext((*node).ps.state),
                keys: vec![pg_sys::ScanKeyData::default(); plan.operators.len()],
                scan: null_mut(),
                is_unique: false,
            }
        });
        Self {
            child,
            applied: None,
            lookup,
            filter: None,
            phase: Phase::Start,
            has_found_key: false,
            has_null_key: false,
        }
    }

    fn switch_to(&mut self, phase: Phase) {
        if let Phase::Sequential(scan) = std::mem::replace(&mut self.phase, phase) {
            // SAFETY: the scan was begun when its phase was entered, and is ended once.
            unsafe { pg_sys::heap_endscan(scan) };
        }
    }

    unsafe fn start(&mut self, node: &ScanState) -> Phase {
        // SAFETY: the node has its table open, and its snapshot is registered.
        unsafe {
            let (table, snapshot) = (node.ss_currentRelation, (*node.ps.state).es_snapshot);
            match (&mut self.lookup, self.child) {
                (Some(lookup), _) => {
                    (self.has_found_key, self.has_null_key) = (false, !lookup.start(node));
                    if self.has_null_key { Phase::Done } else { Phase::Index }
                }
                (None, Some(child)) => Phase::Child(child),
                (None, None) => {
                    serializable::read(table, null_mut(), snapshot);
                    Phase::Sequential(heap_part::begin_scan(table, snapshot, &mut []))
                }
            }
        }
    }

    /// Returns the next row, which is in the scan slot of the node or of its child.
    ///
    /// # Safety
    /// The node is initialized, and its slot can hold a heap tuple in a buffer.
    pub unsafe fn next(&mut self, node: &ScanState, view: &View) -> Option<*mut pg_sys::TupleTableSlot> {
        let (slot, forward) = (node.ss_ScanTupleSlot, pg_sys::ScanDirection::ForwardScanDirection);
        // SAFETY: each scan was begun when its phase was entered.
        let found = unsafe {
            if matches!(self.phase, Phase::Start) {
                self.phase = self.start(node);
            }
            match self.phase {
                Phase::Sequential(scan) => {
                    std::iter::from_fn(|| pg_sys::heap_getnextslot(scan, forward, slot).then_some(slot))
                        .find(|row| !view.has_original((**row).tts_tid) && !stand_ins::hide(*row, (*scan).rs_snapshot))
                }
                Phase::Index => {
                    let lookup = self.lookup.as_ref()?;
                    let is_found = pg_sys::index_getnext_slot(lookup.scan, forward, slot);
                    // A transaction snapshot can see a row that was deleted since, beside its own row with that key.
                    self.has_found_key |=
                        is_found && lookup.is_unique && !(xact::uses_transaction_snapshot() && is_own(slot));
                    is_found.then_some(slot)
                }
                Phase::Child(child) => pg_sys::ffi::pg_guard_ffi_boundary(|| hot_paths::next(child)),
                Phase::Start | Phase::Done => None,
            }
        };
        if found.is_none() {
            self.switch_to(Phase::Done);
        }
        found
    }

    /// Returns the child if it has supplied the last row.
    pub fn running_child(&self) -> Option<*mut pg_sys::PlanState> {
        if let Phase::Child(child) = self.phase { Some(child) } else { None }
    }

    /// Whether a row satisfies the conditions that may be evaluated before the node's own test.
    ///
    /// # Safety
    /// The node is running and has this plan, and the slot has a row of its table.
    pub unsafe fn may_match(&mut self, (scan, plan): (&ScanState, &Plan), row: *mut pg_sys::TupleTableSlot) -> bool {
        // SAFETY: the conditions have no subplans, and their state lives as long as the executor.
        unsafe {
            let filter = *self.filter.get_or_insert_with(|| {
                PgMemoryContexts::For((*scan.ps.state).es_query_cxt).switch_to(|_| {
                    let open = plan.expressions(scan).1.into_iter().filter(|it| Some(*it) != self.applied);
                    pg_sys::ExecInitQual(node::list(open), (&raw const scan.ps).cast_mut())
                })
            });
            let context = scan.ps.ps_ExprContext;
            pg_sys::MemoryContextReset((*context).ecxt_per_tuple_memory);
            (*context).ecxt_scantuple = row;
            pg_sys::ExecQual(filter, context)
        }
    }

    /// Identifies the current lookup, if at most one cold row can match it.
    pub fn key(&self, own_changes: u32) -> Option<Vec<u8>> {
        let lookup = self.lookup.as_ref().filter(|lookup| lookup.is_unique)?;
        let values = lookup.keys.iter().map(|key| (key.sk_subtype, Some(key.sk_argument)));
        // SAFETY: each value has the right-hand type of its operator, and lives until the next lookup.
        Some(unsafe { old_rows::key_of(lookup.index, values, own_changes) })
    }

    /// # Safety
    /// The node is initialized.
    pub unsafe fn rewind(&mut self, node: &ScanState) {
        self.switch_to(Phase::Start);
        if let Some(child) = self.child {
            // SAFETY: the child is initialized too.
            unsafe {
                pg_sys::UpdateChangedParamSet(child, node.ps.chgParam);
                pg_sys::ExecReScan(child);
            }
        }
    }

    pub fn end(&mut self) {
        self.switch_to(Phase::Done);
        // SAFETY: the scans are open, and are ended once.
        unsafe {
            if let Some(scan) = self.lookup.take().and_then(|lookup| lookup.scan.as_mut()) {
                let index = scan.indexRelation;
                pg_sys::index_endscan(scan);
                pg_sys::index_close(index, pg_sys::NoLock as i32);
            }
            self.child.take().into_iter().for_each(|child| pg_sys::ExecEndNode(child));
        }
    }
}
