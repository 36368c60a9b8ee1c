//! Keeps the size of the process near its memory limit, where DuckDB's own accounting does not.
//!
//! The engine and DuckDB each have a copy of jemalloc, which keeps freed pages for some seconds, separately in each arena.
//! With many sessions, those pages can be half as much as the limit. Returning them at once would slow down every query, so
//! that happens only while the process has more than its limit.
//!
//! DuckDB does not count some copies of values. All that its allocator hands out is therefore counted here, and a large
//! allocation beyond the limit is refused. The states of some aggregates bypass that allocator too, so a statement with wide
//! rows also watches the [growth](Growth) of the process. Either fails one statement, where the kernel would end all.
//!
//! A cache may borrow memory that DuckDB has not allocated. It returns that before an allocation which needs it.

use std::cell::Cell;
use std::ffi::{c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The interval between two looks while the size of the process changes, and while it does not.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
const CALM_INTERVAL: Duration = Duration::from_millis(100);

/// Smaller allocations are left out of the total, so that threads rarely contend for it.
const COUNTED_MIN_BYTES: u64 = 64 << 10;
/// Smaller allocations are never refused, so that a statement with ordinary rows does not fail for another's excess.
const REFUSED_MIN_BYTES: u64 = 1 << 20;
/// The allocations may exceed the limit by this part of it, because DuckDB itself allows those that it counts to reach it.
const EXCESS_SHARE: u64 = 8;
/// The process may exceed the limit by this part of it before a statement with wide rows fails.
const PROCESS_EXCESS_SHARE: u64 = 4;
/// Such a statement looks at the process each time it has passed on this many bytes.
const CHECKED_BYTES: u64 = 1 << 20;

static LIMIT_BYTES: AtomicU64 = AtomicU64::new(u64::MAX);
static ALLOWED_BYTES: AtomicU64 = AtomicU64::new(0);
static IS_SHARED: AtomicBool = AtomicBool::new(false);
static ALLOCATED_BYTES: AtomicI64 = AtomicI64::new(0);
static BORROWED_BYTES: AtomicU64 = AtomicU64::new(0);
/// The borrower, and what it and DuckDB's counted allocations may take together.
static LOAN: OnceLock<(Arc<dyn Borrower>, u64)> = OnceLock::new();

thread_local! {
    static THREAD_BYTES: Cell<u64> = const { Cell::new(0) };
}

unsafe extern "C" {
    fn mallctl(name: *const c_char, old: *mut c_void, old_size: *mut usize, new: *mut c_void, size: usize) -> c_int;
    safe fn cf_flush_allocator();
}

/// Says whether several databases share the limit. Their sum exceeds it until their shares are adjusted, which must not
/// fail a statement.
pub fn set_shared(is_shared: bool) {
    IS_SHARED.store(is_shared, Relaxed);
}

/// Raises the limit until it is dropped. A database whose own limit has been raised could otherwise not use the difference.
pub(super) struct Allowance(u64);

impl Allowance {
    pub fn new(bytes: u64) -> Self {
        ALLOWED_BYTES.fetch_add(bytes, Relaxed);
        Self(bytes)
    }

    pub fn bytes(&self) -> u64 {
        self.0
    }
}

impl Drop for Allowance {
    fn drop(&mut self) {
        ALLOWED_BYTES.fetch_sub(self.0, Relaxed);
    }
}

fn limit_bytes() -> u64 {
    LIMIT_BYTES.load(Relaxed).saturating_add(ALLOWED_BYTES.load(Relaxed))
}

pub trait Borrower: Send + Sync {
    /// It must not allocate through DuckDB, which may be the caller.
    fn shrink_to(&self, bytes: u64);
}

/// Lets the only borrower of the process have what DuckDB leaves of `bytes`.
pub fn lend(borrower: Arc<dyn Borrower>, bytes: u64) {
    LOAN.get_or_init(|| (borrower, bytes));
}

/// Returns how much the borrower may have now.
pub fn lendable_bytes() -> u64 {
    LOAN.get().map_or(u64::MAX, |(_, bytes)| bytes.saturating_sub(ALLOCATED_BYTES.load(Relaxed).max(0) as u64))
}

pub fn note_borrowed(bytes: u64) {
    BORROWED_BYTES.store(bytes, Relaxed);
}

fn reclaim(left_bytes: u64) {
    if let Some((borrower, _)) = LOAN.get().filter(|_| BORROWED_BYTES.load(Relaxed) > left_bytes) {
        borrower.shrink_to(left_bytes);
    }
}

/// Counts an allocation of DuckDB, or returns false to refuse it.
pub(super) fn allocating(bytes: u64) -> bool {
    if bytes >= REFUSED_MIN_BYTES && is_excessive(bytes) {
        return false;
    }
    THREAD_BYTES.set(THREAD_BYTES.get().wrapping_add(bytes));
    if bytes >= COUNTED_MIN_BYTES {
        ALLOCATED_BYTES.fetch_add(bytes as i64, Relaxed);
        reclaim(lendable_bytes());
    }
    true
}

pub(super) fn freed(bytes: u64) {
    if bytes >= COUNTED_MIN_BYTES {
        ALLOCATED_BYTES.fetch_sub(bytes as i64, Relaxed);
    }
}

/// Returns the sum of all that DuckDB has ever allocated in this thread.
pub(super) fn thread_allocated() -> u64 {
    THREAD_BYTES.get()
}

/// DuckDB rounds its buffers up and never touches the rest, so the size of the process has to confirm the count.
fn is_excessive(bytes: u64) -> bool {
    let limit = limit_bytes();
    let ceiling = limit.saturating_add(if IS_SHARED.load(Relaxed) { limit } else { limit / EXCESS_SHARE });
    let exceeds = |used: u64| used.saturating_add(bytes) > ceiling;
    exceeds(ALLOCATED_BYTES.load(Relaxed).max(0) as u64) && private_bytes().is_some_and(exceeds)
}

/// Follows the size of the process while one operator passes on wide rows. C++ creates it with zeros.
#[repr(C)]
pub(super) struct Growth {
    first_process_bytes: u64,
    unchecked_bytes: u64,
}

impl Growth {
    /// Notes some rows, and returns whether their statement must fail. It is not blamed for an excess that it found.
    pub fn outgrows_limit(&mut self, bytes: u64) -> bool {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < CHECKED_BYTES {
            return false;
        }
        let (limit, process_bytes) = (limit_bytes(), private_bytes().unwrap_or(0));
        self.unchecked_bytes = 0;
        if self.first_process_bytes == 0 {
            self.first_process_bytes = process_bytes;
        }
        let ceiling = limit.saturating_add(limit / PROCESS_EXCESS_SHARE).max(self.first_process_bytes + limit / 2);
        process_bytes > ceiling && {
            reclaim(0);
            return_unused_pages();
            private_bytes().is_some_and(|bytes| bytes > ceiling)
        }
    }
}

fn return_unused_pages() {
    // SAFETY: the name is a C string, and this command has no values. The number stands for all arenas.
    unsafe { mallctl(c"arena.4096.purge".as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    cf_flush_allocator();
}

/// Sets the limit, and starts the thread that watches the process. The program's global allocator must be jemalloc.
pub fn limit_to(limit_bytes: u64) -> std::io::Result<()> {
    LIMIT_BYTES.store(limit_bytes, Relaxed);
    let watch = move || {
        let mut last_bytes = 0;
        while let Some(bytes) = status_bytes("VmRSS:") {
            let has_changed = std::mem::replace(&mut last_bytes, bytes) != bytes;
            if has_changed && bytes > limit_bytes {
                return_unused_pages();
            }
            std::thread::sleep(if has_changed && bytes > limit_bytes / 2 { BUSY_INTERVAL } else { CALM_INTERVAL });
        }
    };
    std::thread::Builder::new().name("allocator".into()).spawn(watch).map(drop)
}

/// Returns the resident size of the process without its mapped files, or `None` if the system does not tell.
fn private_bytes() -> Option<u64> {
    status_bytes("RssAnon:")
}

fn status_bytes(label: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kb = status.lines().find_map(|line| line.strip_prefix(label))?.trim().strip_suffix(" kB")?;
    Some(kb.parse::<u64>().ok()? << 10)
}
