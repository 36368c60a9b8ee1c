//! The limits in the engine that a superuser can set for a role.

use coldfront_core::frame::SessionLimits;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, pg_sys};

use super::{checks, values::positive};
use crate::pg::xact;

static MEMORY_MB: GucSetting<i32> = GucSetting::<i32>::new(0);
static THREADS: GucSetting<i32> = GucSetting::<i32>::new(0);
static TOTAL_MEMORY_MB: GucSetting<i32> = GucSetting::<i32>::new(0);

/// Background workers have no limits of their own, because a drain must cope with whatever the sessions have committed.
pub fn current() -> SessionLimits {
    if xact::is_background_worker() {
        return SessionLimits::default();
    }
    let limit = |setting: &GucSetting<i32>| positive(setting.get()).map(i32::unsigned_abs);
    SessionLimits {
        memory_mb: limit(&MEMORY_MB).map(u64::from),
        threads: limit(&THREADS),
        // SAFETY: only the backend's single thread accesses this variable.
        temp_file_kb: u64::try_from(unsafe { pg_sys::temp_file_limit }).ok(),
        total_memory_mb: limit(&TOTAL_MEMORY_MB).map(u64::from),
    }
}

pub(super) fn init() {
    // SAFETY: the hook may be called at any time.
    unsafe {
        GucRegistry::define_int_guc_with_hooks(
            c"coldfront.role_memory_limit_mb",
            c"Sets the memory limit of the engine instance that serves a role.",
            c"It must be at least 64 MB. 0 means the engine's limit.",
            &MEMORY_MB,
            0,
            i32::MAX,
            GucContext::Suset,
            GucFlags::UNIT_MB,
            Some(checks::role_memory_limit_mb),
            None,
            None,
        );
    }
    GucRegistry::define_int_guc(
        c"coldfront.role_threads",
        c"Sets the number of threads of the engine instance that serves a role.",
        c"0 means one for each 512 MB of the role's memory limit, or the engine's number if the role has no such \
          limit.",
        &THREADS,
        0,
        checks::THREADS_MAX,
        GucContext::Suset,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"coldfront.role_memory_total_mb",
        c"Sets how much memory all instances with lowered limits may be promised together.",
        c"A session fails if it needs another instance that would exceed this sum. 0 means no maximum.",
        &TOTAL_MEMORY_MB,
        0,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::UNIT_MB,
    );
}
