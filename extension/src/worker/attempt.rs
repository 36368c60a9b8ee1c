//! Runs a step of a background worker in a transaction whose failure does not end the worker.

use pgrx::{
    PgTryBuilder,
    bgworkers::BackgroundWorker,
    pg_sys::{self, panic::CaughtError},
};

pub(super) fn attempt<T: Default>(
    work: impl FnOnce() -> pgrx::spi::Result<T> + std::panic::UnwindSafe + std::panic::RefUnwindSafe,
) -> T {
    try_transaction(work).unwrap_or_else(|cause| {
        pgrx::warning!("coldfront: upkeep of the lake failed: {cause}");
        T::default()
    })
}

/// Runs `work` in a transaction. After an error, rolls back and returns the message.
pub fn try_transaction<T>(
    work: impl FnOnce() -> pgrx::spi::Result<T> + std::panic::UnwindSafe + std::panic::RefUnwindSafe,
) -> Result<T, String> {
    PgTryBuilder::new(|| Ok(BackgroundWorker::transaction(|| work().unwrap_or_else(|error| pgrx::error!("{error}")))))
        .catch_others(|error| {
            roll_back();
            let (CaughtError::PostgresError(report)
            | CaughtError::ErrorReport(report)
            | CaughtError::RustPanic { ereport: report, .. }) = error;
            Err(report.message().to_owned())
        })
        .execute()
}

/// Ends the transaction of a worker after its error has been caught.
pub(super) fn roll_back() {
    // SAFETY: the error has left the closure of the transaction, so nothing that it allocated is used afterwards.
    unsafe { pg_sys::AbortCurrentTransaction() };
}

/// Lets a shutdown interrupt the queries of `work`, and end the worker.
pub fn interruptible<T>(work: impl FnOnce() -> T) -> T {
    unsafe extern "C-unwind" {
        fn die(signal: i32);
    }
    // SAFETY: this is the handler of every backend.
    let former = unsafe { libc::signal(libc::SIGTERM, die as *const () as libc::sighandler_t) };
    let outcome = work();
    // SAFETY: this was the worker's handler before.
    unsafe { libc::signal(libc::SIGTERM, former) };
    outcome
}
