//! The functions that PostgreSQL's executor calls for the custom scan.

use std::ffi::{CStr, c_int};

use arrow_ipc::reader::StreamDecoder;
use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::Scan;
use crate::{
    error::OrRaise,
    pg::{expressions, node},
    pushdown::custom_path,
    scan::{
        explain,
        materialize::Materialize,
        shared,
        stream::{self, ScanStats},
    },
};

/// What EXPLAIN calls the node.
pub const NAME: &CStr = c"ColdFront";

/// The executor's node, with our state behind it.
#[repr(C)]
struct Node {
    base: pg_sys::CustomScanState,
    scan: *mut Scan,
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
        let plan = (*node).ss.ps.plan.cast::<pg_sys::CustomScan>();
        let states = pg_sys::ExecInitExprList((*plan).custom_exprs, node.cast());
        let answer = custom_path::plan_of(plan);
        shared::join(estate as usize);
        shared::allow_renewal(estate as usize);
        let state = Scan {
            is_wide: false,
            is_cut: false,
            sent: Vec::new(),
            answer,
            values: node::members(states),
            estate: estate as usize,
            user: pg_sys::GetUserId(),
            fallback_query: custom_path::fallback_of(plan),
            fallback: None,
            has_begun: false,
            stream: None,
            decoder: StreamDecoder::new(),
            batch: None,
            delivered: ScanStats::default(),
            replay: match expressions::comes_from_nodes((*plan).custom_exprs.cast()) {
                true => Materialize::Never,
                false => Materialize::First,
            },
            batch_context: stream::batch_context(estate),
        };
        let mut context = PgMemoryContexts::For((*estate).es_query_cxt);
        (*node.cast::<Node>()).scan = context.leak_and_drop_on_delete(state);
        // If a stream that was opened ahead failed, another scan could meet the aborted transaction before this one renews it.
        let entries = node::members::<pg_sys::RangeTblEntry>((*estate).es_range_table);
        if let Some(scan) = self::state(node)
            && scan.answer.is_half
            && entries.iter().filter(|entry| (***entry).relkind as u8 == b'f').count() == 1
            && shared::only_reads(estate)
            && !expressions::comes_from_nodes((*plan).custom_exprs.cast())
        {
            scan.start((*node).ss.ps.ps_ExprContext).map_err(|e| e.on_relation(&scan.answer.relations)).or_raise();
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
            let more = scan.next(slot, (*node).ps.ps_ExprContext);
            more.map_err(|e| e.on_relation(&scan.answer.relations)).or_raise();
        }
        slot
    }
}

/// Rows of the engine are never looked at again: where PostgreSQL does that, it keeps a copy of them.
unsafe extern "C-unwind" fn recheck(_node: *mut pg_sys::ScanState, _slot: *mut pg_sys::TupleTableSlot) -> bool {
    true
}

unsafe fn state<'a>(node: *mut pg_sys::CustomScanState) -> Option<&'a mut Scan> {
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
        scan.close();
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
        let answer = custom_path::plan_of((*node).ss.ps.plan.cast());
        explain::text(c"Engine SQL", &answer.sql.display(), es);
        if let Some(scan) = state(node).filter(|_| (*es).analyze) {
            explain::delivered(scan.delivered, es);
            if let Some(fallback) = &scan.fallback {
                explain::text(c"Engine Fallback", fallback.cause.label(), es);
            }
        }
    }
}
