//! Lets PostgreSQL's own index scans read the heap part of a real table.
//!
//! A plain read of a hot tier gets them directly, for a range table entry that is restricted to hot rows. Any other scan is the custom scan,
//! which then has the index scan as its child.

use pgrx::pg_sys::{self, NodeTag as Tag};

use crate::pg::{
    handles::Slot,
    tree::{List, Tree},
};

pub fn uses_index(path: Tree<pg_sys::Path>) -> bool {
    matches!(path.pathtype(), Tag::T_IndexScan | Tag::T_IndexOnlyScan | Tag::T_BitmapHeapScan)
}

/// Whether a path reads a whole index. PostgreSQL has priced that for its order, or for not visiting the heap, which a child
/// always does. Unless the order is needed, a sequential scan is faster.
pub fn reads_whole_index(path: Tree<pg_sys::Path>) -> bool {
    path.tag() == Tag::T_IndexPath && {
        // SAFETY: the tag tells the struct, and such a path has its index.
        let (path, index) = unsafe {
            let path = &*path.as_ptr().cast::<pg_sys::IndexPath>();
            (path, &*path.indexinfo)
        };
        path.indexclauses.is_null() && index.indpred.is_null()
    }
}

/// Returns a path as one that fetches whole rows, if it uses an index or takes a sample.
///
/// # Safety
/// The path has no other use.
pub unsafe fn as_child(path: Tree<pg_sys::Path>) -> Option<Tree<pg_sys::Path>> {
    if path.pathtype() == Tag::T_IndexOnlyScan {
        // SAFETY: both kinds of index scans have the same kind of path.
        unsafe { (*path.as_ptr()).pathtype = Tag::T_IndexScan };
    }
    (uses_index(path) || path.pathtype() == Tag::T_SampleScan).then_some(path)
}

/// Reduces the plan of such a path to finding rows. The parent evaluates the conditions, so the child keeps
/// them only with `filters`, for which they must be repeatable.
///
/// # Safety
/// The plan is new, and scans the range table entry `relid`.
pub unsafe fn child_plan(mut plan: Tree<pg_sys::Plan>, relid: pg_sys::Index, filters: bool) -> Tree<pg_sys::Plan> {
    // A Result here has the conditions that are independent of rows.
    while plan.tag() == Tag::T_Result {
        plan = plan.lefttree().expect("the Result has the scan as its child");
    }
    // A bitmap scan without any output would not fetch its rows.
    let (build, attribute) = (plan.builder(), pg_sys::SelfItemPointerAttributeNumber as i16);
    let output = build.var(relid as i32, attribute, (pg_sys::TIDOID, -1, pg_sys::InvalidOid));
    let targets = build.list([build.unnamed_target(output.node(), 1)]);
    let quals = if filters { plan.qual() } else { List::EMPTY };
    // SAFETY: the plan is new, so no other node refers to its outputs.
    unsafe { ((*plan.as_ptr()).targetlist, (*plan.as_ptr()).qual) = (targets.as_ptr(), quals.as_ptr()) };
    plan
}

/// # Safety
/// The plan is a result of [`child_plan`], and the other arguments are those of its parent.
pub unsafe fn begin<'a>(
    plan: Tree<'a, pg_sys::Plan>,
    estate: Tree<'a, pg_sys::EState>,
    flags: i32,
) -> Tree<'a, pg_sys::PlanState> {
    // SAFETY: a scan without a projection returns its scan slot, and nothing reads the output.
    unsafe {
        let child = pg_sys::ExecInitNode(plan.as_ptr(), estate.as_ptr(), flags);
        (*child).ps_ProjInfo = std::ptr::null_mut();
        Tree::new(child)
    }
}

/// Returns the slot with the child's next row.
///
/// # Safety
/// The child was planned by [`child_plan`]. An error jumps out.
pub unsafe fn next(child: Tree<'_, pg_sys::PlanState>) -> Option<Slot<'_>> {
    let child = child.as_ptr();
    // SAFETY: the child is a scan, whose slot has the row that it has just found.
    unsafe {
        let fetch = (*child).ExecProcNode.expect("an initialized node has a function");
        let is_found = Slot::optional(fetch(child)).is_some_and(|output| !output.is_empty());
        is_found.then(|| Slot::new((*child.cast::<pg_sys::ScanState>()).ss_ScanTupleSlot))
    }
}
