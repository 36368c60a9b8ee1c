//! Compares the plan that a statement has without pushdown with what [pushdown would cost](super::pushdown_cost).

use std::{cell::RefCell, collections::VecDeque};

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::pushdown_cost::PushdownCost;
use crate::{
    fdw::QUERY_COST,
    gucs::{self, indexes::ForcedPlan},
    pg::node,
};

/// The cost of planning a statement a second time.
const PLANNING_COST: f64 = 100.0;
/// A plan that may do without the engine is kept up to this cost, even if the engine would be faster.
const INDEPENDENT_PLAN_COST: f64 = 5.0 * QUERY_COST;
/// A plan with more scans of real tables is not short.
const SCANS_MAX: usize = 256;

pub struct PlannedScan {
    /// The table as the statement names it.
    pub table: pg_sys::Oid,
    /// The scan is the only relation of its query, and stops early.
    pub is_page: bool,
    /// It is a page that begins with hot rows, and an index returns exactly its rows.
    pub is_exact_page: bool,
    pub scans_lake: bool,
    pub has_index: bool,
    /// The scan may need only hot rows, whereas pushdown might ask the engine.
    pub saves_request: bool,
    pub pushdown: PushdownCost,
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
    /// The plan is better than one with pushdown.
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
            let Some(limit) = node::cast::<pg_sys::Limit>((*planned).planTree) else { return };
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
    let cost = unsafe { (*(*planned).planTree).total_cost };
    PLANNED.with_borrow(|(count, last)| {
        let (scans, is_complete) = (|| last.iter().take(count - since.0), count - since.0 <= SCANS_MAX);
        let scanned = || scans().filter(|scan| scan.scans_lake);
        let indexed = || scans().filter(|scan| scan.has_index && !scan.scans_lake);
        let mut alternative = PLANNING_COST + PushdownCost::total(scans().map(|scan| &scan.pushdown));
        if scanned().next().is_none() && (*count == since.0 || scans().any(|scan| scan.saves_request)) {
            alternative = alternative.max(INDEPENDENT_PLAN_COST);
        }
        // A page has been compared with a query already. The cost of its plan is no guide if the LIMIT is a parameter.
        let has_only_pages = scans().any(|scan| scan.is_page) && scans().all(|scan| scan.is_page != scan.scans_lake);
        // Without an index, this plan can only run the same queries as pushdown, and return more rows from them.
        let has_advantage = scanned().next().is_none() || indexed().next().is_some();
        // The tables that are scanned can still be pushed down by themselves.
        let gain_of_scans: f64 = scanned().map(|scan| scan.pushdown.saved_transfer).sum();
        let is_cheaper = is_complete && has_advantage && (cost - gain_of_scans < alternative || has_only_pages);
        let is_short =
            (is_cheaper && gain_of_scans < QUERY_COST / 2.0) || gucs::indexes::forced_plan() != ForcedPlan::Off;
        let kept = indexed().filter(|_| is_cheaper && !is_short);
        Verdict { is_short, indexed_tables: node::oid_list(kept.map(|scan| scan.table)) }
    })
}
