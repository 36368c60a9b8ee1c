//! PostgreSQL's own plan beside one whose heap rows travel to the engine.
//!
//! It is made if there are many of these rows, and chosen if it is cheaper.

use pgrx::pg_sys::{self, NodeTag as Tag};

use crate::pg::node;

/// Rows that PostgreSQL's plan may read, for each page that need not travel then, to be preferred. How many rows of a table meet the
/// conditions is known well enough, unlike what it takes to join them, which may be underrated by far.
const ROWS_BY_PAGE: f64 = 5.0;

/// Whether PostgreSQL's own plan is better than to send so many pages.
///
/// # Safety
/// A plan of the same statement.
pub unsafe fn is_better(own: *mut pg_sys::PlannedStmt, pages: u32) -> bool {
    // SAFETY: the caller's promise.
    f64::from(pages) * ROWS_BY_PAGE > unsafe { rows_read(own) }
}

/// Rows that the plan's scans are going to find.
unsafe fn rows_read(planned: *mut pg_sys::PlannedStmt) -> f64 {
    // SAFETY: a plan's nodes; tags are checked before the casts.
    unsafe {
        let mut open = node::members::<pg_sys::Plan>((*planned).subplans);
        open.push((*planned).planTree);
        let mut rows = 0.0;
        while let Some(plan) = open.pop() {
            if plan.is_null() {
                continue;
            }
            let known = open.len();
            open.extend([(*plan).lefttree, (*plan).righttree].into_iter().filter(|below| !below.is_null()));
            match (*plan).type_ {
                Tag::T_Append => {
                    open.extend(node::members::<pg_sys::Plan>((*plan.cast::<pg_sys::Append>()).appendplans))
                }
                Tag::T_MergeAppend => {
                    open.extend(node::members::<pg_sys::Plan>((*plan.cast::<pg_sys::MergeAppend>()).mergeplans));
                }
                Tag::T_SubqueryScan => open.push((*plan.cast::<pg_sys::SubqueryScan>()).subplan),
                _ => {}
            }
            if open.len() == known {
                rows += (*plan).plan_rows;
            }
        }
        rows
    }
}
