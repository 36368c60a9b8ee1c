//! The functions that PostgreSQL's executor calls for the custom scan.

use std::ffi::{CStr, c_int};

use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::PushdownScan;
use crate::{
    delta,
    error::OrRaise,
    pg::{
        executor::{ExecScan, Methods},
        expressions, node, privilege,
        tree::Tree,
    },
    pushdown::placeholder,
    scan::{
        explain::{Explain, Tier},
        materialize::Materialize,
        node::{ScanNode, ScanTable},
        shared, statistics, verification,
    },
};

/// The `Custom Plan Provider` in EXPLAIN, on which programs rely.
pub const NAME: &CStr = c"ColdFront";

/// PostgreSQL's scan state, followed by a pointer to ours.
#[repr(C)]
struct Node {
    base: pg_sys::CustomScanState,
    scan: *mut PushdownScan,
}

static EXECUTION: Methods<pg_sys::CustomExecMethods> = Methods(pg_sys::CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    MarkPosCustomScan: None,
    RestrPosCustomScan: None,
    EstimateDSMCustomScan: None,
    InitializeDSMCustomScan: None,
    ReInitializeDSMCustomScan: None,
    InitializeWorkerCustomScan: None,
    ShutdownCustomScan: None,
    ExplainCustomScan: Some(explain_node),
});

/// Creates the executor node.
#[pg_guard]
pub unsafe extern "C-unwind" fn create(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the node is zeroed, and begins with a CustomScanState.
    unsafe {
        let node: *mut Node = node::make_extended(pg_sys::NodeTag::T_CustomScanState);
        (*node).base.methods = &raw const EXECUTION.0;
        node.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut pg_sys::CustomScanState, estate: *mut pg_sys::EState, flags: c_int) {
    if flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 != 0 {
        return;
    }
    // SAFETY: `create` made the node; the state is dropped with the executor's memory context.
    unsafe {
        let (base, estate) = (Tree::new(node).plan_state(), Tree::new(estate));
        let custom = base.plan().expect_kind::<pg_sys::CustomScan>();
        let plan = placeholder::plan_of(custom);
        let tables = plan.tables.iter().zip(&plan.foreign_tables).map(|(name, oid)| {
            let foreign_table = (*oid).into();
            let delta = delta::of(foreign_table).filter(|_| plan.sql.reads_present(name));
            ScanTable { name: name.clone(), foreign_table, delta, visible_writes: None }
        });
        let is_parameterized = expressions::comes_from_nodes(custom.custom_exprs());
        let mut state = PushdownScan {
            node: ScanNode::new(base, custom.custom_exprs(), plan.condition, tables.collect(), None),
            plan,
            user: privilege::current_user(),
            fallback_query: placeholder::fallback_of(custom),
            fallback: None,
            has_begun: false,
            misses_own_changes: false,
            has_read_heaps: false,
            heaps: Vec::new(),
            cached_pages: 0,
            is_wide: false,
            materialize: if is_parameterized { Materialize::Disabled } else { Materialize::First },
        };
        state.note_visible_writes().map_err(|e| e.on_relation(&state.plan.relations)).or_raise();
        shared::allow_renewal(state.node.executor());
        let mut context = PgMemoryContexts::For((*estate.as_ptr()).es_query_cxt);
        (*node.cast::<Node>()).scan = context.leak_and_drop_on_delete(state);
        // Only a statement's sole cold scan starts early. If its stream failed, another scan could otherwise run into
        // the aborted engine transaction before this one renews it.
        if let Some(scan) = self::state(node)
            && scan.plan.is_partial
            && estate.range_table().iter().filter(|entry| entry.relkind() == b'f').count() == 1
            && shared::only_reads(estate)
            && !is_parameterized
            // Workers can start only while the executor runs.
            && !scan.plan.heaps.iter().any(|heap| heap.is_parallel(estate))
        {
            verification::check_subplans(estate);
            scan.start().map_err(|e| e.on_relation(&scan.plan.relations)).or_raise();
        }
    }
}

/// An error leaves this function by a long jump, so it must not hold a value with a destructor.
unsafe extern "C-unwind" fn execute(node: *mut pg_sys::CustomScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: the node is initialized, and both callbacks have the signatures that ExecScan expects.
    unsafe { ExecScan(&raw mut (*node).ss, Some(next), Some(recheck)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn next(node: *mut pg_sys::ScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `begin` made the state; slot and context belong to the node.
    unsafe {
        let slot = Tree::new(node).slot();
        slot.clear();
        if let Some(scan) = state(node.cast()) {
            let more = scan.next(slot);
            more.map_err(|e| e.on_relation(&scan.plan.relations)).or_raise();
        }
        slot.as_ptr()
    }
}

/// EvalPlanQual never rechecks this scan, because it keeps a copy of the subquery's row.
unsafe extern "C-unwind" fn recheck(_node: *mut pg_sys::ScanState, _slot: *mut pg_sys::TupleTableSlot) -> bool {
    true
}

unsafe fn state<'a>(node: *mut pg_sys::CustomScanState) -> Option<&'a mut PushdownScan> {
    // SAFETY: the pointer is null or refers to the state that `begin` gave to the executor's memory context.
    unsafe { (*node.cast::<Node>()).scan.as_mut() }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut pg_sys::CustomScanState) {
    // SAFETY: `create` allocated the node, and `begin` has initialized it.
    unsafe {
        if let Some(scan) = state(node) {
            scan.rewind();
        }
        pg_sys::ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut pg_sys::CustomScanState) {
    // SAFETY: `create` allocated the node, and `begin` has initialized it.
    if let Some(scan) = unsafe { state(node) } {
        scan.node.stream.close();
        if let (Some(reason), rows @ 1..) = (&scan.plan.unfinished, scan.node.stream.stats.rows) {
            statistics::record(scan.plan.foreign_tables[0], reason, rows);
        }
        if let Some(fallback) = scan.fallback.take() {
            fallback.end();
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain_node(
    node: *mut pg_sys::CustomScanState,
    _ancestors: *mut pg_sys::List,
    es: *mut pg_sys::ExplainState,
) {
    // SAFETY: `create` allocated the node, and `begin` has initialized it.
    unsafe {
        let planned = Tree::new(node).plan_state().plan();
        let plan = placeholder::plan_of(planned.expect_kind());
        let out = Explain::new(es);
        out.own_scan(planned, Tier::Cold, &plan.foreign_tables);
        out.engine_work("query", &plan.sql, plan.is_blocking, plan.unfinished.as_deref());
        if let Some(scan) = state(node).filter(|_| (*es).analyze) {
            out.query_stats(&scan.node.stream);
            if scan.cached_pages > 0 {
                out.number(c"Heap Pages Cached", scan.cached_pages);
            }
            if let Some(cause) = scan.fallback.as_ref().and_then(|fallback| fallback.cause) {
                out.text(c"Engine Fallback", cause.label());
            }
        }
    }
}
