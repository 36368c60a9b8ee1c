//! Small facts about the running transaction and process.

use std::ffi::CStr;

use pgrx::pg_sys;

/// Name of the database this backend is connected to.
pub fn database_name() -> String {
    // SAFETY: MyDatabaseId is set in a connected backend; the result is palloc'd or null.
    unsafe {
        let name = pg_sys::get_database_name(pg_sys::MyDatabaseId);
        if name.is_null() { String::new() } else { CStr::from_ptr(name).to_string_lossy().into_owned() }
    }
}

/// Whether the transaction keeps one snapshot (REPEATABLE READ and above).
pub fn uses_transaction_snapshot() -> bool {
    // SAFETY: a plain read of process-local state.
    unsafe { pg_sys::XactIsoLevel >= pg_sys::XACT_REPEATABLE_READ as i32 }
}

/// Whether the transaction keeps one snapshot and has taken it.
pub fn has_its_snapshot() -> bool {
    // SAFETY: a plain read of process-local state.
    uses_transaction_snapshot() && unsafe { pg_sys::FirstSnapshotSet }
}

/// Whether this process may start engine work: a leader, in a transaction that is not aborted.
pub fn may_work() -> bool {
    // SAFETY: plain reads of process-local state.
    unsafe { pg_sys::IsTransactionState() && pg_sys::ParallelWorkerNumber < 0 }
}

/// Whether the server replays what another one writes.
pub fn is_on_standby() -> bool {
    // SAFETY: reads the server's state.
    unsafe { pg_sys::RecoveryInProgress() }
}

/// Number of the transaction, which is not used again. Gives it one if it has none.
pub fn current_id() -> i64 {
    // SAFETY: inside a transaction.
    unsafe { pg_sys::GetTopFullTransactionId().value as i64 }
}

/// Runs `f`, which runs SQL, where PostgreSQL has no statement under way any more.
pub fn with_snapshot<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: inside a transaction; an error ends that, and the snapshot with it.
    unsafe { pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot()) };
    let result = f();
    // SAFETY: whatever `f` pushed is gone by then.
    unsafe { pg_sys::PopActiveSnapshot() };
    result
}

/// Lets snapshots that are taken from now on see what the last statement did.
pub fn see_last_command() {
    // SAFETY: inside a transaction that may write.
    unsafe { pg_sys::CommandCounterIncrement() };
}

/// Present subtransaction.
pub fn current_subxact() -> u32 {
    // SAFETY: reads the transaction state of this process.
    unsafe { pg_sys::GetCurrentSubTransactionId() }
}

/// Waits until everything that any transaction has written so far is on disk.
pub fn flush_wal() {
    // SAFETY: reads the server's state; the position was reached.
    unsafe {
        let (next, segment) = (pg_sys::GetXLogInsertRecPtr(), pg_sys::wal_segment_size as u64);
        pg_sys::XLogFlush(end_of_wal(next, segment));
    }
}

/// Where the last record ends if the next one begins at `next`: behind a page's header there is none yet.
fn end_of_wal(next: u64, segment: u64) -> u64 {
    let page = u64::from(pg_sys::XLOG_BLCKSZ);
    let header = match next % segment < page {
        true => size_of::<pg_sys::XLogLongPageHeaderData>(),
        false => size_of::<pg_sys::XLogPageHeaderData>(),
    };
    // Records are aligned to eight bytes, and so is what follows a header.
    let header = header.next_multiple_of(8) as u64;
    if next % page == header { next - header } else { next }
}

/// Makes the COMMIT wait for the disk whatever `synchronous_commit` says.
pub fn force_sync_commit() {
    // SAFETY: sets a flag of the transaction under way.
    unsafe { pg_sys::ForceSyncCommit() };
}

unsafe extern "C-unwind" {
    /// `storage/predicate.h`; not part of the generated bindings.
    fn PreCommit_CheckForSerializationFailure();
}

/// Raises if the transaction is part of a dangerous structure; does nothing below SERIALIZABLE. May be repeated.
pub fn check_for_serialization_failure() {
    // SAFETY: called in a transaction that is about to commit; the boundary turns an ERROR into an unwinding panic.
    unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| PreCommit_CheckForSerializationFailure()) }
}

/// Returns the current command ID and marks it as used, so that the snapshots of later statements have a greater one.
pub fn writing_command() -> u32 {
    // SAFETY: writes happen inside a transaction, and never in a parallel worker.
    unsafe { pg_sys::GetCurrentCommandId(true) }
}
