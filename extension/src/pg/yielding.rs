//! Lets background work cancel itself if it blocks another session while it waits, as autovacuum is canceled.
//!
//! Otherwise a lake that does not respond would delay an ALTER TABLE, and all statements that queue behind that, and
//! would make DROP DATABASE fail.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use pgrx::pg_sys;

const CHECK_INTERVAL_MS: i64 = 200;

/// To whom work gives way, besides a command that needs the database for itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum To {
    AnySession,
    /// Only a statement that wants a whole table, as DDL does. Writers expect to wait for a drain.
    ExclusiveLocks,
    NoOtherSession,
}

thread_local! {
    /// The time of the last check, while [`run`] is in effect and has not given way.
    static CHECKED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
    static GIVES_WAY_TO: Cell<To> = const { Cell::new(To::AnySession) };
}

/// Runs `work`, which catches its own errors. Returns `None` if it has been canceled in favor of another session.
pub fn run<T>(to: To, work: impl FnOnce() -> T) -> Option<T> {
    GIVES_WAY_TO.set(to);
    CHECKED_AT.set(Some(Instant::now()));
    let result = work();
    CHECKED_AT.take().map(|_| result)
}

/// Requests the cancellation if it is due, and returns how long the caller may wait. A negative time means no limit.
pub(super) fn before_wait(timeout_ms: i64) -> i64 {
    let Some(checked_at) = CHECKED_AT.get() else { return timeout_ms };
    if checked_at.elapsed() >= Duration::from_millis(CHECK_INTERVAL_MS as u64) {
        // SAFETY: the answer is a boolean.
        if unsafe { super::memory::in_temporary_context(blocks_another_session) } {
            CHECKED_AT.set(None);
            // SAFETY: the flags are process-local, and the handler of a cancel request sets them in the same way.
            unsafe { (pg_sys::QueryCancelPending, pg_sys::InterruptPending) = (1, 1) };
            return 0;
        }
        CHECKED_AT.set(Some(Instant::now()));
    }
    if timeout_ms < 0 { CHECK_INTERVAL_MS } else { timeout_ms.min(CHECK_INTERVAL_MS) }
}

fn blocks_another_session() -> bool {
    let object = |lock: &pg_sys::LockInstanceData| {
        let tag = lock.locktag;
        (tag.locktag_type, tag.locktag_field1, tag.locktag_field2, tag.locktag_field3, tag.locktag_field4)
    };
    // SAFETY: the function returns a copy of the lock table with `nelements` entries, whose modes are valid.
    unsafe {
        let status = &*pg_sys::GetLockStatusData();
        let locks = std::slice::from_raw_parts(status.locks, status.nelements as usize);
        let blocks = |own: &pg_sys::LockInstanceData, wanted: &pg_sys::LockInstanceData| {
            let mut held = (1..=pg_sys::AccessExclusiveLock as i32).filter(|mode| own.holdMask & (1 << mode) != 0);
            object(own) == object(wanted) && held.any(|mode| pg_sys::DoLockModesConflict(mode, wanted.waitLockMode))
        };
        // DROP DATABASE and its like hold this lock while they wait for the sessions to end.
        let claims_database = |lock: &pg_sys::LockInstanceData| {
            let (kind, _, class, object, _) = object(lock);
            (u32::from(kind), class.into(), object.into())
                == (pg_sys::LockTagType::LOCKTAG_OBJECT, pg_sys::DatabaseRelationId, pg_sys::MyDatabaseId)
                && lock.holdMask & (1 << pg_sys::ShareLock | 1 << pg_sys::AccessExclusiveLock) != 0
        };
        let mut requests = locks.iter().filter(|lock| match GIVES_WAY_TO.get() {
            To::AnySession => lock.waitLockMode != pg_sys::NoLock as i32,
            To::NoOtherSession => false,
            To::ExclusiveLocks => {
                lock.waitLockMode == pg_sys::AccessExclusiveLock as i32
                    && u32::from(lock.locktag.locktag_type) == pg_sys::LockTagType::LOCKTAG_RELATION
            }
        });
        locks.iter().any(claims_database)
            || requests.any(|wanted| locks.iter().any(|own| own.pid == pg_sys::MyProcPid && blocks(own, wanted)))
    }
}
