//! Samples a shared process with a timer of its own, and cancels an owner's code that has had its time.
//!
//! No setting that an owner can change affects that timer. It runs from the first moment of a transaction at which the process
//! is an owner, whether the gate or PostgreSQL has made it one. Its handler only reads and writes plain variables.

use std::{
    cell::Cell,
    ffi::{CStr, c_int},
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use pgrx::{
    GucSetting, PgSqlErrorCode,
    pg_sys::{self, Oid, ProgressCommandType, WaitEventTimeout::WAIT_EVENT_PG_SLEEP},
};

use super::{
    meter::{Activity, Meter, Share, TICK_MS, Verdict},
    record::{self, Culprit},
};
use crate::pg::{
    cancel::{self, Cause},
    config,
    timeout::Timer,
};

/// The setting `coldfront.owner_code_timeout`.
pub static TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(10_000);
/// A call that goes on for this long after its cancellation ends the process.
const GRACE_MS: u64 = 5_000;
/// The bits of a wait event that tell its class.
const WAIT_CLASS: u32 = 0xFF00_0000;

/// The messages and hints that replace those of a cancellation.
const CAUSES: [(&CStr, &CStr); 4] = [
    (
        c"coldfront: canceled a function or an expression of the table, because it did not return in time",
        c"Repair or drop it; coldfront.check() names it. A superuser can raise coldfront.owner_code_timeout.",
    ),
    (
        c"coldfront: postponed the slow functions of the table, because other long work is running",
        c"The work is repeated later. Each owner can have one long step at a time.",
    ),
    (
        c"coldfront: stopped waiting for a lock, because the index of another owner needs the worker",
        c"The next use of the index repeats the work.",
    ),
    (
        c"coldfront: gave up the worker, because drains or maintenance have found no free worker slot",
        c"The next use of the index resumes the work. Increase max_worker_processes.",
    ),
];
/// The end of the message for a function that is not even started.
pub(super) const BARRED: &str = "because functions in this owner's tables have recently hung or ended their process";
const HAS_OVERRUN: u8 = 1;
const HAS_NO_PLACE: u8 = 2;
const IS_BLOCKED: u8 = 3;
const HAS_NEEDED_SLOT: u8 = 4;

/// It is declared without pgrx's guard, because a signal handler calls it.
mod raw {
    unsafe extern "C-unwind" {
        pub fn InSecurityRestrictedOperation() -> bool;
    }
}

/// The state that only the timer's handler uses.
#[derive(Clone, Copy)]
struct Sampler {
    meter: Meter,
    role: u32,
    transaction: u64,
    progress: u64,
    /// The call that has been canceled, and for how long it has gone on.
    canceled: Option<(u64, u64)>,
}

thread_local! {
    /// This is `None` in a process that serves only its own client.
    static SHARE: Cell<Option<Share>> = const { Cell::new(None) };
    /// The share of such a process during [`in_report`].
    static REPORT_SHARE: Cell<Option<Share>> = const { Cell::new(None) };
    static IS_OWNER_S_QUERY: Cell<bool> = const { Cell::new(false) };
    static SAMPLER: Cell<Sampler> =
        const { Cell::new(Sampler { meter: Meter::NEW, role: 0, transaction: 0, progress: 0, canceled: None }) };
}

static TIMER: OnceLock<Timer> = OnceLock::new();
/// A copy of the setting that the handler may read.
static LIMIT_MS: AtomicU64 = AtomicU64::new(0);
static TRANSACTIONS: AtomicU64 = AtomicU64::new(0);
/// Counts the progress that PostgreSQL's own counters do not show.
static STEPS: AtomicU64 = AtomicU64::new(0);
static CALLS: AtomicU64 = AtomicU64::new(0);
static ROLE: AtomicU32 = AtomicU32::new(0);
static TABLE: AtomicU32 = AtomicU32::new(0);
/// The outermost of the owner's functions that are running, or zero.
static FUNCTION: AtomicU32 = AtomicU32::new(0);
/// The statement has a built-in function that can fake progress without end.
static IS_OPEN_ENDED: AtomicBool = AtomicBool::new(false);
/// Why a cancellation is under way, or zero.
static CAUSE: AtomicU8 = AtomicU8::new(0);

/// Declares that this process works for several owners.
pub fn share(share: Share) {
    if SHARE.replace(Some(share)) != Some(share) {
        record::leave_place();
    }
}

/// Runs `f`, whose queries an owner has written. All of their time counts toward that owner's turn.
pub fn counting_all_time<T>(f: impl FnOnce() -> T) -> T {
    config::with_local(&IS_OWNER_S_QUERY, true, f)
}

pub fn current_share() -> Option<Share> {
    SHARE.get()
}

/// Returns the share that the timer enforces now.
pub(super) fn enforced_share() -> Option<Share> {
    SHARE.get().or(REPORT_SHARE.get())
}

/// Runs the work of a client's report on one table under the deadline, because the tables of other owners follow.
pub fn in_report<T>(share: Share, f: impl FnOnce() -> T) -> T {
    struct Stop;
    impl Drop for Stop {
        fn drop(&mut self) {
            end_transaction();
        }
    }
    if enforced_share().is_some() {
        return f();
    }
    let _stop = Stop;
    config::with_local(&REPORT_SHARE, Some(share), f)
}

/// Whether a cancellation with this message comes from the deadline of [`in_report`].
pub fn has_ended_report(message: &str) -> bool {
    REPORT_SHARE.get().is_some() && is_overrun(message)
}

/// Whether a cancellation with this message comes from the deadline. If so, the transaction may go on with other tables.
pub fn take_overrun(message: &str) -> bool {
    is_overrun(message).then(end_transaction).is_some()
}

fn is_overrun(message: &str) -> bool {
    CAUSES[usize::from(HAS_OVERRUN) - 1].0.to_bytes() == message.as_bytes() || message.ends_with(BARRED)
}

pub fn timeout() -> Duration {
    Duration::from_millis(TIMEOUT_MS.get().unsigned_abs().into())
}

/// Puts the code of a role under the deadline, if the process is shared. Every switch to an owner calls this.
pub fn demand(role: Oid) {
    if enforced_share().is_none() {
        return;
    }
    // What an owner's code does with the tables of others is still its own work.
    if !is_in_owner_s_hands() {
        ROLE.store(role.to_u32(), SeqCst);
        IS_OPEN_ENDED.store(false, SeqCst);
        note_progress();
    }
    arm();
}

fn is_in_owner_s_hands() -> bool {
    // SAFETY: the function only reads process-local state.
    is_in_call() || (IS_OPEN_ENDED.load(SeqCst) && unsafe { raw::InSecurityRestrictedOperation() })
}

/// Starts the timer for the rest of the transaction.
pub fn arm() {
    let timer = TIMER.get_or_init(|| {
        // SAFETY: the callback cannot fail.
        unsafe { pg_sys::before_shmem_exit(Some(at_exit), pg_sys::Datum::null()) };
        Timer::register(sample)
    });
    if !timer.is_active() {
        LIMIT_MS.store(TIMEOUT_MS.get().unsigned_abs().into(), SeqCst);
        timer.repeat(TICK_MS as i32);
    }
    cancel::explain_with(cause);
}

/// Notes the table that the work is about, for `coldfront.check()`.
pub fn note_table(table: Oid) {
    if !is_in_owner_s_hands() {
        TABLE.store(table.to_u32(), SeqCst);
    }
}

pub fn note_progress() {
    STEPS.fetch_add(1, SeqCst);
}

pub(super) fn note_open_end() {
    IS_OPEN_ENDED.store(true, SeqCst);
}

pub(super) fn role() -> Oid {
    ROLE.load(SeqCst).into()
}

pub(super) fn is_in_call() -> bool {
    FUNCTION.load(SeqCst) != 0
}

pub(super) fn enter_call(function: Oid) {
    CALLS.fetch_add(1, SeqCst);
    FUNCTION.store(function.to_u32(), SeqCst);
    arm();
}

pub(super) fn leave_call(has_failed: bool) {
    FUNCTION.store(0, SeqCst);
    // A further cancellation would hit the code that handles this error.
    if has_failed && CAUSE.load(SeqCst) != 0 {
        cancel::set_pending(false);
    }
}

/// Cancels a function again that has caught its cancellation. The next statement is outside of the block that has caught it.
pub fn after_rollback_to_savepoint() {
    if is_in_call() && CAUSE.load(SeqCst) != 0 {
        cancel::set_pending(true);
    }
}

/// Stops the timer, so that an idle process stays asleep. Cannot fail.
pub fn end_transaction() {
    let Some(timer) = TIMER.get() else { return };
    timer.stop();
    TRANSACTIONS.fetch_add(1, SeqCst);
    TABLE.store(0, SeqCst);
    IS_OPEN_ENDED.store(false, SeqCst);
    // A cancellation that came too late must not hit the next transaction.
    if CAUSE.swap(0, SeqCst) != 0 {
        cancel::set_pending(false);
    }
}

/// The timer's handler. PostgreSQL has already set the latch.
extern "C" fn sample() {
    let (Some(share), mut sampler) = (enforced_share(), SAMPLER.get()) else { return };
    if std::mem::replace(&mut sampler.role, ROLE.load(SeqCst)) != sampler.role {
        sampler.meter = Meter::NEW;
        record::leave_place();
    }
    if std::mem::replace(&mut sampler.transaction, TRANSACTIONS.load(SeqCst)) != sampler.transaction {
        sampler.meter.begin_transaction(share);
    }
    match (sampler.observe(), sampler.canceled.take()) {
        (Activity::Call(call), Some((canceled, since_ms))) if call == canceled => {
            sampler.canceled = Some((call, since_ms + TICK_MS));
            if since_ms == GRACE_MS {
                record::note_exit(culprit());
                // SAFETY: the flag is process-local, and the handler of SIGTERM in a backend sets it in the same way.
                unsafe { (&raw mut pg_sys::ProcDiePending).write_volatile(1) };
            }
            cancel::set_pending(true);
        }
        (activity, _) => sampler.judge(activity, share),
    }
    SAMPLER.set(sampler);
}

impl Sampler {
    fn observe(&mut self) -> Activity {
        // SAFETY: these variables are process-local or written only by this process, and the pointer is never null.
        let (is_owner, wait, buffers) =
            unsafe { (raw::InSecurityRestrictedOperation(), *pg_sys::my_wait_event_info, pg_sys::pgBufferUsage) };
        let pages =
            buffers.shared_blks_hit + buffers.shared_blks_read + buffers.temp_blks_read + buffers.temp_blks_written;
        let progress = STEPS.load(SeqCst).wrapping_add_signed(pages);
        let has_moved = std::mem::replace(&mut self.progress, progress) != progress;
        // The waits for locks, disks and the engine have limits of their own. A parallel worker may be running the owner's code.
        let is_excused = wait != 0 && wait & WAIT_CLASS != pg_sys::PG_WAIT_IPC;
        if !is_owner {
            IS_OPEN_ENDED.store(false, SeqCst);
            Activity::Progress
        } else if is_in_call() {
            Activity::Call(CALLS.load(SeqCst))
        } else if wait == WAIT_EVENT_PG_SLEEP {
            Activity::Sleep
        } else if !IS_OPEN_ENDED.load(SeqCst) && (has_moved || is_excused || is_sorting_index()) {
            Activity::Progress
        } else {
            Activity::Stall { is_in_command: command().is_some() }
        }
    }

    fn judge(&mut self, activity: Activity, share: Share) {
        let (role, timeout_ms) = (role(), LIMIT_MS.load(SeqCst));
        let mut verdict = self.meter.add(activity, share, timeout_ms, record::is_on_probation(role));
        if IS_OWNER_S_QUERY.get() {
            verdict = self.meter.add_query(verdict, timeout_ms);
        } else if share == Share::Maintenance && command().is_some() {
            verdict = self.meter.add_command(verdict, timeout_ms);
        }
        let cause = match verdict {
            Verdict::Overruns => {
                record::note_overrun(culprit(), timeout_ms);
                HAS_OVERRUN
            }
            Verdict::IsLong { has_had_turn } if !record::admits_long_work(share, role, has_had_turn) => HAS_NO_PLACE,
            // An index worker has no `lock_timeout`, and an owner can leave a transaction open for days.
            _ if share == Share::Index && waits_for_lock() && record::is_index_worker_requested() => IS_BLOCKED,
            _ if share == Share::Index && record::is_slot_requested() => HAS_NEEDED_SLOT,
            // SAFETY: the flag is a process-local integer.
            _ if unsafe { pg_sys::QueryCancelPending } != 0 => return,
            _ => return CAUSE.store(0, SeqCst),
        };
        self.meter = Meter::NEW;
        self.canceled = if let Activity::Call(call) = activity { Some((call, 0)) } else { None };
        CAUSE.store(cause, SeqCst);
        cancel::set_pending(true);
    }
}

fn waits_for_lock() -> bool {
    // SAFETY: only this process writes the variable, and the pointer is never null.
    let wait = unsafe { *pg_sys::my_wait_event_info };
    wait & WAIT_CLASS == pg_sys::PG_WAIT_LOCK
}

/// Returns the status of this process if it is running a command that reports its progress, such as CREATE INDEX or ANALYZE.
fn command() -> Option<&'static pg_sys::PgBackendStatus> {
    // SAFETY: the entry is in shared memory, and only this process writes it.
    let status = unsafe { pg_sys::MyBEEntry.as_ref() }?;
    (status.st_progress_command != ProgressCommandType::PROGRESS_COMMAND_INVALID).then_some(status)
}

/// Whether the build of an index has computed all of its keys. The numbers are those of `commands/progress.h` and `nbtree.h`.
fn is_sorting_index() -> bool {
    const PHASE: (usize, i64) = (9, 2);
    const SUBPHASE: (usize, i64) = (10, 3);
    command().is_some_and(|status| {
        status.st_progress_command == ProgressCommandType::PROGRESS_COMMAND_CREATE_INDEX
            && status.st_progress_param[PHASE.0] == PHASE.1
            && status.st_progress_param[SUBPHASE.0] >= SUBPHASE.1
    })
}

fn culprit() -> Culprit {
    let table = command().map_or(TABLE.load(SeqCst).into(), |status| status.st_progress_command_target);
    // SAFETY: the variable does not change after the process has connected.
    let database = unsafe { pg_sys::MyDatabaseId };
    Culprit { database, role: role(), table, function: FUNCTION.load(SeqCst).into() }
}

unsafe extern "C-unwind" fn at_exit(code: c_int, _argument: pg_sys::Datum) {
    // A further sample could take the place again, which nobody would free.
    TIMER.get().iter().for_each(|timer| timer.stop());
    record::leave_place();
    // These are the two settings with which an ordinary role can end its process.
    // SAFETY: both only read process-local state.
    let (is_owner, exits_on_error) = unsafe { (raw::InSecurityRestrictedOperation(), pg_sys::ExitOnAnyError) };
    let is_timed = || config::setting(c"transaction_timeout").is_some_and(|value| value != "0");
    // A client may have chosen those settings itself.
    let is_to_blame = SHARE.get().is_some() || (REPORT_SHARE.get().is_some() && is_in_call());
    if code != 0 && is_owner && is_to_blame && (exits_on_error || is_timed()) {
        record::note_exit(culprit());
    }
}

fn cause() -> Option<Cause> {
    let &(message, hint) = CAUSES.get(usize::from(CAUSE.load(SeqCst)).wrapping_sub(1))?;
    Some(Cause { code: PgSqlErrorCode::ERRCODE_QUERY_CANCELED, message, hint, constraint: None })
}
