//! The functions that PostgreSQL's executor calls for the custom scan.

use std::ffi::{CStr, c_int};

use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::PushdownScan;
use crate::{
    delta,
    error::OrRaise,
    pg::{expressions, node},
    pushdown::custom_path,
    scan::{
        explain::Explain,
        materialize::Materialize,
        node::{ScanNode, ScanTable},
        shared,
    },
};

/// What EXPLAIN calls the node.
pub const NAME: &CStr = c"ColdFront";

/// The executor's node, with our state behind it.
#[repr(C)]
struct Node {
    base: pg_sys::CustomScanState,
    scan: *mut PushdownScan,
}

static EXECUTION: Callbacks = Callbacks(pg_sys::CustomExecMethods {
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

struct Callbacks(pg_sys::CustomExecMethods);
// SAFETY: a constant table of function pointers and a name.
unsafe impl Sync for Callbacks {}

unsafe extern "C-unwind" {
    /// `executor/executor.h`, without the guard of the generated binding: errors only pass through here.
    fn ExecScan(
        node: *mut pg_sys::ScanState,
        access: pg_sys::ExecScanAccessMtd,
        recheck: pg_sys::ExecScanRecheckMtd,
    ) -> *mut pg_sys::TupleTableSlot;
}

/// Makes the executor's node.
#[pg_guard]
pub unsafe extern "C-unwind" fn create(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: a zeroed node, whose first field is PostgreSQL's own.
    unsafe {
        let node: *mut Node = node::make(pg_sys::NodeTag::T_CustomScanState);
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
        let custom = (*node).ss.ps.plan.cast::<pg_sys::CustomScan>();
        let plan = custom_path::plan_of(custom);
        let tables = plan.tables.iter().zip(&plan.foreign_tables).map(|(name, oid)| {
            let foreign_table = (*oid).into();
            ScanTable { name: name.clone(), foreign_table, delta: delta::of(foreign_table) }
        });
        let is_parameterized = expressions::comes_from_nodes((*custom).custom_exprs.cast());
        let state = PushdownScan {
            node: ScanNode::new(node.cast(), (*custom).custom_exprs, plan.condition, tables.collect()),
            plan,
            user: pg_sys::GetUserId(),
            fallback_query: custom_path::fallback_of(custom),
            fallback: None,
            has_begun: false,
            heaps: Vec::new(),
            is_wide: false,
            has_cut_bounds: false,
            materialize: if is_parameterized { Materialize::Disabled } else { Materialize::First },
        };
        shared::allow_renewal(state.node.executor());
        let mut context = PgMemoryContexts::For((*estate).es_query_cxt);
        (*node.cast::<Node>()).scan = context.leak_and_drop_on_delete(state);
        // If a stream that was opened ahead failed, another scan could meet the aborted transaction before this one renews it.
        let entries = node::members::<pg_sys::RangeTblEntry>((*estate).es_range_table);
        if let Some(scan) = self::state(node)
            && scan.plan.is_partial
            && entries.iter().filter(|entry| (***entry).relkind as u8 == b'f').count() == 1
            && shared::only_reads(estate)
            && !is_parameterized
        {
            scan.start().map_err(|e| e.on_relation(&scan.plan.relations)).or_raise();
        }
    }
}

/// No Rust value lives across the call, which may leave by a long jump.
unsafe extern "C-unwind" fn execute(node: *mut pg_sys::CustomScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: PostgreSQL's own loop over rows, with conditions and projection.
    unsafe { ExecScan(&raw mut (*node).ss, Some(next), Some(recheck)) }
}

#[pg_guard]
unsafe extern "C-unwind" fn next(node: *mut pg_sys::ScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `begin` made the state; slot and context belong to the node.
    unsafe {
        let slot = (*node).ss_ScanTupleSlot;
        pg_sys::ExecClearTuple(slot);
        if let Some(scan) = state(node.cast()) {
            let more = scan.next(slot);
            more.map_err(|e| e.on_relation(&scan.plan.relations)).or_raise();
        }
        slot
    }
}

/// Rows of the engine are never looked at again: where PostgreSQL does that, it keeps a copy of them.
unsafe extern "C-unwind" fn recheck(_node: *mut pg_sys::ScanState, _slot: *mut pg_sys::TupleTableSlot) -> bool {
    true
}

unsafe fn state<'a>(node: *mut pg_sys::CustomScanState) -> Option<&'a mut PushdownScan> {
    // SAFETY: null, or the state that `begin` leaked into the executor's context.
    unsafe { (*node.cast::<Node>()).scan.as_mut() }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut pg_sys::CustomScanState) {
    // SAFETY: the node is ours.
    unsafe {
        if let Some(scan) = state(node) {
            scan.rewind();
        }
        pg_sys::ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut pg_sys::CustomScanState) {
    // SAFETY: the node is ours; its state is dropped with its memory context.
    if let Some(scan) = unsafe { state(node) } {
        scan.node.stream.close();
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
    // SAFETY: the node is ours.
    unsafe {
        let plan = custom_path::plan_of((*node).ss.ps.plan.cast());
        let out = Explain::new(es);
        out.text(c"Engine SQL", &plan.sql.display());
        if let Some(scan) = state(node).filter(|_| (*es).analyze) {
            out.stats(&scan.node.stream.stats, false);
            if let Some(fallback) = &scan.fallback {
                out.text(c"Engine Fallback", fallback.cause.label());
            }
        }
    }
}
