//! The `ExecutorStart` hook, which waits for `coldfront.min_watermark`, restarts statements with a stale snapshot, and
//! verifies their scans.
//!
//! PostgreSQL takes a statement's snapshot before the executor starts, and a writer takes ColdFront's locks during that
//! start. Suppose that an UPDATE waits there for a drain. Its snapshot still sees the drained rows in the heap part,
//! where they can no longer be changed. No row has been returned or changed yet, so at READ COMMITTED the hook undoes
//! the start and repeats it with a snapshot from after the wait.

use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::{real_tables, registry},
    catalog_queries::current_catalogs,
    ddl::{create_table::new_tables, guard::list_partitions, lake_changes::settle},
    delta::{bulk, heap_part, shmem, stand_ins},
    deparse::table_rows,
    dump::{dump_reads, restore_labels},
    engine::{session, version::Version},
    error::OrRaise,
    pg::{executor, gate, handles::Snapshot, locks, tree::Tree, triggers, xact},
    pushdown::generated,
    rollup,
    scan::verification,
    table::{access::executor_start, create_as, first_pass::late_snapshot, plan::stale_cutoff, scan::custom_scan},
    txn::joint,
    watermark,
};

type LockCounts = (usize, usize, usize);

static mut PREVIOUS: pg_sys::ExecutorStart_hook_type = None;

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that errors pass through unchanged.
    fn standard_ExecutorStart(description: *mut pg_sys::QueryDesc, flags: i32);
}

unsafe extern "C-unwind" fn start(description: *mut pg_sys::QueryDesc, flags: i32) {
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged.
    unsafe {
        if watermark::must_wait() {
            reach_watermark(description);
        }
        if late_snapshot::may_apply() {
            late_snapshot::renew(description);
        }
        fit_plan(description, flags);
        if heap_part::shows_any_parts() {
            dump_reads::before_execution(Tree::new((*description).plannedstmt), (*description).sourceText);
        }
        let unconnected = custom_scan::unconnected();
        loop {
            let before = lock_counts();
            verification::before_check((*description).snapshot, || {
                PREVIOUS.unwrap_or(standard_ExecutorStart)(description, flags)
            });
            if is_writer(description, flags) {
                executor_start::lock_targets(Tree::new((*description).planstate));
            }
            // The loop ends because each iteration must have locked another of the statement's tables.
            if lock_counts() == before || !undo_if_stale(description, &before) {
                break;
            }
            fit_plan(description, flags);
        }
        verification::check_plan(description);
        let plan = Tree::new((*description).plannedstmt);
        if flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 == 0 && list_partitions::may_be_named(plan) {
            list_partitions::refuse_statement(plan, (*description).sourceText);
        }
        if crate::table::is_loading_dump()
            && is_writer(description, flags)
            && (*description).sourceText == pg_sys::debug_query_string
        {
            restore_labels::before_insert(plan);
        }
        if current_catalogs::may_apply() && flags & pg_sys::EXEC_FLAG_BACKWARD as i32 == 0 {
            current_catalogs::apply(description);
        }
        if custom_scan::unconnected() != unconnected {
            custom_scan::connect((*description).planstate);
        }
        if rollup::registry::may_have_any() && flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 == 0 {
            rollup::cursors::prepare(description);
        }
        if is_writer(description, flags) {
            if triggers::are_disabled() {
                gate::check::before_write((*description).sourceText);
            }
            registry::note_targets((*description).estate);
            executor_start::begin_executor(description);
        } else if (*(*description).dest).mydest == pg_sys::CommandDest::DestIntoRel && new_tables::is_creating() {
            create_as::intercept(description, settle);
        }
    }
}

/// Makes sure that a statement's plan is valid for the snapshot that it has now.
unsafe fn fit_plan(description: *mut pg_sys::QueryDesc, flags: i32) {
    // SAFETY: the executor has not started, and the description is valid.
    unsafe {
        // The parts of a table in a dump do not depend on its cutoff, and may be planned only once.
        if real_tables::may_be_open() && !heap_part::shows_any_parts() {
            stale_cutoff::replace_plan(description, flags);
        }
        if (*(*description).plannedstmt).parallelModeNeeded {
            restrict_parallelism(description);
        }
        if !(*(*description).plannedstmt).invalItems.is_null() {
            generated::recheck(Tree::new((*description).plannedstmt));
        }
    }
}

/// Whether an executor that has started is going to change a table.
unsafe fn is_writer(description: *mut pg_sys::QueryDesc, flags: i32) -> bool {
    // SAFETY: the executor has started.
    let targets = unsafe { (*(*description).estate).es_opened_result_relations };
    flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 == 0 && !targets.is_null()
}

/// Runs a plan without workers if its functions could read cold rows that the transaction has written. Workers see
/// only those in the delta. At SERIALIZABLE, only the leader records what it reads of a hot tier. Workers do not know
/// the transaction's [`stand_ins`] either.
#[pg_guard]
unsafe extern "C-unwind" fn restrict_parallelism(description: *mut pg_sys::QueryDesc) {
    let has_lake_writes = session::try_with(|s| s.txn.write_count() > 0 || !s.txn.write_locks().is_empty());
    // SAFETY: the plan may be cached, so a shallow copy is changed, which lives as long as the description.
    unsafe {
        let plan = (*description).plannedstmt;
        // The list has an entry for each user-defined function of the plan.
        let may_miss_writes = !(*plan).invalItems.is_null() && (has_lake_writes == Some(true) || bulk::has_pending());
        if may_miss_writes
            || stand_ins::exist()
            || (xact::is_serializable() && Tree::new(plan).rtable().iter().any(table_rows::has_only_hot_rows))
        {
            let context = pg_sys::GetMemoryChunkContext(description.cast());
            let copy: *mut pg_sys::PlannedStmt = pg_sys::MemoryContextAlloc(context, size_of_val(&*plan)).cast();
            copy.write(pg_sys::PlannedStmt { parallelModeNeeded: false, ..*plan });
            (*description).plannedstmt = copy;
        }
    }
}

/// Waits until the server has reached `coldfront.min_watermark`, and renews the snapshot if necessary.
#[pg_guard]
unsafe extern "C-unwind" fn reach_watermark(description: *mut pg_sys::QueryDesc) {
    if watermark::await_minimum().or_raise() {
        // SAFETY: the executor has not started.
        unsafe { executor::renew_snapshot(description) };
    }
}

/// Returns the number of tables on which the transaction holds write locks and row locks, and a count of the locks on hot
/// tiers.
fn lock_counts() -> LockCounts {
    session::try_with(|s| (s.txn.write_locks().len(), s.txn.row_locks().len(), locks::tid_locks_taken()))
        .unwrap_or_default()
}

/// Undoes the executor's start if a table that it locked was changed after the snapshot. Returns whether it did.
#[pg_guard]
unsafe extern "C-unwind" fn undo_if_stale(description: *mut pg_sys::QueryDesc, before: &LockCounts) -> bool {
    if xact::uses_transaction_snapshot() {
        return false;
    }
    let taken = session::with(|s| [&s.txn.write_locks()[before.0..], &s.txn.row_locks()[before.1..]].concat());
    // SAFETY: the statement's snapshot is registered; the executor has just started.
    unsafe {
        let snapshot = Snapshot::new((*description).snapshot);
        let is_stale = shmem::may_miss_packing(snapshot)
            || taken.iter().any(|table| !matches!(joint::version(table, snapshot), Ok(Version::Head)));
        if is_stale {
            executor::undo_start(description);
        }
        is_stale
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS = pg_sys::ExecutorStart_hook;
        pg_sys::ExecutorStart_hook = Some(start);
    }
}
