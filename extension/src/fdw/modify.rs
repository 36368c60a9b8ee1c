//! The writes that go directly to the lake, in one snapshot for each statement. A restore loads cold rows this way, the
//! archiver writes and maintains its copy above the cutoff, and ALTER TYPE renames a label of an enum. Users write to real
//! tables instead, so these writes check no constraint and return no row. An UPDATE is planned, but always refused.

use coldfront_core::sqlstate;
use pgrx::{pg_guard, pg_sys};

use super::{
    archived_rows::ArchivedRows,
    modify_plan,
    scan::{callbacks, join_keys},
};
use crate::{
    catalog::{lake, table::Table, tier_tree::Cutoff},
    delta,
    engine::{row_set::RowSet, rowid, session},
    error::{Error, OrRaise, Result},
    pg::{
        handles::Slot,
        tree::{List, Tree},
        xact,
    },
    scan::plan,
    txn::{
        self,
        row_sender::{ModifyKind, RowSender, WritePlan},
    },
};

/// The state of one modification. The executor's memory context owns it.
struct Modify {
    sender: RowSender,
    /// This is set if the statement inserts into the cold tier of a table that is tiered by partitions.
    archived: Option<ArchivedRows>,
    command: u32,
    /// If this is false, the error is raised late, because the trigger of a read-only view has a better one.
    is_allowed: bool,
    /// The IDs of the rows changed so far, so that a row that matches twice is changed once, as in a heap table.
    seen: RowSet,
    ctid_attribute: i16,
    /// The node of a DELETE, until its first row.
    node: Option<Tree<'static, pg_sys::ModifyTableState>>,
}

impl Modify {
    fn sender(&mut self) -> Result<&mut RowSender> {
        if self.is_allowed {
            return Ok(&mut self.sender);
        }
        let message = format!("coldfront: cannot change {} through its foreign table", self.sender.plan.relation);
        Err(Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Use the table itself."))
    }

    /// Deletes the rows of the whole files that the scan has found.
    ///
    /// # Safety
    /// `node` is a running DELETE whose subplan has returned its first row.
    unsafe fn remove_whole_files(&mut self, node: Tree<pg_sys::ModifyTableState>) {
        // SAFETY: the subplan is initialized, and its scan is not running at the moment.
        let files = unsafe { callbacks::whole_files_of(node.plan_state().outer()) };
        if let Some(files) = files.filter(|files| !files.rows.is_empty()) {
            self.seen = files.rows.clone();
            self.sender.whole_files = files.rows.clone();
            files.skip(&self.seen);
            if node.can_set_tag() {
                let estate = node.plan_state().estate();
                estate.set_processed(estate.processed() + self.seen.len());
            }
        }
    }

    /// Identifies the row that is changed next. Returns false if the statement has already changed it.
    ///
    /// # Safety
    /// `plan_slot` holds the subplan's row.
    unsafe fn claim(&mut self, plan_slot: Slot<'_>) -> bool {
        let ctid = plan_slot.column(self.ctid_attribute).expect("a row to delete has an ID");
        // SAFETY: the junk attribute is a ctid made by the scan of this statement.
        let id = unsafe { rowid::from_item_pointer(*ctid.cast_mut_ptr()) };
        self.seen.insert(id) && {
            self.sender.identify(id);
            true
        }
    }
}

/// Creates the state and takes the table's lock, before the statement reads anything.
fn start(foreign_table: pg_sys::Oid, estate: Tree<pg_sys::EState>, plan: WritePlan) -> Modify {
    txn::refuse_read_only(&plan.relation);
    delta::refuse_direct_write(foreign_table, &plan.table, &plan.relation);
    // A real table has no delta only while DDL rewrites its cold rows.
    let is_allowed = plan.kind != ModifyKind::Update
        && (session::with(|s| s.txn.bypasses_delta(&plan.table)) || Table::real_table_of(foreign_table).is_some());
    lake::require_configured().or_raise();
    session::with(|s| s.refuse_doomed()).or_raise();
    if is_allowed && !plan.kind.uploads_before_lock() {
        txn::lock_to_change(&plan.table, &plan.relation).or_raise();
    }
    // COPY has no plan, and does not set the executor's command ID.
    let current = xact::writing_command();
    let mut sender = RowSender::new(plan);
    if sender.plan.kind == ModifyKind::Insert {
        sender.archived_by = Table::real_table_of(foreign_table).and_then(Cutoff::key_name);
    }
    Modify {
        archived: sender.archived_by.is_some().then(ArchivedRows::new),
        sender,
        command: if estate.statement().is_none() { current } else { estate.output_cid() },
        is_allowed,
        seen: RowSet::default(),
        ctid_attribute: 0,
        node: None,
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin(
    node: *mut pg_sys::ModifyTableState,
    info: *mut pg_sys::ResultRelInfo,
    fdw_private: *mut pg_sys::List,
    _subplan_index: i32,
    eflags: i32,
) {
    if eflags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 != 0 {
        return;
    }
    // SAFETY: the executor passes valid nodes and an open relation, which live as long as the state is used.
    unsafe {
        let node = Tree::new(node);
        let (estate, subplan) = (node.plan_state().estate(), node.plan_state().outer());
        let state =
            estate.memory().keep(start((*(*info).ri_RelationDesc).rd_id, estate, plan::unpack(List::new(fdw_private))));
        (*info).ri_FdwState = state.cast();
        join_keys::collect_join_keys(subplan, callbacks::join_side);
        (*state).ctid_attribute =
            pg_sys::ExecFindJunkAttributeInTlist(subplan.plan().targetlist().as_ptr(), c"ctid".as_ptr());
        (*state).node = Some(node);
    }
}

/// Begins COPY FROM.
#[pg_guard]
pub unsafe extern "C-unwind" fn begin_insert(node: *mut pg_sys::ModifyTableState, info: *mut pg_sys::ResultRelInfo) {
    // SAFETY: the executor passes valid nodes, and the relation is open.
    unsafe {
        let (table, estate) = ((*(*info).ri_RelationDesc).rd_id, Tree::new((*node).ps.state));
        let state = start(table, estate, modify_plan::describe(table, ModifyKind::Insert));
        (*info).ri_FdwState = estate.memory().keep(state).cast();
    }
}

/// Runs a step of a modification, and raises its error.
unsafe fn with_state<T: Default>(info: *mut pg_sys::ResultRelInfo, step: impl FnOnce(&mut Modify) -> Result<T>) -> T {
    // SAFETY: `ri_FdwState` is null or points to the state that `start` created.
    unsafe { (*info).ri_FdwState.cast::<Modify>().as_mut() }
        .map(|state| step(state).map_err(|error| error.on_relation(&state.sender.plan.relation)).or_raise())
        .unwrap_or_default()
}

/// Inserts or deletes a row.
#[pg_guard]
pub unsafe extern "C-unwind" fn change(
    _estate: *mut pg_sys::EState,
    info: *mut pg_sys::ResultRelInfo,
    slot: *mut pg_sys::TupleTableSlot,
    plan_slot: *mut pg_sys::TupleTableSlot,
) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `slot` holds the new row of an INSERT, and `plan_slot` the subplan's row with its junk attribute.
    let is_changed = unsafe {
        with_state(info, |state| {
            let kind = state.sender()?.plan.kind;
            if let Some(node) = state.node.take().filter(|_| kind == ModifyKind::Delete) {
                state.remove_whole_files(node);
            }
            match kind {
                ModifyKind::Delete if !state.claim(Slot::new(plan_slot)) => return Ok(false),
                ModifyKind::Delete => state.sender.row_added()?,
                _ => match &mut state.archived {
                    Some(archived) => archived.add(&mut state.sender, Slot::new(slot))?,
                    None => state.sender.add(Slot::new(slot))?,
                },
            }
            Ok(true)
        })
    };
    if is_changed { slot } else { std::ptr::null_mut() }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn end(_estate: *mut pg_sys::EState, info: *mut pg_sys::ResultRelInfo) {
    // SAFETY: the executor passes a valid node.
    unsafe { with_state(info, |state| state.sender.finish(state.command)) }
}
