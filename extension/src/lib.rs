//! The ColdFront extension: what runs inside a PostgreSQL backend.
//!
//! No Iceberg, Parquet or object-store library is linked here and no thread is started; the engine process does that
//! work. Unsafe code lives in `pg/` and in the callbacks of `fdw/`, `txn/`, `ddl/` and `worker/`.

mod bound;
mod client;
mod convert;
mod ddl;
mod delta;
mod embedded;
mod error;
mod fdw;
mod guc_checks;
mod gucs;
mod identity;
mod internal_access;
mod lake;
mod log_mask;
mod mesh;
mod pg;
mod session;
mod sqlfn;
mod tell;
mod tier;
mod txn;
mod version;
mod watermark;
mod worker;

use pgrx::{pg_guard, pg_sys};

pgrx::pg_module_magic!();

/// Runs when the library is loaded, which must be at server start: hooks and the supervisor belong to every process.
#[pg_guard]
#[allow(non_snake_case, unsafe_code)]
pub unsafe extern "C-unwind" fn _PG_init() {
    // SAFETY: a plain read of process-local state.
    if unsafe { !pg_sys::process_shared_preload_libraries_in_progress } {
        error::Error::refused(
            "55000",
            "coldfront must be loaded at server start",
            "Add coldfront to shared_preload_libraries and restart the server.",
        )
        .raise();
    }
    // With RUST_BACKTRACE in the server's environment, errors that pass through here would have stack frames for users to read.
    // SAFETY: the postmaster has a single thread.
    unsafe { std::env::set_var("RUST_LIB_BACKTRACE", "0") };
    gucs::init();
    identity::init();
    worker::init();
    delta::init();
    txn::init();
    lake::init();
    ddl::init();
    log_mask::init();
    internal_access::init();
    fdw::init();
    tier::init();
}
