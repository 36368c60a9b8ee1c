//! The memory and the threads of the engine.
//!
//! Zero leaves a setting to the engine, which derives it from the machine and from the other two. `SHOW` should give the
//! result, so the check hook replaces zero with it, as that of `wal_buffers` replaces -1. A show hook would not do,
//! because it cannot give `SHOW` a unit and `pg_settings` a plain number. The engine is still told only what was configured.

use std::{
    cell::Cell,
    ffi::{CStr, c_int, c_void},
    sync::LazyLock,
};

use coldfront_core::machine::Machine;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, pg_sys};

use super::{checks, values::positive};

// The positions of the settings in the arrays below.
const TOTAL: usize = 0;
const LIMIT: usize = 1;
const THREADS: usize = 2;

const NAMES: [&CStr; 3] =
    [c"coldfront.engine_memory_total_mb", c"coldfront.engine_memory_limit_mb", c"coldfront.engine_threads"];
/// PostgreSQL asserts that nothing has written to the variable of a setting before it is defined.
const NOT_DEFINED: i32 = -1;

static SHOWN: [GucSetting<i32>; 3] = [const { GucSetting::<i32>::new(0) }; 3];
static MACHINE: LazyLock<Machine> = LazyLock::new(Machine::detect);

thread_local! {
    static CONFIGURED: Cell<[i32; 3]> = const { Cell::new([NOT_DEFINED; 3]) };
}

/// Memory that all of the engine's instances share in MiB, or `None` for the engine's default.
pub fn engine_memory_total_mb() -> Option<i32> {
    positive(CONFIGURED.get()[TOTAL])
}

/// Memory limit of each of the engine's instances in MiB, or `None` for the engine's default.
pub fn engine_memory_limit_mb() -> Option<i32> {
    positive(CONFIGURED.get()[LIMIT])
}

/// Number of threads of each instance, or `None` for the engine's default.
pub fn engine_threads() -> Option<i32> {
    positive(CONFIGURED.get()[THREADS])
}

/// Returns what the engine makes of these values. A total of zero means that there is none.
fn derive(configured: [i32; 3]) -> [i32; 3] {
    let [total, limit, threads] = configured.map(|value| positive(value).map(|value| value.unsigned_abs().into()));
    let (total, limit) = MACHINE.memory_limits(total, limit);
    let threads = threads.unwrap_or_else(|| MACHINE.default_threads(limit).into());
    [total.unwrap_or(0), limit, threads].map(|value| value.try_into().unwrap_or(i32::MAX))
}

fn configured_with(setting: usize, value: i32) -> [i32; 3] {
    let mut configured = CONFIGURED.get();
    configured[setting] = value;
    configured
}

/// Replaces zero with the derived value, and tells [`assign`] so by an `extra` that is not null.
unsafe extern "C-unwind" fn check<const SETTING: usize>(
    value: *mut c_int,
    extra: *mut *mut c_void,
    _source: pg_sys::GucSource::Type,
) -> bool {
    // SAFETY: the server passes valid pointers, and frees `extra`. The guard stands in for `pg_guard`, which does not
    // accept generic functions.
    unsafe {
        pgrx::pgrx_extern_c_guard(|| {
            if *value != 0 {
                return SETTING == THREADS || checks::memory_limit(&NAMES[SETTING].to_string_lossy(), *value);
            }
            *value = derive(configured_with(SETTING, 0))[SETTING];
            *extra = pg_sys::guc_malloc(pg_sys::LOG.cast_signed(), 1);
            !(*extra).is_null()
        })
    }
}

/// Records what was configured, and updates the settings that are derived from it.
unsafe extern "C-unwind" fn assign<const SETTING: usize>(value: c_int, extra: *mut c_void) {
    let configured = configured_with(SETTING, if extra.is_null() { value } else { 0 });
    CONFIGURED.set(configured);
    for (setting, derived) in derive(configured).into_iter().enumerate() {
        if configured[setting] == 0 {
            // SAFETY: the variable is static, and only the single thread of this process accesses it.
            unsafe { *SHOWN[setting].as_ptr() = derived };
        }
    }
}

fn define<const SETTING: usize>(short: &'static CStr, long: &'static CStr, max: i32, flags: GucFlags) {
    // SAFETY: the hooks may be called at any time.
    unsafe {
        GucRegistry::define_int_guc_with_hooks(
            NAMES[SETTING],
            short,
            long,
            &SHOWN[SETTING],
            0,
            max,
            GucContext::Sighup,
            flags,
            Some(check::<SETTING>),
            Some(assign::<SETTING>),
            None,
        );
    }
}

pub(super) fn init() {
    define::<TOTAL>(
        c"Sets the memory that the engine may use for all databases together.",
        c"It must be at least 64 MB. 0 derives it from the machine, unless coldfront.engine_memory_limit_mb is set, in \
          which case there is no total.",
        i32::MAX,
        GucFlags::UNIT_MB,
    );
    define::<LIMIT>(
        c"Sets the memory that each instance of the engine may use.",
        c"It must be at least 64 MB, and the total caps it. 0 means the total. The cache takes an eighth of the limit. \
          If the limit is 512 MB or less, the cache comes on top of it.",
        i32::MAX,
        GucFlags::UNIT_MB,
    );
    define::<THREADS>(
        c"Sets the number of threads of each instance of the engine.",
        c"0 means one for each 512 MB of the memory limit, up to the number of cores that the machine and the control \
          group allow. A thread can need that much memory to change rows of a few kilobytes.",
        checks::THREADS_MAX,
        GucFlags::default(),
    );
}
