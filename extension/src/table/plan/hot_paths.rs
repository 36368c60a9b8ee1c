//! Lets PostgreSQL's own index scans read the heap part of a real table.
//!
//! A plain read of a hot tier gets them directly, for a range table entry that is restricted to hot rows. Any other scan is the custom scan,
//! which then has the index scan as its child.

use pgrx::pg_sys::{self, NodeTag as Tag};

use crate::pg::node;

/// # Safety
/// The path is valid.
pub unsafe fn uses_index(path: *mut pg_sys::Path) -> bool {
    // SAFETY: the path is valid.
    matches!(unsafe { (*path).pathtype }, Tag::T_IndexScan | Tag::T_IndexOnlyScan | Tag::T_BitmapHeapScan)
}

/// Returns a path as one that fetches whole rows, if it uses an index.
///
/// # Safety
/// The path is valid, and has no other use.
pub unsafe fn as_child(path: *mut pg_sys::Path) -> Option<*mut pg_sys::Path> {
    // SAFETY: both kinds of index scans have the same kind of path.
    unsafe {
        if (*path).pathtype == Tag::T_IndexOnlyScan {
            (*path).pathtype = Tag::T_IndexScan;
        }
        uses_index(path).then_some(path)
    }
}

/// Reduces the plan of such a path to finding rows. The parent evaluates the conditions, so the child keeps
/// them only with `filters`, for which they must be repeatable.
///
/// # Safety
/// The plan is new, and scans the range table entry `relid`.
pub unsafe fn child_plan(mut plan: *mut pg_sys::Plan, relid: pg_sys::Index, filters: bool) -> *mut pg_sys::Plan {
    // SAFETY: a Result here has the conditions that are independent of rows, and the scan as its child.
    unsafe {
        while (*plan).type_ == Tag::T_Result {
            plan = (*plan).lefttree;
        }
        // A bitmap scan without any output would not fetch its rows.
        let attribute = pg_sys::SelfItemPointerAttributeNumber as i16;
        let output = pg_sys::makeVar(relid as i32, attribute, pg_sys::TIDOID, -1, pg_sys::InvalidOid, 0);
        (*plan).targetlist = node::list([pg_sys::makeTargetEntry(output.cast(), 1, std::ptr::null_mut(), false)]);
        if !filters {
            (*plan).qual = std::ptr::null_mut();
        }
        plan
    }
}

/// # Safety
/// The plan is a result of [`child_plan`], and the other arguments are those of its parent.
pub unsafe fn begin(plan: *mut pg_sys::Plan, estate: *mut pg_sys::EState, flags: i32) -> *mut pg_sys::PlanState {
    // SAFETY: a scan without a projection returns its scan slot, and nothing reads the output.
    unsafe {
        let child = pg_sys::ExecInitNode(plan, estate, flags);
        (*child).ps_ProjInfo = std::ptr::null_mut();
        child
    }
}

/// Returns the slot with the child's next row.
///
/// # Safety
/// The child was planned by [`child_plan`]. An error jumps out.
pub unsafe fn next(child: *mut pg_sys::PlanState) -> Option<*mut pg_sys::TupleTableSlot> {
    // SAFETY: the child is a scan, whose slot has the row that it has just found.
    unsafe {
        let fetch = (*child).ExecProcNode.expect("an initialized node has a function");
        let output = fetch(child);
        let is_found = !output.is_null() && u32::from((*output).tts_flags) & pg_sys::TTS_FLAG_EMPTY == 0;
        is_found.then(|| (*child.cast::<pg_sys::ScanState>()).ss_ScanTupleSlot)
    }
}
