//! Keeps the memory of a program, which holds the lake's credentials, out of core files.

/// Setting this environment variable to `on` leaves core files to the system's configuration.
const VARIABLE: &str = "COLDFRONT_CORE_FILES";

/// Makes SIGQUIT end the process immediately, as it ends a PostgreSQL backend, and disables core files.
pub fn prevent() {
    // SAFETY: the handler calls only an async-signal-safe function.
    unsafe { libc::signal(libc::SIGQUIT, quit as *const () as libc::sighandler_t) };
    if std::env::var_os(VARIABLE).is_some_and(|value| value == "on") {
        return;
    }
    // SAFETY: the limit outlives the call, and any process may lower its limits.
    unsafe { libc::setrlimit(libc::RLIMIT_CORE, &libc::rlimit { rlim_cur: 0, rlim_max: 0 }) };
    // The kernel ignores that limit if it pipes core files to a program. A process that is not dumpable is closed to
    // profilers and monitoring too, so that is only the last resort.
    if std::fs::write("/proc/self/coredump_filter", "0").is_err() {
        // SAFETY: the call only clears a flag of this process.
        unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0 as libc::c_ulong) };
    }
}

/// A postmaster that has inherited the process takes every exit status except 0 and 1 for a crash.
extern "C" fn quit(_signal: libc::c_int) {
    // SAFETY: `_exit` is async-signal-safe, and the programs tolerate a crash at any point.
    unsafe { libc::_exit(1) }
}
