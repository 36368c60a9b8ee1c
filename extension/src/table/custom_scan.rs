//! The scan of a real table that a statement changes, locks, reads by key or reads under row security. It returns the heap
//! part and then the cold rows, with their TIDs. The node itself evaluates all conditions; those that it passes to the
//! engine only save work.

use std::{ffi::CStr, ptr::null_mut, rc::Rc};

use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, CustomScanState, NodeTag as Tag, TupleTableSlot},
};
use serde::{Deserialize, Serialize};

use super::{
    cold_row,
    cold_scan::{ColdScan, Request},
    hot_paths,
    lake::Lake,
    old_rows, serializable, statement, whole_files,
};
use crate::{
    catalog::table_changes,
    convert::target::targets,
    delta::{bulk::View, heap_part},
    error::OrRaise,
    fdw::{self, JoinSide, Nested},
    pg::{catalog, compat, executor::ExecScan, expressions, io, node, xact},
    scan::{explain::Explain, plan, verification},
    txn::{joint, row_sender::ModifyKind},
};

pub const NAME: &CStr = verification::TABLE_SCAN;

/// A table of callbacks in a static.
pub struct Methods<T>(pub T);
// SAFETY: the tables are never changed, and a backend has a single thread.
unsafe impl<T> Sync for Methods<T> {}

/// The private data of the plan node. Its expressions are the operands of `operators`, and then the engine's conditions.
#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub attributes: Vec<i16>,
    /// The statement may change or lock the rows.
    pub is_for_write: bool,
    /// The executor may fetch the rows by TID.
    pub is_fetched_again: bool,
    pub has_only_hot_rows: bool,
    /// The unique index that finds the row in the heap part.
    pub index: Option<u32>,
    pub operators: Vec<u32>,
}

enum Phase {
    Start,
    Sequential(pg_sys::TableScanDesc),
    Index(pg_sys::IndexScanDesc),
    Child(*mut pg_sys::PlanState),
    Cold(ColdScan),
    Done,
}

struct State {
    plan: Plan,
    /// PostgreSQL's index scan of a hot tier.
    child: Option<*mut pg_sys::PlanState>,
    key_values: Vec<*mut pg_sys::ExprState>,
    /// Holds the values of the key during a scan. The node's own context is reset for each row.
    key_context: *mut pg_sys::ExprContext,
    /// The conditions for the engine, whose parameters are numbered like `parameters`.
    conditions: Vec<*mut pg_sys::Node>,
    parameters: Vec<(pg_sys::Oid, *mut pg_sys::ExprState)>,
    phase: Phase,
    has_found_key: bool,
    /// Identifies the current lookup, if its cold row may be remembered for later ones.
    key: Option<Vec<u8>>,
    nested: Nested,
    /// The statement has not taken the lock that changing cold rows requires, because it has found none so far.
    lacks_lock: bool,
    /// No cold row satisfies the conditions, whose parameters cannot change.
    has_no_cold_rows: bool,
    /// Nothing fetches a row after the next one has been returned.
    keeps_only_current: bool,
    /// Set if the statement deletes every row that satisfies `conditions`, and needs no values. It tells whether those rows
    /// count as the statement's.
    deletes_all: Option<bool>,
    uses_xmax: bool,
    /// The number of rows that the engine has returned, for EXPLAIN.
    cold_rows: u64,
}

#[repr(C)]
struct Node {
    base: CustomScanState,
    /// The executor's memory context owns the state.
    state: *mut State,
}

static SCAN_METHODS: Methods<pg_sys::CustomScanMethods> =
    Methods(pg_sys::CustomScanMethods { CustomName: NAME.as_ptr(), CreateCustomScanState: Some(create) });

static EXEC_METHODS: Methods<pg_sys::CustomExecMethods> = Methods(pg_sys::CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(explain),
    // SAFETY: a null pointer stands for a missing callback.
    ..unsafe { std::mem::zeroed() }
});

pub fn methods() -> *const pg_sys::CustomScanMethods {
    &raw const SCAN_METHODS.0
}

/// # Safety
/// The lists hold expressions on the range table entry `relid`.
pub unsafe fn node(
    relid: pg_sys::Index,
    targets: *mut pg_sys::List,
    quals: *mut pg_sys::List,
    private: &Plan,
    expressions: *mut pg_sys::List,
) -> *mut pg_sys::Plan {
    // SAFETY: the node is new.
    unsafe {
        let scan: *mut pg_sys::CustomScan = node::make(Tag::T_CustomScan);
        ((*scan).scan.scanrelid, (*scan).scan.plan.targetlist, (*scan).scan.plan.qual) = (relid, targets, quals);
        ((*scan).methods, (*scan).flags) = (methods(), pg_sys::CUSTOMPATH_SUPPORT_PROJECTION);
        ((*scan).custom_private, (*scan).custom_exprs) = (plan::pack(private), expressions);
        scan.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the struct begins with the node that the tag names.
    unsafe {
        let node: *mut Node = node::make(Tag::T_CustomScanState);
        ((*node).base.methods, (*node).base.slotOps) =
            (&raw const EXEC_METHODS.0, &raw const pg_sys::TTSOpsBufferHeapTuple);
        node.cast()
    }
}

unsafe fn state<'a>(node: *mut CustomScanState) -> &'a mut State {
    // SAFETY: `create` has allocated the node, and `begin` its state.
    unsafe { &mut *(*node.cast::<Node>()).state }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: the executor has opened the table. The conditions are copied before they are changed.
    unsafe {
        let (planned, parent) = ((*node).ss.ps.plan.cast::<pg_sys::CustomScan>(), &raw mut (*node).ss.ps);
        let plan: Plan = plan::unpack((*planned).custom_private);
        let mut key_values = node::members::<pg_sys::Node>(node::copy((*planned).custom_exprs));
        let conditions = key_values.split_off(plan.operators.len());
        let key_values = key_values.into_iter().map(|value| pg_sys::ExecInitExpr(value.cast(), parent)).collect();
        let (mut parameters, is_constant) =
            (Vec::new(), !expressions::comes_from_nodes(node::list(conditions.clone()).cast()));
        node::walk(node::list(conditions.clone()).cast(), &mut |found, _| {
            if let Some(parameter) = node::cast::<pg_sys::Param, _>(found, Tag::T_Param) {
                parameters.push(((*parameter).paramtype, pg_sys::ExecInitExpr(node::copy(parameter).cast(), parent)));
                ((*parameter).paramkind, (*parameter).paramid) =
                    (pg_sys::ParamKind::PARAM_EXTERN, parameters.len() as i32);
            }
            node::Step::Into
        });
        let nested = Nested { is_for_write: plan.is_for_write, ..Nested::default() };
        let key_context = pg_sys::CreateExprContext(estate);
        let child =
            node::members((*planned).custom_plans).first().map(|child| pg_sys::ExecInitNode(*child, estate, flags));
        (*node).custom_ps = node::list(child);
        let mut state = State {
            plan,
            child,
            key_values,
            key_context,
            conditions,
            parameters,
            phase: Phase::Start,
            has_found_key: false,
            key: None,
            nested,
            lacks_lock: false,
            has_no_cold_rows: false,
            keeps_only_current: false,
            deletes_all: None,
            uses_xmax: [(*planned).scan.plan.targetlist, (*planned).scan.plan.qual].into_iter().any(|it| has_xmax(it)),
            cold_rows: 0,
        };
        // If this waits for a lock, the ExecutorStart hook restarts the statement with a new snapshot.
        if flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 == 0
            && let Some(lake) = Lake::of((*node).ss.ss_currentRelation).or_raise()
        {
            let is_for_write = state.plan.is_for_write;
            state.lacks_lock = is_for_write && lake.locks_late() && !lake.holds_rows();
            // EvalPlanQual initializes all scans again, but may run none of them.
            if state.lacks_lock && is_constant && (*estate).es_epq_active.is_null() {
                state.has_no_cold_rows = !state.lock_if_matched(&(*node).ss, &lake);
            } else if is_for_write && !state.lacks_lock {
                lake.lock_rows().or_raise();
            }
            state.nested.view = View::new(Some(lake.delta), (*(*estate).es_snapshot).curcid, is_for_write).or_raise();
        }
        (*node.cast::<Node>()).state = PgMemoryContexts::For((*estate).es_query_cxt).leak_and_drop_on_delete(state);
    }
}

unsafe fn has_xmax(expressions: *mut pg_sys::List) -> bool {
    // SAFETY: the list holds expressions.
    unsafe {
        node::walk(expressions.cast(), &mut |found, _| match node::cast::<pg_sys::Var, _>(found, Tag::T_Var) {
            Some(var) if i32::from((*var).varattno) == pg_sys::MaxTransactionIdAttributeNumber => node::Step::Found,
            _ => node::Step::Into,
        })
    }
}

/// Returns the state of a node if it is this scan.
unsafe fn of_node<'a>(plan: *mut pg_sys::PlanState) -> Option<&'a mut State> {
    // SAFETY: the tag is checked before the cast, and the methods identify the provider.
    unsafe {
        let node = node::cast::<CustomScanState, _>(plan, Tag::T_CustomScanState)?;
        std::ptr::eq((*node).methods, &raw const EXEC_METHODS.0).then(|| state(node))
    }
}

unsafe fn join_side<'a>(plan: *mut pg_sys::PlanState) -> Option<JoinSide<'a>> {
    // SAFETY: the node is null or initialized, and this scan has its table open.
    unsafe {
        let Some(state) = of_node(plan) else { return fdw::join_side(plan) };
        let table = (*plan.cast::<pg_sys::ScanState>()).ss_currentRelation;
        let lake = Lake::of(table).or_raise().filter(|lake| !table_changes::is_changing(lake.table))?;
        let is_plain = |name: &str| {
            let number = catalog::column_number(lake.foreign_table, CStr::from_ptr(node::c_string(name)));
            number.is_some_and(|number| !catalog::is_nested(lake.foreign_table, number))
        };
        let columns = targets(table, |_| true).or_raise().into_iter().filter(|column| is_plain(&column.name));
        let columns = columns.map(|column| (column.attribute, column.name, column.ty)).collect();
        Some(JoinSide { columns, keys: &mut state.nested.join_keys })
    }
}

/// Tells the scans below a ModifyTable node what it needs of them. `is_alone` is set if the statement has no other such node.
///
/// # Safety
/// The node is initialized and has not started.
pub(super) unsafe fn prepare_source(writer: *mut pg_sys::ModifyTableState, is_alone: bool) {
    // SAFETY: the node has a subplan and at least one result relation, which is open.
    unsafe {
        let (source, target) = ((*writer).ps.lefttree, &*(*writer).resultRelInfo);
        let (table, triggers) = (target.ri_RelationDesc, target.ri_TrigDesc.as_ref());
        // The wrapper does this for the statements that change a foreign table.
        if target.ri_FdwRoutine.is_null() {
            fdw::collect_join_keys(source, join_side);
        }
        let Some(state) = of_node(source).filter(|state| state.plan.is_for_write) else { return };
        if (*writer).mt_nrels != 1 || (*source.cast::<pg_sys::ScanState>()).ss_currentRelation != table {
            return;
        }
        let is_delete = (*writer).operation == pg_sys::CmdType::CMD_DELETE;
        // A lookup remembers its row for later ones, and a row that moves to another partition fires other triggers.
        state.keeps_only_current = state.plan.index.is_none()
            && (is_delete || !(*(*table).rd_rel).relispartition)
            && triggers.is_none_or(|triggers| !triggers.trig_update_after_row && !triggers.trig_delete_after_row);
        let needs_no_values = is_delete
            && is_alone
            && state.keeps_only_current
            && target.ri_projectReturning.is_null()
            && (*writer).mt_transition_capture.is_null()
            && triggers.is_none_or(|triggers| !triggers.trig_delete_before_row)
            && node::members::<pg_sys::Node>((*(*source).plan).qual).len() == state.conditions.len()
            && (*(*writer).ps.state).es_crosscheck_snapshot.is_null()
            && !xact::is_serializable()
            && statement::can_bypass_heap(table, ModifyKind::Delete);
        state.deletes_all = needs_no_values.then_some((*writer).canSetTag);
    }
}

impl State {
    fn switch_to(&mut self, phase: Phase) {
        // SAFETY: each scan was begun when its phase was entered, and is ended once.
        unsafe {
            match std::mem::replace(&mut self.phase, phase) {
                Phase::Sequential(scan) => pg_sys::heap_endscan(scan),
                Phase::Index(scan) => {
                    let index = (*scan).indexRelation;
                    pg_sys::index_endscan(scan);
                    pg_sys::index_close(index, pg_sys::NoLock as i32);
                }
                Phase::Cold(scan) => scan.close(),
                Phase::Start | Phase::Child(_) | Phase::Done => {}
            }
        }
    }

    unsafe fn begin_heap_part(&mut self, node: &pg_sys::ScanState) -> Phase {
        // SAFETY: the table is open, and the plan has an operator and a value for each key column of its index.
        unsafe {
            let (table, snapshot) = (node.ss_currentRelation, (*node.ps.state).es_snapshot);
            (self.has_found_key, self.key) = (false, None);
            let Some(index) = self.plan.index else {
                let sequential = || {
                    serializable::read(table, null_mut(), snapshot);
                    Phase::Sequential(heap_part::begin_scan(table, snapshot, &mut []))
                };
                return self.child.map_or_else(sequential, Phase::Child);
            };
            let memory = (*self.key_context).ecxt_per_tuple_memory;
            pg_sys::MemoryContextReset(memory);
            let evaluate = |value: &*mut pg_sys::ExprState| expressions::evaluate(*value, self.key_context);
            let values: Vec<_> =
                PgMemoryContexts::For(memory).switch_to(|_| self.key_values.iter().map(evaluate).collect());
            if values.iter().any(|(_, is_null)| *is_null) {
                return Phase::Done;
            }
            let index = pg_sys::index_open(index.into(), pg_sys::AccessShareLock as i32);
            let mut keys = vec![pg_sys::ScanKeyData::default(); values.len()];
            let mut operands = vec![(pg_sys::OIDOID, Some((*index).rd_id.into()))];
            for (at, key) in keys.iter_mut().enumerate() {
                let (operator, mut left, mut right) =
                    (self.plan.operators[at].into(), pg_sys::InvalidOid, pg_sys::InvalidOid);
                pg_sys::op_input_types(operator, &raw mut left, &raw mut right);
                let (column, equals) = (at as i16 + 1, pg_sys::BTEqualStrategyNumber as u16);
                let (collation, function) = (*(*index).rd_indcollation.add(at), pg_sys::get_opcode(operator));
                pg_sys::ScanKeyEntryInitialize(key, 0, column, equals, right, collation, function, values[at].0);
                operands.extend([(pg_sys::OIDOID, Some(right.into())), (right, Some(values[at].0))]);
            }
            // The lock of a write keeps the lake as it is, but a check with a newer snapshot may see more of it.
            if self.plan.is_for_write && (*node.ps.state).es_crosscheck_snapshot.is_null() && !xact::is_serializable() {
                self.key = Some(io::image(operands.into_iter()));
            }
            let scan = compat::index_beginscan(table, index, snapshot, keys.len() as i32);
            pg_sys::index_rescan(scan, keys.as_mut_ptr(), keys.len() as i32, null_mut(), 0);
            Phase::Index(scan)
        }
    }

    /// Describes the scan with the current values of its parameters. The caller frees their list.
    unsafe fn request(&self, node: &pg_sys::ScanState) -> Request<'_> {
        // SAFETY: the list has room for each parameter. The planner copies the values, because they are marked as constant.
        unsafe {
            let (table, estate) = (node.ss_currentRelation, &*node.ps.state);
            if self.plan.index.is_none() {
                serializable::read(table, null_mut(), estate.es_snapshot);
            }
            let parameters = pg_sys::makeParamList(self.parameters.len() as i32);
            for (slot, (ptype, value)) in
                (*parameters).params.as_mut_slice(self.parameters.len()).iter_mut().zip(&self.parameters)
            {
                let (value, isnull) = expressions::evaluate(*value, node.ps.ps_ExprContext);
                *slot =
                    pg_sys::ParamExternData { value, isnull, pflags: pg_sys::PARAM_FLAG_CONST as u16, ptype: *ptype };
            }
            Request {
                descriptor: (*table).rd_att,
                needs: &|_| false,
                conditions: &self.conditions,
                parameters,
                snapshot: estate.es_snapshot,
                // Foreign keys look for rows that the transaction's snapshot does not see.
                ignores_isolation: !estate.es_crosscheck_snapshot.is_null(),
                nested: self.nested.clone(),
            }
        }
    }

    /// Takes the table's write lock if the snapshot has a cold row that satisfies the conditions, and returns whether it did.
    unsafe fn lock_if_matched(&mut self, node: &pg_sys::ScanState, lake: &Lake) -> bool {
        // SAFETY: the scan slot has the table's row type, and is cleared before the scan's memory is freed.
        unsafe {
            let request = Request { nested: Nested::default(), ..self.request(node) };
            let mut scan = ColdScan::open(lake, &request, (*node.ps.state).es_query_cxt);
            pg_sys::pfree(request.parameters.cast());
            self.lacks_lock = scan.next(node.ss_ScanTupleSlot).or_raise().is_none();
            pg_sys::ExecClearTuple(node.ss_ScanTupleSlot);
            scan.close();
        }
        if !self.lacks_lock {
            lake.lock_rows().or_raise();
        }
        !self.lacks_lock
    }

    /// Whether a predicate lock is taken on the row that the scan finds, which needs all its columns.
    fn locks_found_row(&self) -> bool {
        self.plan.index.is_some() && xact::is_serializable()
    }

    /// Runs when the scan slot has received a cold row.
    unsafe fn found_cold_row(&self, node: &pg_sys::ScanState, id: u64) {
        // SAFETY: the node is running, and its slot owns the row.
        unsafe {
            let (table, slot, snapshot) =
                (node.ss_currentRelation, node.ss_ScanTupleSlot, (*node.ps.state).es_snapshot);
            if self.locks_found_row() {
                serializable::read(table, slot, snapshot);
            }
            if let Some(lake) = self.uses_xmax.then(|| Lake::of(table).or_raise()).flatten() {
                cold_row::set_xmax(slot, cold_row::xmax(&lake, id, snapshot));
            }
        }
    }

    unsafe fn begin_cold_rows(&mut self, node: &pg_sys::ScanState, lake: Rc<Lake>) -> Phase {
        // SAFETY: the node is running, and its executor's memory outlives the scan.
        unsafe {
            let (table, estate) = (node.ss_currentRelation, &mut *node.ps.state);
            let is_late = self.lacks_lock;
            if self.has_no_cold_rows || (is_late && !self.lock_if_matched(node, &lake)) {
                return Phase::Done;
            }
            if is_late && !xact::uses_transaction_snapshot() && !lake.is_seen_by(estate.es_snapshot).or_raise() {
                joint::serialization_failure("The statement found cold rows to change after it had started.").raise();
            }
            let deletes_all = self.deletes_all.take();
            let mut request = self.request(node);
            if let Some(sets_count) = deletes_all {
                request.nested.excluded = ColdScan::open(&lake, &request, estate.es_query_cxt).whole_files().or_raise();
                let deleted = whole_files::delete(table, &lake, &mut request.nested.excluded, estate).or_raise();
                estate.es_processed += if sets_count { deleted } else { 0 };
            }
            let needs = |attribute| self.locks_found_row() || self.plan.attributes.binary_search(&attribute).is_ok();
            request.needs = &needs;
            let scan = ColdScan::open(&lake, &request, estate.es_query_cxt);
            pg_sys::pfree(request.parameters.cast());
            Phase::Cold(scan)
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn next(node: *mut pg_sys::ScanState) -> *mut TupleTableSlot {
    let forward = pg_sys::ScanDirection::ForwardScanDirection;
    // SAFETY: `begin` has initialized the node, whose slot can hold a heap tuple in a buffer.
    unsafe {
        let (state, slot) = (state(node.cast()), (*node).ss_ScanTupleSlot);
        loop {
            let is_found = match &mut state.phase {
                Phase::Start => {
                    state.phase = state.begin_heap_part(&*node);
                    continue;
                }
                Phase::Sequential(scan) => match pg_sys::heap_getnextslot(*scan, forward, slot) {
                    true if state.nested.view.has_original((*slot).tts_tid) => continue,
                    is_found => is_found,
                },
                Phase::Index(scan) => {
                    let is_found = pg_sys::index_getnext_slot(*scan, forward, slot);
                    state.has_found_key |= is_found;
                    is_found
                }
                Phase::Child(child) => hot_paths::next(*child, slot),
                Phase::Cold(scan) => {
                    let found = scan.next(slot).or_raise().inspect(|_| state.cold_rows += 1);
                    match found.inspect(|id| state.found_cold_row(&*node, *id)) {
                        Some(id) if state.keeps_only_current => old_rows::set_current(node as usize, Some((id, slot))),
                        Some(id) if state.plan.is_fetched_again => {
                            old_rows::remember(id, slot, state.plan.is_for_write).or_raise();
                            state.key.take().into_iter().for_each(|key| old_rows::remember_key(key, id));
                        }
                        Some(_) => {}
                        None => state.switch_to(Phase::Done),
                    }
                    return slot;
                }
                Phase::Done => return pg_sys::ExecClearTuple(slot),
            };
            if is_found {
                return slot;
            }
            state.switch_to(Phase::Done);
            // A transaction snapshot can see a row that was deleted since, beside the transaction's own row with that key.
            if (!state.has_found_key || xact::uses_transaction_snapshot())
                && !state.plan.has_only_hot_rows
                && let Some(lake) = Lake::of((*node).ss_currentRelation).or_raise()
            {
                state.key.iter_mut().for_each(|key| key.extend(lake.own_changes().to_le_bytes()));
                let known = state.key.as_deref().and_then(old_rows::by_key);
                if let Some(id) = known.filter(|id| cold_row::is_visible(&lake, *id, (*(*node).ps.state).es_snapshot)) {
                    old_rows::fetch(lake.table, id, slot).or_raise();
                    state.found_cold_row(&*node, id);
                    return slot;
                }
                state.phase = state.begin_cold_rows(&*node, lake);
            }
        }
    }
}

unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    unsafe extern "C-unwind" fn recheck(_node: *mut pg_sys::ScanState, _row: *mut TupleTableSlot) -> bool {
        true
    }
    // SAFETY: the node begins with a scan state.
    unsafe { ExecScan(node.cast(), Some(next), Some(recheck)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    unsafe {
        state(node).switch_to(Phase::Start);
        if let Some(child) = state(node).child {
            pg_sys::UpdateChangedParamSet(child, (*node).ss.ps.chgParam);
            pg_sys::ExecReScan(child);
        }
        pg_sys::ExecScanReScan(node.cast());
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    unsafe {
        state(node).switch_to(Phase::Done);
        old_rows::set_current(node as usize, None);
        state(node).child.into_iter().for_each(|child| pg_sys::ExecEndNode(child));
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(
    node: *mut CustomScanState,
    _ancestors: *mut pg_sys::List,
    es: *mut pg_sys::ExplainState,
) {
    // SAFETY: EXPLAIN passes its state and an initialized node.
    unsafe {
        let (state, out) = (state(node), Explain::new(es));
        if let Some(index) = state.plan.index {
            out.text(c"Key", &catalog::schema_and_name(index.into()).1);
        }
        if state.plan.has_only_hot_rows {
            return out.text(c"Tier", "hot");
        }
        if let Ok(Some(lake)) = Lake::of((*node).ss.ss_currentRelation) {
            let request = Request {
                descriptor: (*(*node).ss.ss_currentRelation).rd_att,
                needs: &|attribute| state.plan.attributes.binary_search(&attribute).is_ok(),
                conditions: &state.conditions,
                parameters: null_mut(),
                snapshot: (*(*node).ss.ps.state).es_snapshot,
                ignores_isolation: false,
                nested: Nested::default(),
            };
            ColdScan::explain(&lake, &request, es);
        }
        if (*es).analyze {
            out.number(c"Engine Rows", state.cold_rows);
        }
    }
}
