//! Shows which tiers the scan reads, and how it finds its cold rows.

use pgrx::pg_sys;

use super::{
    cold_rows::ColdRows,
    plan::{Plan, SeekPlan},
    requests::{needs_only_values, with_request},
    table_scan::TableScan,
};
use crate::{
    catalog::table::Table,
    pg::{catalog, tree::Tree},
    scan::explain::{Explain, Tier},
    table::{
        indexes::{bitmap::Bitmap, description::Indexes, search::Search},
        lake::Lake,
        scan::cold_scan::{ColdScan, Order, Request},
    },
};

/// The arguments of the node's EXPLAIN callback.
pub struct Output {
    pub out: Explain,
    pub is_analyze: bool,
    state: *mut pg_sys::ExplainState,
    ancestors: *mut pg_sys::List,
}

impl Output {
    /// # Safety
    /// The arguments are those of the callback, which outlasts the result.
    pub unsafe fn new(state: *mut pg_sys::ExplainState, ancestors: *mut pg_sys::List) -> Self {
        // SAFETY: the state is that of a running EXPLAIN.
        unsafe { Self { out: Explain::new(state), is_analyze: (*state).analyze, state, ancestors } }
    }

    fn deparse(&self, node: TableScan, conditions: &[Tree<'static>]) -> String {
        let plan = node.plan_state().plan();
        let all = plan.builder().and(conditions.iter().copied());
        // SAFETY: EXPLAIN is showing this node, to whose plan the conditions belong.
        unsafe {
            let context = pg_sys::set_deparse_context_plan((*self.state).deparse_cxt, plan.as_ptr(), self.ancestors);
            catalog::text(pg_sys::deparse_expression(all.as_ptr(), context, (*self.state).verbose, false))
        }
    }
}

pub fn tier(node: TableScan, plan: &Plan, out: &Explain) {
    let table = node.table().oid();
    let tier = match Table::of(table) {
        _ if plan.has_only_hot_rows => Tier::Hot,
        Some(table) if table.keeps_hot_rows() => Tier::Both,
        _ => Tier::Cold,
    };
    out.own_scan(node.plan_state().plan(), tier, &[table.to_u32()])
}

pub fn cold_rows((node, plan): (TableScan, &Plan), cold: &ColdRows, output: &Output) {
    let out = &output.out;
    let Ok(Some(lake)) = Lake::of(node.table()) else { return };
    let seek = plan.seek.as_ref().zip(Indexes::of(&lake));
    if let Some((seek, indexes)) = &seek {
        show_indexes((node, plan), (seek, indexes), &cold.conditions, output);
        if output.is_analyze {
            let counts = cold.index_counts();
            out.number(c"Seeks", counts.seeks);
            out.number(c"Rows From Copies", counts.rows_from_copies);
            out.number(c"Rows From Pages", counts.rows_from_pages);
            if counts.rows_counted > 0 {
                out.number(c"Rows Counted", counts.rows_counted);
            }
            out.number(c"Uncovered Files", counts.uncovered_files);
        }
    }
    if seek.is_none() || cold.has_run_query {
        let order = Order { keys: &plan.order, first_batch: plan.first_batch };
        // SAFETY: the request has new parameters and the snapshot of the executor.
        let explain = |mut request: Request| unsafe {
            request.nested.needs_only_values = needs_only_values((node, plan));
            request.nested.may_stop_early = plan.may_stop_early;
            ColdScan::explain(&lake, &request, order, out)
        };
        // SAFETY: the output is appended to a buffer that exists already.
        unsafe { with_request((node, plan), (&cold.conditions, false), explain) };
    }
}

fn show_indexes(
    (node, plan): (TableScan, &Plan),
    (seek, indexes): (&SeekPlan, &Indexes),
    conditions: &[Tree<'static>],
    output: &Output,
) {
    let out = &output.out;
    let relid = node.relid();
    if let Some(bitmap) = seek.bitmap.as_ref().and_then(|(plan, _)| Bitmap::new(plan, indexes, relid, conditions)) {
        out.text(if seek.reads_ranges { c"Cold Index If Few Rows" } else { c"Cold Index" }, &bitmap.describe());
    }
    let Some(index) = indexes.find(seek.index.into(), seek.variant).filter(|_| seek.reads_ranges) else { return };
    let search = Search::new(&index.parts, relid, conditions);
    out.text(c"Cold Index", &catalog::schema_and_name(index.oid).1);
    if !search.conditions.is_empty() {
        out.text(c"Cold Index Cond", &output.deparse(node, &search.conditions));
    }
    if let Some(is_backward) = search.direction(&index.parts, &plan.order).filter(|_| !plan.order.is_empty()) {
        out.text(c"Cold Index Direction", if is_backward { "Backward" } else { "Forward" });
    }
}
