//! Runs scans, and restarts statements with a new snapshot.

use pgrx::pg_sys;

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that the errors of conditions pass through unchanged.
    pub fn ExecScan(
        node: *mut pg_sys::ScanState,
        next: pg_sys::ExecScanAccessMtd,
        recheck: pg_sys::ExecScanRecheckMtd,
    ) -> *mut pg_sys::TupleTableSlot;
    fn slot_getsomeattrs_int(slot: *mut pg_sys::TupleTableSlot, count: i32);
    fn ExecReScan(node: *mut pg_sys::PlanState);
}

/// A table of the callbacks of a custom scan, which can be a static variable.
pub struct Methods<T>(pub T);
// SAFETY: the tables are immutable and point only to functions and static strings.
unsafe impl<T> Sync for Methods<T> {}

/// Like `ExecProcNode`, but without a guard. Returns `None` at the end.
///
/// # Safety
/// The node is initialized. The caller holds no value with a destructor, because an error jumps out.
pub unsafe fn next_row(node: *mut pg_sys::PlanState) -> Option<*mut pg_sys::TupleTableSlot> {
    // SAFETY: an initialized node returns null or a valid slot.
    unsafe {
        if !(*node).chgParam.is_null() {
            ExecReScan(node);
        }
        let row = (*node).ExecProcNode?(node);
        (!row.is_null() && u32::from((*row).tts_flags) & pg_sys::TTS_FLAG_EMPTY == 0).then_some(row)
    }
}

/// Like `slot_getattr`, but without a guard, whose cost matters for each row of a scan.
///
/// # Safety
/// The slot has a row with this attribute. The caller holds no value with a destructor, because an error jumps out.
pub unsafe fn value_of(slot: *mut pg_sys::TupleTableSlot, attribute: i16) -> Option<pg_sys::Datum> {
    // SAFETY: the arrays are read only as far as the row is deformed.
    unsafe {
        if (*slot).tts_nvalid < attribute {
            slot_getsomeattrs_int(slot, attribute.into());
        }
        let at = attribute as usize - 1;
        (!*(*slot).tts_isnull.add(at)).then(|| *(*slot).tts_values.add(at))
    }
}

/// Undoes `ExecutorStart` and gives the statement a current snapshot, as if it had just arrived. That snapshot also
/// becomes the active one, which the statement's functions use.
///
/// # Safety
/// The executor has started but not run, and the statement's snapshot is the active one.
pub unsafe fn undo_start(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has not run, and it is shut down before its snapshot is replaced.
    unsafe {
        end_unrun(description);
        renew_snapshot(description);
    }
}

unsafe fn end_unrun(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has started but not run, so closing its trigger level is all that `ExecutorEnd` requires.
    unsafe {
        let estate = (*description).estate;
        if (*estate).es_top_eflags & pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 == 0 {
            pg_sys::AfterTriggerEndQuery(estate);
        }
        (*estate).es_finished = true;
        pg_sys::standard_ExecutorEnd(description);
    }
}

/// Replaces a statement's snapshot with the latest one.
///
/// # Safety
/// The executor has not started; the statement's snapshot is the active one.
pub unsafe fn renew_snapshot(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the depth of the active snapshot stack is unchanged, so the code that pushed the old one pops the new
    // one.
    unsafe {
        let old = (*description).snapshot;
        pg_sys::PopActiveSnapshot();
        pg_sys::PushCopiedSnapshot(pg_sys::GetLatestSnapshot());
        (*description).snapshot = pg_sys::RegisterSnapshot(pg_sys::GetActiveSnapshot());
        pg_sys::UnregisterSnapshot(old);
    }
}

/// Keeps a locked table open until an executor ends, although it is not in the range table.
///
/// # Safety
/// The executor has started.
pub unsafe fn keep_open(estate: *mut pg_sys::EState, table: pg_sys::Oid) {
    // SAFETY: the executor closes the relations in this list, which otherwise serve triggers, when it ends.
    unsafe {
        pgrx::PgMemoryContexts::For((*estate).es_query_cxt).switch_to(|_| {
            let entry: *mut pg_sys::ResultRelInfo = super::node::make::<pg_sys::ResultRelInfo>();
            pg_sys::InitResultRelInfo(
                entry,
                pg_sys::table_open(table, pg_sys::NoLock as i32),
                0,
                std::ptr::null_mut(),
                0,
            );
            (*estate).es_trig_target_relations = pg_sys::lappend((*estate).es_trig_target_relations, entry.cast());
        });
    }
}
