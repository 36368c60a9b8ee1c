//! Runs scans, and restarts statements with a new snapshot.
//!
//! The executor's state consists of nodes, so it is passed as `Tree<PlanState>`, `Tree<ScanState>`, `Tree<EState>`,
//! `Tree<ExprContext>` and so on. Such a handle proves that the node is initialized and that its executor has not ended.
//! State that the executor's memory owns keeps these handles with the lifetime `'static`.

use std::{collections::HashSet, ffi::c_void};

use pgrx::{
    pg_guard,
    pg_sys::{self, Datum, EState, ExprContext, PlanState},
};

use super::{
    expressions,
    handles::{Descriptor, Slot, SlotKind},
    node,
    tree::{Step, Tree},
};

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that the errors of conditions pass through unchanged.
    pub fn ExecScan(
        node: *mut pg_sys::ScanState,
        next: pg_sys::ExecScanAccessMtd,
        recheck: pg_sys::ExecScanRecheckMtd,
    ) -> *mut pg_sys::TupleTableSlot;
    fn slot_getsomeattrs_int(slot: *mut pg_sys::TupleTableSlot, count: i32);
    fn ExecReScan(node: *mut pg_sys::PlanState);
}

/// A table of the callbacks of a custom scan, which can be a static variable.
pub struct Methods<T>(pub T);
// SAFETY: the table is immutable, and safe code cannot follow its pointers.
unsafe impl Sync for Methods<pg_sys::CustomPathMethods> {}
// SAFETY: the table is immutable, and safe code cannot follow its pointers.
unsafe impl Sync for Methods<pg_sys::CustomScanMethods> {}
// SAFETY: the table is immutable, and safe code cannot follow its pointers.
unsafe impl Sync for Methods<pg_sys::CustomExecMethods> {}

type Visitor<'a, 'f> = &'f mut dyn FnMut(Tree<'a, PlanState>) -> bool;

impl<'a> Tree<'a, PlanState> {
    /// Returns the first child of a node that must have one.
    pub fn outer(self) -> Self {
        self.lefttree().expect("the node has a child")
    }

    /// Whether the node tests conditions of its own.
    pub fn has_conditions(self) -> bool {
        !self.qual().is_null()
    }

    /// Makes the node begin again with its first row.
    pub fn rescan(self) {
        // SAFETY: the node is initialized.
        unsafe { pg_sys::ExecReScan(self.as_ptr()) }
    }

    /// Visits the children and the subplans of a node until `visit` returns true, and returns whether it did.
    pub fn any_child(self, mut visit: impl FnMut(Self) -> bool) -> bool {
        #[pg_guard]
        unsafe extern "C-unwind" fn call(child: *mut PlanState, visit: *mut c_void) -> bool {
            // SAFETY: the child is null or initialized, and the context is the closure of `any_child`.
            unsafe { Tree::optional(child).is_some_and(&mut *visit.cast::<Visitor>()) }
        }
        let mut visit: Visitor = &mut visit;
        // SAFETY: the node is initialized, and the context is what `call` expects.
        unsafe { pg_sys::planstate_tree_walker_impl(self.as_ptr(), Some(call), (&raw mut visit).cast()) }
    }

    /// Visits a node and all nodes below it in preorder, and returns whether the visitor has found one. Each is visited once,
    /// although the children of an Append share their subplans.
    pub fn walk_plan(self, mut visit: impl FnMut(Self) -> Step) -> bool {
        let mut seen = (!self.estate().subplan_states().is_empty()).then(HashSet::new);
        self.descend(&mut |node| match seen.as_mut().is_none_or(|seen| seen.insert(node.as_ptr())) {
            true => visit(node),
            false => Step::Past,
        })
    }

    fn descend(self, visit: &mut dyn FnMut(Self) -> Step) -> bool {
        match visit(self) {
            Step::Found => true,
            Step::Past => false,
            Step::Into => self.any_child(|child| child.descend(visit)),
        }
    }

    /// Returns the children of an Append or a Merge Append.
    pub fn appended(self) -> Option<impl Iterator<Item = Self>> {
        let (children, count) = match self.downcast::<pg_sys::AppendState>() {
            Some(append) => (append.appendplans(), append.as_nplans()),
            None => self.downcast::<pg_sys::MergeAppendState>().map(|merge| (merge.mergeplans(), merge.ms_nplans()))?,
        };
        // SAFETY: the array has this many initialized nodes.
        Some((0..count as usize).map(move |at| unsafe { Self::new(*children.add(at)) }))
    }
}

impl<'a> Tree<'a, EState> {
    /// Whether this is the second executor in which EvalPlanQual rechecks a row.
    pub fn is_rechecking(self) -> bool {
        !self.epq_active().is_null()
    }

    pub fn new_context(self) -> Tree<'a, ExprContext> {
        // SAFETY: the executor frees the context as it ends.
        unsafe { Tree::new(pg_sys::CreateExprContext(self.as_ptr())) }
    }

    /// Creates a slot that the executor frees as it ends.
    pub fn new_slot(self, columns: Descriptor<'a>, kind: SlotKind) -> Slot<'a> {
        // SAFETY: the slot is in the executor's memory, and is not used for longer than its descriptor.
        self.memory().run(|| unsafe {
            Slot::new(pg_sys::ExecInitExtraTupleSlot(self.as_ptr(), columns.as_ptr(), kind.operations()))
        })
    }

    /// Like [`Self::new_slot`], with the row type and the kind of another slot.
    pub fn new_slot_like(self, other: Slot<'a>) -> Slot<'a> {
        let (columns, kind) = other.read(|slot| (slot.tts_tupleDescriptor, slot.tts_ops));
        // SAFETY: the slot is in the executor's memory, and is not used for longer than its descriptor.
        self.memory().run(|| unsafe { Slot::new(pg_sys::ExecInitExtraTupleSlot(self.as_ptr(), columns, kind)) })
    }
}

/// A compiled expression that reads no row, with the context in which it is evaluated.
#[derive(Clone, Copy)]
pub struct Expression<'a>(*mut pg_sys::ExprState, Tree<'a, ExprContext>);

impl<'a> Expression<'a> {
    /// # Safety
    /// The expression has no columns, and its parameters and subplans are those of the node's plan. The context belongs to
    /// the same executor. The current memory context outlives the result.
    pub unsafe fn new(expression: Tree<'a>, node: Tree<'a, PlanState>, context: Tree<'a, ExprContext>) -> Self {
        // SAFETY: the expression belongs to the node.
        Self(unsafe { pg_sys::ExecInitExpr(expression.as_ptr().cast(), node.as_ptr()) }, context)
    }

    /// Compiles an expression without making it a part of the node's state.
    ///
    /// # Safety
    /// As for [`Self::new`]. The expression has no subplans.
    pub unsafe fn detached(expression: Tree<'a>, node: Tree<'a, PlanState>) -> Self {
        let parameters = node.estate().parameters();
        // SAFETY: the expression needs nothing but these parameters and the node's context.
        Self(unsafe { pg_sys::ExecInitExprWithParams(expression.as_ptr().cast(), parameters) }, node.context())
    }

    /// Evaluates the expression in the current memory context.
    pub fn value(self) -> Option<Datum> {
        // SAFETY: the expression was compiled for this context, and needs no row.
        let (value, is_null) = unsafe { expressions::evaluate(self.0, self.1.as_ptr()) };
        (!is_null).then_some(value)
    }
}

/// Compiled conditions on the rows of a scan, with the context in which they are tested.
#[derive(Clone, Copy)]
pub struct Filter<'a>(*mut pg_sys::ExprState, Tree<'a, ExprContext>);

impl<'a> Filter<'a> {
    /// # Safety
    /// The conditions belong to the node, and are only tested on rows of its scan. No value in the context's row memory is
    /// in use during a test. The current memory context outlives the result.
    pub unsafe fn new(
        conditions: impl IntoIterator<Item = Tree<'a>>,
        node: Tree<'a, PlanState>,
        context: Tree<'a, ExprContext>,
    ) -> Self {
        // SAFETY: the conditions belong to the node.
        Self(unsafe { pg_sys::ExecInitQual(node.builder().list(conditions).as_ptr(), node.as_ptr()) }, context)
    }

    /// Returns the conditions that a node has compiled itself.
    ///
    /// # Safety
    /// The node is a scan that is not running. As for [`Self::new`], they are only tested on its rows.
    pub unsafe fn of_node(node: Tree<'a, PlanState>) -> Self {
        Self(node.qual(), node.context())
    }

    pub fn accepts(self, row: Slot<'_>) -> bool {
        // SAFETY: the conditions were compiled for such rows, and nothing uses the values of the previous test.
        unsafe {
            self.1.row_memory().reset();
            (*self.1.as_ptr()).ecxt_scantuple = row.as_ptr();
            pg_sys::ExecQual(self.0, self.1.as_ptr())
        }
    }
}

/// Like `ExecProcNode`, but without a guard. Returns `None` at the end.
///
/// # Safety
/// The caller holds no value with a destructor, because an error jumps out.
pub unsafe fn next_row(node: Tree<'_, PlanState>) -> Option<Slot<'_>> {
    let node = node.as_ptr();
    // SAFETY: an initialized node returns null or a valid slot.
    unsafe {
        if !(*node).chgParam.is_null() {
            ExecReScan(node);
        }
        Slot::optional((*node).ExecProcNode?(node)).filter(|row| !row.is_empty())
    }
}

/// Like `slot_getattr`, but without a guard, whose cost matters for each row of a scan.
///
/// # Safety
/// The slot has a row with this attribute. The caller holds no value with a destructor, because an error jumps out.
pub unsafe fn value_of(slot: Slot<'_>, attribute: i16) -> Option<Datum> {
    let slot = slot.as_ptr();
    // SAFETY: the arrays are read only as far as the row is deformed.
    unsafe {
        if (*slot).tts_nvalid < attribute {
            slot_getsomeattrs_int(slot, attribute.into());
        }
        let at = attribute as usize - 1;
        (!*(*slot).tts_isnull.add(at)).then(|| *(*slot).tts_values.add(at))
    }
}

/// Undoes `ExecutorStart` and gives the statement a current snapshot, as if it had just arrived. That snapshot also
/// becomes the active one, which the statement's functions use.
///
/// # Safety
/// The executor has started but not run, and the statement's snapshot is the active one.
pub unsafe fn undo_start(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has not run, and it is shut down before its snapshot is replaced.
    unsafe {
        end_unrun(description);
        renew_snapshot(description);
    }
}

unsafe fn end_unrun(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has started but not run, so closing its trigger level is all that `ExecutorEnd` requires.
    unsafe {
        let estate = (*description).estate;
        if (*estate).es_top_eflags & pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 == 0 {
            pg_sys::AfterTriggerEndQuery(estate);
        }
        (*estate).es_finished = true;
        pg_sys::standard_ExecutorEnd(description);
    }
}

/// Replaces a statement's snapshot with the latest one.
///
/// # Safety
/// The executor has not started; the statement's snapshot is the active one.
pub unsafe fn renew_snapshot(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the depth of the active snapshot stack is unchanged, so the code that pushed the old one pops the new
    // one.
    unsafe {
        let old = (*description).snapshot;
        pg_sys::PopActiveSnapshot();
        pg_sys::PushCopiedSnapshot(pg_sys::GetLatestSnapshot());
        (*description).snapshot = pg_sys::RegisterSnapshot(pg_sys::GetActiveSnapshot());
        pg_sys::UnregisterSnapshot(old);
    }
}

/// Keeps a locked table open until an executor ends, although it is not in the range table.
pub fn keep_open(estate: Tree<EState>, table: pg_sys::Oid) {
    // SAFETY: the executor closes the relations in this list, which otherwise serve triggers, when it ends.
    estate.memory().run(|| unsafe {
        let (estate, entry) = (estate.as_ptr(), node::make::<pg_sys::ResultRelInfo>());
        pg_sys::InitResultRelInfo(entry, pg_sys::table_open(table, pg_sys::NoLock as i32), 0, std::ptr::null_mut(), 0);
        (*estate).es_trig_target_relations = pg_sys::lappend((*estate).es_trig_target_relations, entry.cast());
    });
}
