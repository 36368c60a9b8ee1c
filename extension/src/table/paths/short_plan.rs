//! Judges the plan that a statement has without pushdown.

use std::{cell::RefCell, collections::VecDeque};

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::costs::ROW_COST;
use crate::{fdw::QUERY_COST, pg::node};

/// Pushdown and parallel scans cannot make a plan of this cost much faster.
const SHORT_PLAN_COST: f64 = 5.0 * QUERY_COST;
/// What pushdown would spend on each row of a table that an index serves instead.
const PUSHED_ROW_COST: f64 = 0.005;
/// A table of this size may be scanned to supply the keys for an index of a larger one.
const SMALL_TABLE_ROWS: f64 = 10_000.0;
/// The cost of a cold row that PostgreSQL has to join or aggregate itself.
const UNPUSHED_ROW_COST: f64 = 2.0 * ROW_COST;
/// A plan with more scans of real tables is not short.
const SCANS_MAX: usize = 256;

pub struct PlannedScan {
    /// The table as the statement names it.
    pub table: pg_sys::Oid,
    pub tuples: f64,
    /// The scan is the only relation of its query, and stops early.
    pub is_page: bool,
    /// It is a page that begins with hot rows, and an index returns exactly its rows.
    pub is_exact_page: bool,
    pub scans_lake: bool,
    /// The statement aggregates many hot rows of a table that is tiered by rows.
    pub is_hot_report: bool,
    pub has_index: bool,
}

thread_local! {
    /// The number of scans that this process has planned, and the last of them, newest first.
    static PLANNED: RefCell<(usize, VecDeque<PlannedScan>)> = const { RefCell::new((0, VecDeque::new())) };
}

impl PlannedScan {
    pub fn count(self) {
        PLANNED.with_borrow_mut(|(count, last)| {
            *count += 1;
            last.truncate(SCANS_MAX - 1);
            last.push_front(self);
        });
    }
}

/// The number of scans before the plan.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ShortPlan(usize);

#[repr(C)]
pub struct Verdict {
    /// The plan needs at most a few rows of the lake.
    pub is_short: bool,
    /// The OIDs of the tables that should keep their indexes if the others are replaced.
    pub indexed_tables: *mut pg_sys::List,
}

impl ShortPlan {
    /// Call this before the statement is planned.
    pub fn expect() -> Self {
        Self(PLANNED.with_borrow(|(count, _)| *count))
    }

    /// Lets the plan cache keep the generic plan of a page whose LIMIT is a parameter. PostgreSQL assumes a tenth of the
    /// table, and would plan each execution, although no other plan is better for any size of the page.
    ///
    /// # Safety
    /// The plan is valid.
    pub unsafe fn price_page(self, planned: *mut pg_sys::PlannedStmt) {
        if !PLANNED.with_borrow(|(count, last)| *count == self.0 + 1 && last[0].is_exact_page) {
            return;
        }
        // SAFETY: each cast follows a check of the tag, and a Limit and a LockRows have a child.
        unsafe {
            let Some(limit) = node::cast::<pg_sys::Limit, _>((*planned).planTree, Tag::T_Limit) else { return };
            let below = (*limit).plan.lefttree;
            let scan = if (*below).type_ == Tag::T_LockRows { (*below).lefttree } else { below };
            let is_unknown = |count: *mut pg_sys::Node| count.as_ref().is_some_and(|it| it.type_ != Tag::T_Const);
            if only_reads_indexes(scan) && [(*limit).limitCount, (*limit).limitOffset].into_iter().any(is_unknown) {
                ((*limit).plan.startup_cost, (*limit).plan.total_cost) = ((*scan).startup_cost, (*scan).startup_cost);
            }
        }
    }
}

/// Whether a plan passes on the rows of a page and of the indexes of hot partitions, and discards none.
unsafe fn only_reads_indexes(plan: *mut pg_sys::Plan) -> bool {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let children = match (*plan).type_ {
            Tag::T_CustomScan => return true,
            Tag::T_IndexScan | Tag::T_IndexOnlyScan => return (*plan).qual.is_null(),
            Tag::T_Append => (*plan.cast::<pg_sys::Append>()).appendplans,
            Tag::T_MergeAppend => (*plan.cast::<pg_sys::MergeAppend>()).mergeplans,
            _ => return false,
        };
        node::members(children).into_iter().all(|child| only_reads_indexes(child))
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn judge(since: ShortPlan, planned: *mut pg_sys::PlannedStmt) -> Verdict {
    // SAFETY: the plan is valid.
    let (cost, is_parallel) = unsafe { ((*(*planned).planTree).total_cost, (*planned).parallelModeNeeded) };
    PLANNED.with_borrow(|(count, last)| {
        let (scans, is_complete) = (|| last.iter().take(count - since.0), count - since.0 <= SCANS_MAX);
        let scanned = || scans().filter(|scan| scan.scans_lake);
        let indexed = || scans().filter(|scan| scan.has_index && !scan.scans_lake);
        let indexed_rows: f64 = indexed().map(|scan| scan.tuples.round()).sum();
        let budget = SHORT_PLAN_COST + indexed_rows * PUSHED_ROW_COST;
        let has_only_pages = scans().any(|scan| scan.is_page) && scans().all(|scan| scan.is_page != scan.scans_lake);
        let is_short = is_complete
            && scanned().all(|scan| scan.tuples <= SMALL_TABLE_ROWS && indexed_rows > SMALL_TABLE_ROWS)
            && !is_parallel
            && !(count - since.0 == 1 && last[0].is_hot_report)
            && (cost < budget || has_only_pages);
        // A table that stays may keep the work on all others from being pushed down, so it has to save more than that.
        let loss = scanned().map(|scan| scan.tuples).sum::<f64>() * UNPUSHED_ROW_COST;
        let stays = |scan: &&PlannedScan| {
            !is_short && cost < budget + loss && scan.tuples > SMALL_TABLE_ROWS.max(loss / PUSHED_ROW_COST)
        };
        Verdict { is_short, indexed_tables: node::oid_list(indexed().filter(stays).map(|scan| scan.table)) }
    })
}
