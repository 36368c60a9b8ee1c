//! Decides whether a statement is *short*, which means that it runs better without pushdown.
//!
//! Pushdown rewrites a statement before PostgreSQL plans it, so PostgreSQL cannot compare the two as it compares paths.
//! A copy of the statement is therefore planned without pushdown first. Each scan of a real table in this [`Trial`]
//! records what [pushdown would cost](super::pushdown_cost) for its table, and [`judge`] compares the totals.
//!
//! Either fixed choice would be wrong for some statements. A join that finds one customer's orders through an index
//! would scan the lake if it were always pushed down, and a yearly report would fetch every row if it never were.

use std::{cell::RefCell, collections::VecDeque};

use coldfront_core::plan_choice::{PlannedScan, Verdict, has_many_hot_rows, judge, pushdown_cost};
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag},
};

use super::{
    early_stop::{self, CURSOR_ROWS},
    local_conditions::{self, Candidate},
    partitions,
};
use crate::{
    gucs::{self, indexes::ForcedPlan},
    pg::{
        node, planner,
        tree::{List, Params, Tree},
    },
};

/// A plan with more scans of real tables is not short.
const SCANS_MAX: usize = 256;

thread_local! {
    /// The number of scans that this process has planned, and the last of them, newest first. PostgreSQL's callback can
    /// return nothing but a plan node, so it leaves them here. The count is never reset, which keeps a [`ScanMark`] valid
    /// across errors and nested calls of the planner.
    static PLANNED: RefCell<(usize, VecDeque<PlannedScan>)> = const { RefCell::new((0, VecDeque::new())) };
}

/// Notes a scan for the comparison.
pub fn record(scan: PlannedScan) {
    PLANNED.with_borrow_mut(|(count, last)| {
        *count += 1;
        last.truncate(SCANS_MAX - 1);
        last.push_front(scan);
    });
}

/// Notes that the next scan needs the cold rows of a table that is tiered by rows, which may be a partition.
pub fn record_partition(root: Tree<pg_sys::PlannerInfo>, rel: Tree<pg_sys::RelOptInfo>, scans_lake: bool) {
    partitions::note(root, rel, ScanMark::now().0, scans_lake);
}

/// Notes that the next scan may be worth keeping even if the statement is not short.
pub fn record_candidate(table: pg_sys::Oid, foreign_table: pg_sys::Oid) {
    local_conditions::note(ScanMark::now().0, Candidate { table, foreign_table });
}

/// A position in the sequence of scans that this process has planned.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct ScanMark(usize);

impl ScanMark {
    /// Call this before the statement is planned.
    pub fn now() -> Self {
        Self(PLANNED.with_borrow(|(count, _)| *count))
    }

    /// Whether any scan has been planned since the mark.
    pub fn has_scans(self) -> bool {
        Self::now().0 > self.0
    }

    /// Returns the scans that have been planned since the mark, or `None` if there are more than [`SCANS_MAX`].
    fn scans(self) -> Option<Vec<PlannedScan>> {
        PLANNED.with_borrow(|(count, last)| {
            let new = count - self.0;
            (new <= SCANS_MAX).then(|| last.iter().take(new).copied().collect())
        })
    }

    /// Returns the scan that has been planned since the mark, if there is exactly one.
    fn only_scan(self) -> Option<PlannedScan> {
        PLANNED.with_borrow(|(count, last)| (*count == self.0 + 1).then(|| last[0]))
    }

    /// Lets the plan cache keep the generic plan of a top-N query whose LIMIT is a parameter. PostgreSQL assumes a tenth of the
    /// table, and would plan each execution, although no other plan is better for any value of the LIMIT.
    pub fn correct_top_n_cost(self, planned: Tree<pg_sys::PlannedStmt>) {
        if !self.only_scan().is_some_and(|scan| scan.is_exact_top_n) {
            return;
        }
        let Some(top) = planned.plan_tree() else { return };
        let Some(limit) = top.downcast::<pg_sys::Limit>() else { return };
        let Some(scan) = top
            .lefttree()
            .and_then(|below| if below.tag() == Tag::T_LockRows { below.lefttree() } else { Some(below) })
        else {
            return;
        };
        let is_unknown = |count: Option<Tree>| count.is_some_and(|it| !it.is::<pg_sys::Const>());
        if only_reads_indexes(scan) && [limit.limit_count(), limit.limit_offset()].into_iter().any(is_unknown) {
            top.set_startup_cost(scan.startup_cost());
            top.set_total_cost(scan.startup_cost());
        }
    }
}

/// Whether a plan passes on the rows of a top-N scan and of the indexes of hot partitions, and discards none.
fn only_reads_indexes(plan: Tree<pg_sys::Plan>) -> bool {
    let children = match plan.tag() {
        Tag::T_CustomScan => return true,
        Tag::T_IndexScan | Tag::T_IndexOnlyScan => return plan.qual().is_empty(),
        Tag::T_Append => plan.expect_kind::<pg_sys::Append>().appendplans(),
        Tag::T_MergeAppend => plan.expect_kind::<pg_sys::MergeAppend>().mergeplans(),
        _ => return false,
    };
    children.iter().all(|child| only_reads_indexes(child))
}

/// The plan of a statement without pushdown, and the result of the comparison.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Trial<'a> {
    pub planned: Tree<'a, pg_sys::PlannedStmt>,
    /// The plan is better than one with pushdown.
    pub is_short: bool,
    /// The estimated cost of that other plan, or zero.
    pub pushdown_cost: f64,
    pub tables: Tables<'a>,
}

/// What a trial that is not short has found out about the tables, by their OIDs.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Tables<'a> {
    /// These should keep their indexes if the others are replaced.
    pub indexed: List<'a, pg_sys::Oid>,
    /// Some part of the statement scans the cold rows of these.
    pub scanned: List<'a, pg_sys::Oid>,
    /// The partitions whose cold tiers pushdown should read.
    pub partitions: List<'a, pg_sys::Oid>,
    /// This should keep its scan if pushdown leaves one of its conditions to PostgreSQL.
    pub candidate: Candidate,
    /// The engine should aggregate the hot rows too.
    pub has_many_hot_rows: bool,
}

impl<'a> Trial<'a> {
    /// Plans a copy of a statement, which first goes through `prepare`. Unless it `may_be_short`, that serves only to find
    /// its [`Tables`]. An error leaves this function by a long jump.
    ///
    /// # Safety
    /// The arguments are valid for the planner, and the long jump skips no Rust destructor.
    pub unsafe fn plan(
        query: Tree<'a, pg_sys::Query>,
        text: *const std::ffi::c_char,
        options: i32,
        params: Params,
        may_be_short: bool,
        prepare: impl FnOnce(Tree<pg_sys::Query>),
    ) -> Self {
        let (mark, copy) = (ScanMark::now(), guarded_copy(query));
        prepare(copy);
        let is_sorted_cursor = early_stop::pages_through(query, options);
        // SAFETY: the planner gets a copy, and no value here has a destructor.
        let planned = unsafe { Tree::new(planner::call_next(copy.as_ptr(), text, options, params.as_ptr())) };
        conclude(mark, planned, may_be_short, is_sorted_cursor)
    }
}

#[pg_guard]
pub extern "C-unwind" fn guarded_copy(query: Tree<pg_sys::Query>) -> Tree<pg_sys::Query> {
    query.copy()
}

#[pg_guard]
extern "C-unwind" fn conclude(
    mark: ScanMark,
    planned: Tree<pg_sys::PlannedStmt>,
    may_be_short: bool,
    is_sorted_cursor: bool,
) -> Trial {
    let top = planned.plan_tree().expect("a planned query has a plan");
    // Pushdown would have to sort all rows for the first page of such a cursor.
    let share = if is_sorted_cursor { (CURSOR_ROWS / top.plan_rows()).min(1.0) } else { 1.0 };
    let cost = top.startup_cost() + share * (top.total_cost() - top.startup_cost());
    let scans = mark.scans();
    // If there are too many scans to compare, a lookup in each partition would otherwise become a scan of all of them.
    let with_indexes = scans.is_some();
    let pushdown_cost = scans.as_deref().map_or(0.0, pushdown_cost);
    let scanned = Vec::from_iter(scans.iter().flatten().filter(|scan| scan.scans_lake).map(|scan| scan.table));
    let has_many_hot_rows = scans.as_deref().is_some_and(has_many_hot_rows);
    let verdict = match scans {
        _ if !may_be_short => Verdict::PushDown { except: Vec::new() },
        _ if gucs::indexes::forced_plan() != ForcedPlan::Off => Verdict::Short,
        Some(scans) => judge(&scans, cost),
        None => Verdict::PushDown { except: Vec::new() },
    };
    let Verdict::PushDown { except } = verdict else {
        return Trial { planned, is_short: true, pushdown_cost, tables: Tables::default() };
    };
    // SAFETY: the list is new, and holds OIDs.
    let list = |tables: Vec<pg_sys::Oid>| unsafe { List::new(node::oid_list(tables)) };
    let [indexed, scanned] = [except, scanned].map(|tables| list(tables.into_iter().map(pg_sys::Oid::from).collect()));
    let partitions = list(partitions::since(mark.0, with_indexes));
    let tables = Tables { indexed, scanned, partitions, candidate: local_conditions::since(mark.0), has_many_hot_rows };
    Trial { planned, is_short: false, pushdown_cost, tables }
}
