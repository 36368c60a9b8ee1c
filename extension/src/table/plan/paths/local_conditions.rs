//! Keeps the scan `Iceberg Table` if a condition cannot be pushed down, and that scan would receive much less than a foreign scan.
//!
//! A foreign scan cannot stop at the LIMIT of `WHERE my_function(x) ORDER BY total LIMIT 20`, and sends all its rows to
//! PostgreSQL. A sorted scan takes them in the order of the query, and stops once enough have passed. An unsorted one fetches
//! [large values](large_values) only for the rows that pass.
//!
//! Whether a condition stays in PostgreSQL is known only when the plan with pushdown has been made. The trial therefore names a
//! [`Candidate`], and the statement is planned once more if that plan filters the candidate's rows.

use std::cell::Cell;

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, Query},
};

use super::{
    early_stop::{self, CURSOR_ROWS, TOP_N_ROWS_MAX},
    seeks::Scan,
};
use crate::{
    fdw::QUERY_COST,
    pg::{
        node,
        tree::{List, Tree},
    },
    scan::comparisons,
    table::{lake::Lake, scan::large_values},
};

/// A query that is expected to need more than this share of the matching rows gains too little.
const SHARE_MAX: f64 = 0.1;
/// The cost of sending a byte of a large value.
const BYTE_COST: f64 = 0.0005;

/// A table whose scan in a trial may be worth keeping. Both OIDs are invalid if there is none.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Candidate {
    /// The table as the statement names it.
    pub table: pg_sys::Oid,
    pub foreign_table: pg_sys::Oid,
}

impl Candidate {
    const NONE: Self = Self { table: pg_sys::InvalidOid, foreign_table: pg_sys::InvalidOid };

    pub fn exists(self) -> bool {
        self.table != pg_sys::InvalidOid
    }
}

impl Default for Candidate {
    fn default() -> Self {
        Self::NONE
    }
}

thread_local! {
    /// The last candidate, with the number of scans that were planned before it. Subqueries are planned before their parents.
    static LAST: Cell<(usize, Candidate)> = const { Cell::new((0, Candidate::NONE)) };
}

/// A cheap test of whether the only table of a query that has not been planned could be a candidate.
pub fn may_apply(statement: Tree<Query>, query: Tree<Query>, lake: &Lake, attributes: i16) -> bool {
    let levels = [statement, query];
    let is_top_n = |it: &Tree<Query>| it.limit_count().is_some() && !it.sort_clause().is_empty();
    let computes = |it: &Tree<Query>| it.has_sub_links() || it.where_clause().is_some_and(Tree::leaks_columns);
    query.join_items().exactly().is_some_and(|[only]| only.is::<pg_sys::RangeTblRef>())
        && !query.has_aggs()
        && query.group_clause().is_empty()
        && levels.iter().any(computes)
        && (levels.iter().any(is_top_n) || large_values::bytes(lake, 1..=attributes).is_some())
}

/// Whether a scan that has `rows` rows and this cost for its heap part would be better than sending all its cold rows.
pub fn is_worthwhile((scan, lake): (&Scan, &Lake), rows: f64, heap_cost: f64, may_stop_early: bool) -> bool {
    let (prices, root) = (scan.prices, scan.prices.root);
    let sent_rows = || {
        let plain = Vec::from_iter(scan.conditions.iter().copied().filter(|it| !it.leaks_columns()));
        prices.cold_rows * prices.share(&plain)
    };
    let saving = || {
        if !scan.order.is_empty() {
            let wanted = if root.limit_tuples() < 0.0 { CURSOR_ROWS } else { root.limit_tuples() };
            let stops_early = early_stop::is_expected(root) && wanted <= TOP_N_ROWS_MAX.min(rows * SHARE_MAX);
            return stops_early.then(|| sent_rows() * prices.received_row());
        }
        (!may_stop_early && rows <= large_values::ROWS_MAX as f64).then_some(())?;
        let outputs = comparisons::attributes(prices.rel.reltarget().exprs(), prices.relid());
        // Zero stands for the whole row.
        let needed =
            Vec::from_iter((1..=prices.rel.max_attr()).filter(|it| outputs.contains(it) || outputs.contains(&0)));
        let bytes = large_values::untested_bytes(lake, &needed, scan.conditions, prices.relid())?;
        Some((sent_rows() - rows) * bytes * BYTE_COST - QUERY_COST)
    };
    // Parallel workers could save about half of the time for the heap part.
    root.all_baserels().len() == 1 && saving().is_some_and(|saving| saving > heap_cost / 2.0)
}

pub(super) fn note(position: usize, candidate: Candidate) {
    LAST.set((position, candidate));
}

pub(super) fn since(position: usize) -> Candidate {
    let (noted, candidate) = LAST.get();
    if noted >= position { candidate } else { Candidate::NONE }
}

/// Whether PostgreSQL applies a condition to all rows of a foreign scan of the candidate.
#[pg_guard]
pub extern "C-unwind" fn is_filtered(planned: Tree<pg_sys::PlannedStmt>, candidate: Candidate) -> bool {
    let tops = planned.subplans().iter().flatten().chain(planned.plan_tree());
    let mut open = Vec::from_iter(tops.map(|top| (top, false)));
    while let Some((plan, has_filter_above)) = open.pop() {
        let has_filter = (has_filter_above && plan.tag() != Tag::T_Limit) || !plan.qual().is_empty();
        let mut children = Vec::from_iter(plan.lefttree().into_iter().chain(plan.righttree()));
        if let Some(append) = plan.downcast::<pg_sys::Append>() {
            children.extend(append.appendplans());
        } else if let Some(merge) = plan.downcast::<pg_sys::MergeAppend>() {
            children.extend(merge.mergeplans());
        } else if let Some(scan) = plan.downcast::<pg_sys::SubqueryScan>() {
            children.push(scan.subplan());
        } else if has_filter && plan.tag() == Tag::T_ForeignScan {
            let entry = plan.scanned_entry().and_then(|index| planned.rtable().get(index as usize - 1));
            if entry.is_some_and(|entry| entry.relid() == candidate.foreign_table) {
                return true;
            }
        }
        open.extend(children.into_iter().map(|child| (child, has_filter)));
    }
    false
}

/// Returns a list of tables with the candidate's added.
#[pg_guard]
pub extern "C-unwind" fn add_table(tables: List<pg_sys::Oid>, candidate: Candidate) -> List<pg_sys::Oid> {
    // SAFETY: the list is new, and holds OIDs.
    unsafe { List::new(node::oid_list(tables.iter().chain([candidate.table]))) }
}
