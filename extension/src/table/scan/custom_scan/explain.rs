//! Shows which tiers the scan reads, and how it finds its cold rows.

use pgrx::pg_sys::{self, ScanState};

use super::{
    cold_rows::ColdRows,
    plan::{Plan, SeekPlan},
    requests::with_request,
};
use crate::{
    catalog::table::Table,
    pg::{catalog, node},
    scan::explain::{Explain, Tier},
    table::{
        indexes::{bitmap::Bitmap, description::Indexes, search::Search},
        lake::Lake,
        scan::cold_scan::{ColdScan, Order, Request},
    },
};

/// # Safety
/// The node is initialized and has this plan, and its EXPLAIN callback is running.
pub unsafe fn tier(node: &ScanState, plan: &Plan, out: &Explain) {
    // SAFETY: an initialized node has its table open.
    let table = unsafe { (*node.ss_currentRelation).rd_id };
    let tier = match Table::of(table) {
        _ if plan.has_only_hot_rows => Tier::Hot,
        Some(table) if table.keeps_hot_rows() => Tier::Both,
        _ => Tier::Cold,
    };
    // SAFETY: the node is a custom scan.
    unsafe { out.own_scan(node.ps.plan, tier, &[table.to_u32()]) }
}

/// # Safety
/// The node is initialized and has this plan, and the last two arguments are those of an EXPLAIN callback.
pub unsafe fn cold_rows(
    (node, plan): (&ScanState, &Plan),
    cold: &ColdRows,
    ancestors: *mut pg_sys::List,
    output: *mut pg_sys::ExplainState,
) {
    // SAFETY: the node has its table open, and the conditions are expressions of its plan.
    unsafe {
        let Ok(Some(lake)) = Lake::of(node.ss_currentRelation) else { return };
        let out = Explain::new(output);
        let seek = plan.seek.as_ref().zip(Indexes::of(&lake));
        if let Some((seek, indexes)) = &seek {
            show_indexes((node, plan), (seek, indexes), &cold.conditions, ancestors, output);
            if (*output).analyze {
                let counts = cold.index_counts();
                out.number(c"Seeks", counts.seeks);
                out.number(c"Rows From Copies", counts.rows_from_copies);
                out.number(c"Rows From Pages", counts.rows_from_pages);
                out.number(c"Uncovered Files", counts.uncovered_files);
            }
        }
        if seek.is_none() || cold.has_run_query {
            let order = Order { keys: &plan.order, first_batch: plan.first_batch };
            let explain = |request: Request| ColdScan::explain(&lake, &request, order, output);
            with_request((node, plan), (&cold.conditions, false), explain);
        }
    }
}

unsafe fn show_indexes(
    (node, plan): (&ScanState, &Plan),
    (seek, indexes): (&SeekPlan, &Indexes),
    conditions: &[*mut pg_sys::Node],
    ancestors: *mut pg_sys::List,
    output: *mut pg_sys::ExplainState,
) {
    // SAFETY: the conditions are those of the node's plan.
    unsafe {
        let (out, relid) = (Explain::new(output), (*node.ps.plan.cast::<pg_sys::Scan>()).scanrelid);
        if let Some(bitmap) = seek.bitmap.as_ref().and_then(|(plan, _)| Bitmap::new(plan, indexes, relid, conditions)) {
            out.text(if seek.reads_ranges { c"Cold Index If Few Rows" } else { c"Cold Index" }, &bitmap.describe());
        }
        let Some(index) = indexes.find(seek.index.into(), seek.variant).filter(|_| seek.reads_ranges) else { return };
        let search = Search::new(&index.parts, relid, conditions);
        out.text(c"Cold Index", &catalog::schema_and_name(index.oid).1);
        if !search.conditions.is_empty() {
            let context = pg_sys::set_deparse_context_plan((*output).deparse_cxt, node.ps.plan, ancestors);
            let all = pg_sys::make_ands_explicit(node::list(search.conditions.iter().copied()));
            let text = pg_sys::deparse_expression(all.cast(), context, (*output).verbose, false);
            out.text(c"Cold Index Cond", &catalog::text(text));
        }
        if let Some(is_backward) = search.direction(&index.parts, &plan.order).filter(|_| !plan.order.is_empty()) {
            out.text(c"Cold Index Direction", if is_backward { "Backward" } else { "Forward" });
        }
    }
}
