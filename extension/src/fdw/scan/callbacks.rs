//! What PostgreSQL's executor calls for a scan.

use arrow_ipc::reader::StreamDecoder;
use pgrx::{PgList, PgMemoryContexts, pg_guard, pg_sys};

use super::{Scan, plan_of, state};
use crate::{
    delta,
    engine::session,
    error::OrRaise,
    pg::expressions::comes_from_nodes,
    scan::{
        keys,
        rescan_cache::RescanCache,
        shared,
        stream::{ScanStats, batch_context},
    },
    txn::{self, pending},
};

#[pg_guard]
pub unsafe extern "C-unwind" fn begin(node: *mut pg_sys::ForeignScanState, eflags: i32) {
    if eflags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 != 0 {
        return;
    }
    // SAFETY: the executor passes a valid node; the state is dropped with the executor's memory context.
    unsafe {
        let estate = (*node).ss.ps.state;
        let scan_plan = (*node).ss.ps.plan.cast::<pg_sys::ForeignScan>();
        let states = pg_sys::ExecInitExprList((*scan_plan).fdw_exprs, node.cast());
        let values = PgList::<pg_sys::ExprState>::from_pg(states).iter_ptr().collect();
        let mut context = PgMemoryContexts::For((*estate).es_query_cxt);
        let plan = plan_of(node);
        let delta = match plan.is_target || plan.locks {
            true => delta::to_change(plan.foreign_table.into(), &plan.table),
            false => delta::of(plan.foreign_table.into()),
        };
        let changes_before = pending::visible_changes(&plan.table, (*(*estate).es_snapshot).curcid).or_raise();
        let keeper = RescanCache::of(&plan);
        shared::join(estate as usize);
        let state = Scan {
            plan,
            values,
            estate: estate as usize,
            changes_before,
            was_without_rows: false,
            stream: None,
            decoder: StreamDecoder::new(),
            batch: None,
            at_end: false,
            delta,
            fresh: delta.filter(|_| (*scan_plan).scan.scanrelid > 0).map(delta::Rows::new),
            locker: None,
            gone: None,
            delivered: ScanStats::default(),
            keeper,
            batch_context: batch_context(estate),
        };
        (*node).fdw_state = context.leak_and_drop_on_delete(state).cast();
        let Some(scan) = self::state(node) else { return };
        let econtext = (*node).ss.ps.ps_ExprContext;
        let is_half = scan.plan.is_half && shared::only_reads(estate);
        let comes_late = comes_from_nodes((*scan_plan).fdw_exprs.cast());
        scan.gone = match delta {
            Some(delta) if scan.plan.asks_what_is_gone && scan.fresh.is_some() => {
                Some(context.switch_to(|_| delta::Tombstones::open(delta, (*estate).es_snapshot)))
            }
            _ => None,
        };
        // PostgreSQL looks at a changed row again with a second executor, which starts all sub-plans and may run none.
        let is_second = !(*estate).es_epq_active.is_null();
        if let Some(delta) = delta.filter(|_| (scan.plan.is_target || scan.plan.locks) && !is_second) {
            txn::lock_rows(&scan.plan.table, &scan.plan.relation).or_raise();
            if scan.plan.locks && !session::with(|s| s.txn.shared_tables().contains(&scan.plan.table)) {
                scan.locker = Some(context.switch_to(|_| delta::Locker::open(node, delta)));
            }
        }
        if (scan.reads_for_write() || scan.was_dirty() || is_half) && !comes_late && !is_second {
            scan.open_at_start(econtext).map_err(|e| e.on_relation(&scan.plan.relation)).or_raise();
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn iterate(node: *mut pg_sys::ForeignScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `begin` made the state; slot and context belong to the node.
    unsafe {
        let slot = (*node).ss.ss_ScanTupleSlot;
        pg_sys::ExecClearTuple(slot);
        let Some(scan) = state(node) else { return slot };
        loop {
            let econtext = (*node).ss.ps.ps_ExprContext;
            let more = scan.next(slot, econtext);
            let (plan, values) = (&scan.plan, &scan.values);
            let found = more.map_err(|e| e.on_relation(&plan.relation)).or_raise()
                || scan.fresh.as_mut().is_some_and(|fresh| {
                    fresh.next(node, &|places| keys::for_heap(&plan.keys, values, econtext, places))
                });
            let is_gone = found && scan.locker.as_mut().is_some_and(|locker| !locker.lock(node).or_raise());
            if !is_gone {
                return slot;
            }
            pg_sys::ExecClearTuple(slot);
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn rescan(node: *mut pg_sys::ForeignScanState) {
    // SAFETY: `begin` made the state.
    if let Some(scan) = unsafe { state(node) } {
        scan.close();
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn end(node: *mut pg_sys::ForeignScanState) {
    // SAFETY: `begin` made the state; it is dropped with its memory context.
    if let Some(scan) = unsafe { state(node) } {
        scan.end();
    }
}
