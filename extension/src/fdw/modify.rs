//! Execution of INSERT, UPDATE, DELETE and COPY FROM: each row goes to the lake ([`RowSender`]) or, on the write path
//! `wal`, to the relation's delta ([`crate::delta`]).

use std::{cell::RefCell, rc::Rc};

use pgrx::{PgList, PgMemoryContexts, pg_guard, pg_sys};

use super::{constraints, epq, modify_plan::ModifyPlan, scan};
use crate::{
    catalog::lake,
    convert::target::targets,
    delta::{self, Found, bulk},
    engine::{row_set::RowSet, rowid, session},
    error::{Error, OrRaise, Result},
    pg::{expressions, node, xact},
    scan::plan,
    txn::{
        self,
        pending::Pending,
        row_sender::{ModifyKind, RowSender, WritePlan},
    },
};

/// The state of one modification. The executor's memory context owns it.
pub struct Modify {
    plan: ModifyPlan,
    destination: Destination,
    /// The IDs of the rows changed so far, so that a row that matches twice is changed once, as in a heap table. All
    /// modifications of a relation in one statement share this set.
    seen: Rc<RefCell<RowSet>>,
    /// The rows of whole files that a DELETE has removed at once. This is `None` until its first row.
    removed: Option<RowSet>,
    ctid_attribute: i16,
    wholerow_attribute: i16,
    /// The node of an UPDATE or DELETE.
    node: *mut pg_sys::ModifyTableState,
    named: *mut constraints::NamedTarget,
}

/// Where the rows of a modification go.
enum Destination {
    /// `replaced` is the ID of the row that an UPDATE replaces next.
    Lake {
        rows: Rc<Pending>,
        replaced: Option<u64>,
    },
    Delta(Box<bulk::Statement>),
    Closed,
}

impl Modify {
    /// Skips a row that a concurrent transaction deleted, or changed so that it no longer meets the conditions.
    fn skip(&self, found: Found) -> *mut pg_sys::TupleTableSlot {
        if let Some(others) = self.plan.merge {
            others.check_skip(found == Found::Gone, &self.plan.relation);
        }
        std::ptr::null_mut()
    }

    /// Adds the row in `slot`.
    ///
    /// # Safety
    /// The slot has the foreign table's row type.
    unsafe fn add(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<()> {
        // SAFETY: the slot has the foreign table's row type.
        unsafe {
            match &mut self.destination {
                Destination::Delta(statement) => statement.add(slot),
                Destination::Lake { rows, replaced } => rows.add(|sender| {
                    if let Some(id) = replaced.take() {
                        sender.identify(id);
                    }
                    sender.add(slot)
                }),
                Destination::Closed => unreachable!("no row follows the end of the statement"),
            }
        }
    }

    /// Deletes the rows of the whole files that the scan has found, and returns them. They still pass through the
    /// executor if it has to return a constant for each.
    ///
    /// # Safety
    /// This is a running DELETE whose subplan has returned its first row.
    unsafe fn remove_whole_files(&mut self, is_returning: bool) -> Result<RowSet> {
        // SAFETY: the node and its subplan are initialized, and the scan is not running at the moment.
        let (node, files) = unsafe { (&*self.node, scan::whole_files_of((*self.node).ps.lefttree)) };
        let Some(files) = files.filter(|files| !files.rows.is_empty() && self.plan.merge.is_none()) else {
            return Ok(RowSet::default());
        };
        let mut removed = files.rows.clone();
        removed.remove_all(&self.seen.borrow());
        match &mut self.destination {
            Destination::Delta(statement) => removed = statement.delete_files(removed)?,
            Destination::Lake { rows, .. } => rows.add(|sender| {
                sender.whole_files.add_all(&removed);
                Ok(())
            })?,
            Destination::Closed => unreachable!("no row follows the end of the statement"),
        }
        self.seen.borrow_mut().add_all(&removed);
        if !is_returning {
            files.skip(&removed);
            // SAFETY: the executor state outlives its nodes.
            unsafe { (*node.ps.state).es_processed += if node.canSetTag { removed.len() } else { 0 } };
        }
        Ok(removed)
    }

    /// Completes the statement.
    fn finish(&mut self) -> Result<()> {
        match std::mem::replace(&mut self.destination, Destination::Closed) {
            Destination::Delta(statement) => statement.close()?,
            Destination::Lake { rows, .. } => rows.apply()?,
            Destination::Closed => {}
        }
        Ok(())
    }
}

/// Whether a node returns no rows because of a one-time filter that can be evaluated as the statement starts.
unsafe fn is_gated_off(node: *mut pg_sys::PlanState) -> bool {
    // SAFETY: the tag is checked before the cast; the condition was initialised for the node.
    unsafe {
        let Some(result) = node::cast::<pg_sys::ResultState, _>(node, pg_sys::NodeTag::T_ResultState) else {
            return false;
        };
        let (condition, plan) = ((*result).resconstantqual, (*result).ps.plan.cast::<pg_sys::Result>());
        let is_known = !condition.is_null() && !expressions::comes_from_nodes((*plan).resconstantqual);
        let holds = !is_known || expressions::evaluate(condition, (*result).ps.ps_ExprContext).0.value() != 0;
        !holds || is_gated_off((*result).ps.lefttree)
    }
}

/// Creates the state and takes the table's lock, before the statement reads anything.
unsafe fn start(
    info: *mut pg_sys::ResultRelInfo,
    estate: *mut pg_sys::EState,
    mut plan: ModifyPlan,
    lock: bool,
) -> &'static mut Modify {
    // SAFETY: the relation is open; the state is dropped with the executor's memory context.
    unsafe {
        txn::refuse_read_only(&plan.relation);
        let relation = (*info).ri_RelationDesc;
        let delta = delta::to_change((*relation).rd_id, &plan.table);
        if delta.is_none() {
            lake::require_configured().or_raise();
            session::with(|s| s.refuse_doomed()).or_raise();
            if lock && !plan.kind.uploads_before_lock() {
                txn::lock_to_change(&plan.table, &plan.relation).or_raise();
            }
        } else if plan.kind != ModifyKind::Insert {
            txn::lock_rows(&plan.table, &plan.relation).or_raise();
            // A drain sends the whole new row, so the columns that the statement leaves alone count towards its size.
            plan.columns = targets(relation, |_| true).or_raise();
        }
        let mut context = PgMemoryContexts::For((*estate).es_query_cxt);
        let named = constraints::named(info, estate, &plan.relation);
        let ModifyPlan { table, relation: name, kind, columns, .. } = plan.clone();
        let write = WritePlan { table, relation: name, kind, columns };
        // COPY has no plan, and does not set the executor's command ID.
        let current = xact::writing_command();
        let command = if (*estate).es_plannedstmt.is_null() { current } else { (*estate).es_output_cid };
        let destination = match delta {
            Some(delta) => {
                Destination::Delta(context.switch_to(|_| bulk::Statement::open(relation, delta, write, command)).into())
            }
            None => Destination::Lake { rows: Pending::register(RowSender::new(write), command), replaced: None },
        };
        let state = Modify {
            plan,
            destination,
            seen: Rc::default(),
            removed: None,
            ctid_attribute: 0,
            wholerow_attribute: 0,
            node: std::ptr::null_mut(),
            named,
        };
        let state = context.leak_and_drop_on_delete(state);
        (*info).ri_FdwState = state.cast();
        &mut *state
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin(
    mtstate: *mut pg_sys::ModifyTableState,
    info: *mut pg_sys::ResultRelInfo,
    fdw_private: *mut pg_sys::List,
    _subplan_index: i32,
    eflags: i32,
) {
    if eflags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 != 0 {
        return;
    }
    // SAFETY: the executor passes valid nodes, and `modify_plan::plan` packed the private list.
    unsafe {
        let plan: ModifyPlan = plan::unpack(fdw_private);
        let estate = (*mtstate).ps.state;
        let lock = !is_gated_off((*mtstate).ps.lefttree);
        let state = start(info, estate, plan, lock);
        scan::collect_join_keys((*mtstate).ps.lefttree, scan::join_side);
        if state.plan.kind != ModifyKind::Insert {
            if let Some(other) = other_modification(info, estate) {
                state.seen = other.seen.clone();
            }
            let subplan = (*(*mtstate).ps.lefttree).plan;
            state.ctid_attribute = pg_sys::ExecFindJunkAttributeInTlist((*subplan).targetlist, c"ctid".as_ptr());
            state.wholerow_attribute =
                pg_sys::ExecFindJunkAttributeInTlist((*subplan).targetlist, c"wholerow".as_ptr());
            state.node = mtstate;
        }
    }
}

/// Finds another UPDATE or DELETE of the same relation in the statement.
unsafe fn other_modification<'a>(
    info: *mut pg_sys::ResultRelInfo,
    estate: *mut pg_sys::EState,
) -> Option<&'a mut Modify> {
    // SAFETY: the list holds open result relations, and those of the same relation belong to this wrapper.
    unsafe {
        PgList::<pg_sys::ResultRelInfo>::from_pg((*estate).es_opened_result_relations)
            .iter_ptr()
            .filter(|other| *other != info && (*(**other).ri_RelationDesc).rd_id == (*(*info).ri_RelationDesc).rd_id)
            .find_map(|other| state(other))
    }
}

/// Begins COPY FROM, or the insertion of rows that are routed to a foreign partition.
#[pg_guard]
pub unsafe extern "C-unwind" fn begin_insert(mtstate: *mut pg_sys::ModifyTableState, info: *mut pg_sys::ResultRelInfo) {
    // SAFETY: the executor passes valid nodes, and the relation is open.
    unsafe {
        let relation = (*info).ri_RelationDesc;
        let cold = super::modify_plan::target((*relation).rd_id);
        let columns = targets(relation, |_| true).or_raise();
        let (table, relation) = (cold.table, cold.relation);
        let plan = ModifyPlan { table, relation, kind: ModifyKind::Insert, columns, merge: None };
        start(info, (*mtstate).ps.state, plan, true);
    }
}

unsafe fn state<'a>(info: *mut pg_sys::ResultRelInfo) -> Option<&'a mut Modify> {
    // SAFETY: `ri_FdwState` is null or points to the state that `start` created.
    unsafe { (*info).ri_FdwState.cast::<Modify>().as_mut() }
}

/// Returns the target under the name that [`constraints::check`] reports.
unsafe fn named(info: *mut pg_sys::ResultRelInfo) -> *mut constraints::NamedTarget {
    // SAFETY: `ri_FdwState` is null or points to the state that `start` created.
    unsafe { state(info).map_or(std::ptr::null_mut(), |state| state.named) }
}

pub unsafe extern "C-unwind" fn exec_insert(
    estate: *mut pg_sys::EState,
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    _plan_slot: *mut pg_sys::TupleTableSlot,
) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: the slot holds a row of the foreign table.
    unsafe {
        if !(*info).ri_FdwState.is_null() {
            constraints::check(info, slot, estate, named(info));
            add_row(info, slot);
        }
        slot
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn add_row(info: *mut pg_sys::ResultRelInfo, slot: *mut pg_sys::TupleTableSlot) {
    // SAFETY: the slot holds a row of the foreign table.
    unsafe {
        if let Some(state) = state(info) {
            state.add(slot).map_err(|e| e.on_relation(&state.plan.relation)).or_raise();
        }
    }
}

unsafe fn row_id(state: &Modify, plan_slot: *mut pg_sys::TupleTableSlot) -> Option<u64> {
    let mut is_null = false;
    // SAFETY: the junk attribute is a ctid made by the scan of this statement.
    unsafe {
        let datum = slot_attribute(plan_slot, state.ctid_attribute, &mut is_null);
        (!is_null).then(|| rowid::from_item_pointer(datum.cast_mut_ptr()))
    }
}

/// Returns the row ID in the junk attribute, unless the statement has already changed that row.
unsafe fn claim_row(state: &mut Modify, plan_slot: *mut pg_sys::TupleTableSlot) -> Option<u64> {
    // SAFETY: the junk attribute is a ctid made by the scan of this statement.
    unsafe {
        let id = row_id(state, plan_slot)?;
        let is_new = state.seen.borrow_mut().insert(id);
        if !is_new && state.plan.merge.is_some() {
            Error::refused(
                "21000",
                "MERGE command cannot affect row a second time",
                "Ensure that not more than one source row matches any one target row.",
            )
            .raise();
        }
        is_new.then_some(id)
    }
}

/// `slot_getattr`, which is inline in C.
unsafe fn slot_attribute(slot: *mut pg_sys::TupleTableSlot, attribute: i16, is_null: &mut bool) -> pg_sys::Datum {
    // SAFETY: the attribute exists in the slot's descriptor; it is deformed before it is read.
    unsafe {
        if (*slot).tts_nvalid < attribute {
            pg_sys::slot_getsomeattrs_int(slot, i32::from(attribute));
        }
        let at = attribute as usize - 1;
        *is_null = *(*slot).tts_isnull.add(at);
        *(*slot).tts_values.add(at)
    }
}

pub unsafe extern "C-unwind" fn exec_update(
    estate: *mut pg_sys::EState,
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    plan_slot: *mut pg_sys::TupleTableSlot,
) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: the slot holds the new row of the foreign table.
    unsafe {
        if (*info).ri_FdwState.is_null() {
            return slot;
        }
        let slot = claim_old_row(estate, info, slot, plan_slot);
        if !slot.is_null() {
            constraints::check(info, slot, estate, named(info));
            add_row(info, slot);
        }
        slot
    }
}

/// Claims the row that an UPDATE replaces, and returns the new row, recomputed if the old one was updated concurrently.
/// Returns null if the statement has already changed the row or no longer matches it.
#[pg_guard]
unsafe extern "C-unwind" fn claim_old_row(
    estate: *mut pg_sys::EState,
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    plan_slot: *mut pg_sys::TupleTableSlot,
) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `slot` holds the new row, and `plan_slot` the subplan's row with its junk attributes.
    unsafe {
        let nothing = std::ptr::null_mut();
        let Some(state) = state(info) else { return nothing };
        let Some(id) = claim_row(state, plan_slot) else { return nothing };
        if let Destination::Lake { replaced, .. } = &mut state.destination {
            *replaced = Some(id);
        }
        let Destination::Delta(statement) = &mut state.destination else { return slot };
        if statement.lock(id).or_raise() {
            return slot;
        }
        let delta = &mut statement.writer;
        match delta.hold(id, estate).or_raise() {
            Found::Same => slot,
            Found::Gone => state.skip(Found::Gone),
            Found::Newer => match epq::check(state.node, info, delta) {
                Some(plan_slot) => epq::updated(estate, info, delta, plan_slot).or_raise(),
                None => state.skip(Found::Newer),
            },
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn exec_delete(
    estate: *mut pg_sys::EState,
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    plan_slot: *mut pg_sys::TupleTableSlot,
) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: the whole-row attribute, where the plan has it, is a row of the foreign table.
    unsafe {
        let Some(state) = state(info) else { return slot };
        let is_returning = !(*info).ri_projectReturning.is_null();
        if state.removed.is_none() {
            state.removed = Some(state.remove_whole_files(is_returning).or_raise());
        }
        if is_returning
            && state.removed.as_ref().zip(row_id(state, plan_slot)).is_some_and(|(all, id)| all.contains(id))
        {
            return slot;
        }
        let Some(id) = claim_row(state, plan_slot) else { return std::ptr::null_mut() };
        let mut plan_slot = plan_slot;
        if let Destination::Delta(statement) = &mut state.destination
            && !statement.lock(id).or_raise()
        {
            let delta = &mut statement.writer;
            match delta.hold(id, estate).or_raise() {
                Found::Same => {}
                Found::Gone => return state.skip(Found::Gone),
                Found::Newer => match epq::check(state.node, info, delta) {
                    Some(now) => plan_slot = now,
                    None => return state.skip(Found::Newer),
                },
            }
        } else if let Destination::Lake { rows, .. } = &state.destination {
            let added = rows.add(|sender| {
                sender.identify(id);
                sender.row_added()
            });
            added.map_err(|e| e.on_relation(&state.plan.relation)).or_raise();
        }
        if state.wholerow_attribute > 0 {
            let mut is_null = false;
            let row = slot_attribute(plan_slot, state.wholerow_attribute, &mut is_null);
            if !is_null {
                pg_sys::ExecStoreHeapTupleDatum(row, slot);
            }
        }
        if let Destination::Delta(statement) = &mut state.destination {
            statement.delete().or_raise();
        }
        slot
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn end(_estate: *mut pg_sys::EState, info: *mut pg_sys::ResultRelInfo) {
    // SAFETY: `ri_FdwState` is null or points to the state that `start` created.
    if let Some(state) = unsafe { state(info) } {
        state.finish().map_err(|e| e.on_relation(&state.plan.relation)).or_raise();
    }
}
