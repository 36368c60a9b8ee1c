//! Cancels bulk work that reaches the floor of free space. See `extension/sql/lake/free_space.sql`.
//!
//! An estimate cannot foresee how well rows compress, nor what others write meanwhile. A timer therefore measures the disks
//! while the work runs, which covers whatever PostgreSQL writes for it: heaps, indexes, temporary files and the WAL.

use std::{
    cell::{Cell, RefCell},
    ffi::{CStr, CString},
    io,
    mem::MaybeUninit,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use pgrx::{PgSqlErrorCode, pg_sys};

use super::{
    cancel::{self, Cause},
    timeout::Timer,
};

const TICK_MS: i32 = 4;
/// A process is not expected to write more during one tick, so ample room needs few measurements.
const TICK_BYTES: u64 = 8 << 20;
const SKIPPED_TICKS_MAX: u64 = 250;

/// A directory, and how much must stay free on its disk.
pub struct Disk {
    pub path: CString,
    pub kept_bytes: u64,
}

struct Watch {
    disks: Vec<Disk>,
    /// What the engine must leave on the disk of the warehouse.
    lake_kept_bytes: Option<u64>,
    statement: pg_sys::TimestampTz,
}

thread_local! {
    /// This changes only while the timer is stopped.
    static WATCH: RefCell<Option<Watch>> = const { RefCell::new(None) };
    static TICKS_TO_SKIP: Cell<u64> = const { Cell::new(0) };
    static MESSAGE: Cell<&'static CStr> = const { Cell::new(c"") };
}

static TIMER: OnceLock<Timer> = OnceLock::new();
static HAS_CANCELED: AtomicBool = AtomicBool::new(false);

/// It is declared without pgrx's guard, because the timer's handler calls it.
mod raw {
    unsafe extern "C-unwind" {
        pub fn GetCurrentStatementStartTimestamp() -> pgrx::pg_sys::TimestampTz;
    }
}

/// Measures the file system that contains a path. A signal handler may call this.
pub fn measure(path: &CStr) -> io::Result<libc::statvfs> {
    let mut found = MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the path is a C string, and `statvfs` initializes the struct if it succeeds.
    unsafe {
        match libc::statvfs(path.as_ptr(), found.as_mut_ptr()) {
            0 => Ok(found.assume_init()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// Watches the disks until the statement or its transaction ends. `work` is the subject of the message.
pub fn hold(work: &str, disks: Vec<Disk>, lake_kept_bytes: Option<u64>) {
    release();
    let message = format!("coldfront: {work} needs more space than is free above the floor, and has been stopped");
    if MESSAGE.get().to_bytes() != message.as_bytes() {
        // A process works on few tables, so the texts are never freed.
        MESSAGE.set(Box::leak(CString::new(message).unwrap_or_default().into_boxed_c_str()));
    }
    TICKS_TO_SKIP.set(0);
    WATCH.set(Some(Watch { disks, lake_kept_bytes, statement: statement() }));
    cancel::explain_with(cause);
    TIMER.get_or_init(|| Timer::register(sample)).repeat(TICK_MS);
}

/// Cannot fail.
pub fn release() {
    let Some(timer) = TIMER.get() else { return };
    timer.stop();
    WATCH.take();
    // A cancellation that came too late must not hit other work.
    if HAS_CANCELED.swap(false, SeqCst) {
        cancel::set_pending(false);
    }
}

/// Returns how much the files of the running statement must leave on the disk of the warehouse, if it is bulk work.
pub fn lake_kept_bytes() -> Option<u64> {
    with_watch(|watch| watch.lake_kept_bytes)
}

fn statement() -> pg_sys::TimestampTz {
    // SAFETY: the function only reads process-local state.
    unsafe { raw::GetCurrentStatementStartTimestamp() }
}

/// The later statements of a user's transaction are not restrained.
fn with_watch<T>(f: impl FnOnce(&Watch) -> Option<T>) -> Option<T> {
    WATCH.try_with(|watch| watch.borrow().as_ref().filter(|watch| watch.statement == statement()).and_then(f)).ok()?
}

fn cause() -> Option<Cause> {
    with_watch(|_| HAS_CANCELED.load(SeqCst).then_some(())).map(|()| Cause {
        code: PgSqlErrorCode::ERRCODE_DISK_FULL,
        message: MESSAGE.get(),
        hint: c"Free some space, or lower max_wal_size or coldfront.min_free_space.",
        constraint: Some(c"min_free_space"),
    })
}

/// The timer's handler.
extern "C" fn sample() {
    if TICKS_TO_SKIP.replace(TICKS_TO_SKIP.get().saturating_sub(1)) > 0 {
        return;
    }
    let room = |disk: &Disk| {
        let found = measure(&disk.path).ok()?;
        Some(found.f_bavail.saturating_mul(found.f_frsize).saturating_sub(disk.kept_bytes))
    };
    // SAFETY: the variable belongs to this thread. The interrupted code may be about to read it.
    let errno = unsafe { *libc::__errno_location() };
    match with_watch(|watch| watch.disks.iter().filter_map(room).min()) {
        // The code that handles the error must be able to run, and the rollback frees the space.
        Some(0) if !HAS_CANCELED.swap(true, SeqCst) => cancel::set_pending(true),
        room => TICKS_TO_SKIP.set((room.unwrap_or(u64::MAX) / TICK_BYTES).min(SKIPPED_TICKS_MAX)),
    }
    // SAFETY: as above.
    unsafe { *libc::__errno_location() = errno };
}
