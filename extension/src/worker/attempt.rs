//! Runs a step of a background worker in a transaction whose failure does not end the worker.

use std::{
    panic::{RefUnwindSafe, UnwindSafe},
    time::Duration,
};

use pgrx::{
    PgTryBuilder,
    bgworkers::BackgroundWorker,
    pg_sys::{self, panic::CaughtError},
};

use crate::pg::{interrupts, locks, timeout, yielding};

/// Runs the transactions of a job that gives way.
#[derive(Clone, Copy)]
pub struct Steps {
    timeout_ms: i32,
}

impl Steps {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout_ms: timeout.as_millis().try_into().unwrap_or(i32::MAX) }
    }

    /// Runs `work` in a transaction. Returns `None` if the server is stopping, or if the worker is in the way of a statement
    /// such as ALTER TABLE or DROP DATABASE.
    pub(super) fn run<T>(
        self,
        work: impl FnOnce() -> pgrx::spi::Result<T> + UnwindSafe + RefUnwindSafe,
    ) -> Option<Result<T, String>> {
        if BackgroundWorker::sigterm_received() {
            return None;
        }
        let step = || try_transaction(|| (!locks::is_database_locked()).then(work).transpose());
        let outcome = timeout::enforce(self.timeout_ms, || yielding::run(yielding::To::AnySession, step));
        // A cancellation that came too late must not hit the next transaction.
        interrupts::take_cancel();
        outcome?.transpose()
    }

    /// Like [`Self::run`], but logs an error as the failure to do something.
    pub(super) fn attempt<T>(
        self,
        what: &str,
        work: impl FnOnce() -> pgrx::spi::Result<T> + UnwindSafe + RefUnwindSafe,
    ) -> Option<T> {
        self.run(work)?.inspect_err(|cause| pgrx::warning!("coldfront: could not {what}: {cause}")).ok()
    }
}

/// Like [`try_transaction`], but returns `None` if the work has been canceled in favor of another session.
pub(super) fn try_unless_in_the_way<T>(
    to: yielding::To,
    work: impl FnOnce() -> pgrx::spi::Result<T> + UnwindSafe + RefUnwindSafe,
) -> Option<Result<T, String>> {
    let outcome = yielding::run(to, || try_transaction(work));
    if outcome.is_none() {
        // A cancellation that came too late must not hit the next transaction.
        interrupts::take_cancel();
    }
    outcome
}

/// Runs a step of upkeep, which gives way only to a command that needs the database for itself.
pub(super) fn attempt<T: Default>(work: impl FnOnce() -> pgrx::spi::Result<T> + UnwindSafe + RefUnwindSafe) -> T {
    let Some(outcome) = try_unless_in_the_way(yielding::To::NoOtherSession, work) else { return T::default() };
    outcome.unwrap_or_else(|cause| {
        pgrx::warning!("coldfront: upkeep of the lake failed: {cause}");
        T::default()
    })
}

/// Runs `work` in a transaction. After an error, rolls back and returns the message.
pub fn try_transaction<T>(
    work: impl FnOnce() -> pgrx::spi::Result<T> + UnwindSafe + RefUnwindSafe,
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
