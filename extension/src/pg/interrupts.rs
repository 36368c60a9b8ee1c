//! Latch waits and interrupts of the backend process.

use std::{cell::Cell, os::fd::RawFd};

use pgrx::pg_sys;

use super::{deadline::watch, yielding};

/// What to wait for on a socket.
#[derive(Clone, Copy)]
pub enum Ready {
    Read,
    Write,
}

/// Whether a cancel or termination request is pending that [`serve`] would act on.
pub fn pending() -> bool {
    // SAFETY: the flags are process-local integers, which signal handlers set atomically.
    unsafe {
        pg_sys::InterruptPending != 0
            && pg_sys::InterruptHoldoffCount == 0
            && pg_sys::CritSectionCount == 0
            && (pg_sys::QueryCancelPending != 0 || pg_sys::ProcDiePending != 0)
    }
}

/// Whether another interrupt is pending, such as a barrier, a session timeout or a request for information.
pub fn others_pending() -> bool {
    // SAFETY: the flags are process-local integers, which signal handlers set atomically.
    unsafe { pg_sys::InterruptPending != 0 && !pending() }
}

/// Processes pending interrupts. It does not return after a cancel or termination request.
pub fn serve() {
    pgrx::check_for_interrupts();
}

thread_local! {
    /// Whether this transaction's commit holds interrupts.
    static HELD: Cell<bool> = const { Cell::new(false) };
}

/// Works like `HOLD_INTERRUPTS` for 1, and like `RESUME_INTERRUPTS` for -1.
fn add_holds(count: i32) {
    // SAFETY: the counter is process-local, and this module ends only the holds that it has begun.
    unsafe { pg_sys::InterruptHoldoffCount = pg_sys::InterruptHoldoffCount.wrapping_add_signed(count) };
}

/// Holds off interrupts until the commit in progress has finished.
pub fn hold_until_commit() {
    if !HELD.replace(true) {
        add_holds(1);
    }
}

/// Ends the hold at the end of the transaction. After an abort, the error has already reset the counter.
pub fn end_of_transaction(committed: bool) {
    if HELD.replace(false) && committed {
        // The commit's own hold is still in effect.
        add_holds(-1);
    }
}

/// Runs `f` without processing interrupts. An error ends the hold by itself.
pub fn held<T>(f: impl FnOnce() -> T) -> T {
    add_holds(1);
    let result = f();
    add_holds(-1);
    result
}

/// Sleeps until the latch is set or `timeout_ms` has elapsed.
pub fn wait_latch(timeout_ms: i64) {
    sleep(yielding::before_wait(timeout_ms), pg_sys::PG_WAIT_EXTENSION);
}

/// Like [`wait_latch`], but reports a wait for a cold table's write lock in `pg_stat_activity`.
pub fn wait_for_claim(timeout_ms: i64) {
    thread_local! {
        static EVENT: Cell<u32> = const { Cell::new(0) };
    }
    sleep(timeout_ms, EVENT.with(|event| registered(c"ColdfrontTurn", event)));
}

/// Like [`wait_latch`], but reports a wait for a drain.
pub fn wait_for_drain(timeout_ms: i64) {
    thread_local! {
        static EVENT: Cell<u32> = const { Cell::new(0) };
    }
    sleep(timeout_ms, EVENT.with(|event| registered(c"ColdfrontDrain", event)));
}

/// Waits for a response like [`wait_socket`], but reports a wait for a place in the engine.
pub fn wait_for_engine_queue(fd: RawFd, timeout_ms: i64) {
    thread_local! {
        static EVENT: Cell<u32> = const { Cell::new(0) };
    }
    sleep_on_socket(fd, Ready::Read, timeout_ms, EVENT.with(|event| registered(c"ColdfrontQueue", event)));
}

/// Returns the number of a wait event, which `event` remembers.
fn registered(name: &std::ffi::CStr, event: &Cell<u32>) -> u32 {
    if event.get() == 0 {
        event.set(crate::pg::compat::wait_event(name));
    }
    event.get()
}

fn sleep(timeout_ms: i64, wait_event: u32) {
    let events = pg_sys::WL_LATCH_SET | pg_sys::WL_TIMEOUT | pg_sys::WL_EXIT_ON_PM_DEATH;
    // SAFETY: MyLatch is valid for the life of the process.
    unsafe {
        pg_sys::WaitLatch(pg_sys::MyLatch, events as i32, timeout_ms, wait_event);
        pg_sys::ResetLatch(pg_sys::MyLatch);
    }
}

/// Consumes a pending cancel request, so that it raises no error later. This is for waits that may end early but must
/// not fail.
pub fn take_cancel() -> bool {
    // SAFETY: the flag is process-local, and PostgreSQL's wait for synchronous replication clears it in the same way.
    unsafe {
        let is_cancelled = pg_sys::QueryCancelPending != 0;
        pg_sys::QueryCancelPending = 0;
        is_cancelled
    }
}

/// Whether a cancel or termination request has arrived, even if interrupts are held off.
pub fn is_requested() -> bool {
    // SAFETY: the flag is a process-local integer, which signal handlers set atomically.
    is_terminating() || unsafe { pg_sys::QueryCancelPending != 0 }
}

/// Whether the session has been asked to terminate.
pub fn is_terminating() -> bool {
    // SAFETY: the flags are process-local integers, which signal handlers set atomically.
    unsafe { pg_sys::ProcDiePending != 0 }
}

/// Waits until the socket is ready, the latch is set or `timeout_ms` has elapsed. A negative timeout means no limit.
pub fn wait_socket(fd: RawFd, ready: Ready, timeout_ms: i64) {
    watch::note_progress();
    // PostgreSQL's wait creates and destroys an epoll instance, which takes as long as the engine's quickest responses.
    if matches!(ready, Ready::Read) && poll_socket(fd, ready, 1) {
        return;
    }
    sleep_on_socket(fd, ready, timeout_ms, pg_sys::PG_WAIT_EXTENSION);
}

fn sleep_on_socket(fd: RawFd, ready: Ready, timeout_ms: i64, wait_event: u32) {
    let timeout_ms = yielding::before_wait(timeout_ms);
    let mut events = pg_sys::WL_LATCH_SET | pg_sys::WL_EXIT_ON_PM_DEATH;
    events |= match ready {
        Ready::Read => pg_sys::WL_SOCKET_READABLE,
        Ready::Write => pg_sys::WL_SOCKET_WRITEABLE,
    };
    if timeout_ms >= 0 {
        events |= pg_sys::WL_TIMEOUT;
    }
    // SAFETY: MyLatch is valid for the life of the process, the descriptor is open while its owner waits.
    unsafe {
        let got = pg_sys::WaitLatchOrSocket(pg_sys::MyLatch, events as i32, fd, timeout_ms, wait_event);
        if got as u32 & pg_sys::WL_LATCH_SET != 0 {
            pg_sys::ResetLatch(pg_sys::MyLatch);
        }
    }
}

/// Whether a socket becomes ready within `timeout_ms`. This ignores the latch, so the time must be short.
pub fn poll_socket(fd: RawFd, ready: Ready, timeout_ms: i32) -> bool {
    let events = match ready {
        Ready::Read => libc::POLLIN,
        Ready::Write => libc::POLLOUT,
    };
    // SAFETY: the pointer refers to one `pollfd`.
    unsafe { libc::poll(&mut libc::pollfd { fd, events, revents: 0 }, 1, timeout_ms) > 0 }
}

/// Gives way, and serves interrupts, in a loop that does not wait.
pub fn serve_or_give_way() {
    yielding::before_wait(0);
    serve();
}
