//! The ColdFront extension: the code that runs inside a PostgreSQL backend.
//!
//! It links no Iceberg, Parquet or object store library and starts no thread. The engine process does that work.
//!
//! # Layers
//!
//! A module may import only from the rows below its own. `tests/repository/test_layers.py` reads this table and enforces it.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `hooks`, `legacy` | PostgreSQL's hooks and transaction callbacks; the conversion of earlier releases' tables |
//! | `sqlfn` | functions called from SQL |
//! | `dump`, `catalog_queries` | dumps and restores; what queries on the system catalogs return |
//! | `ddl`, `worker` | utility statements; background workers |
//! | `publishing` | the export of published tables |
//! | `table` | the table access method of real tables |
//! | `fdw`, `rollup` | the callbacks of the foreign data wrapper; rollups |
//! | `pushdown` | the custom scan that runs an entire query in the engine |
//! | `scan` | execution code that the foreign scan and the custom scan share |
//! | `deparse` | shippability rules and the translation to engine SQL |
//! | `tier` | routing of statements on tiered tables |
//! | `delta` | the write path `wal` and its drains |
//! | `watermark` | read-your-writes tokens and reads on standbys |
//! | `txn` | locks, writes, savepoints and commit |
//! | `engine`, `mesh` | the session with the engine; write locks across servers |
//! | `catalog`, `convert` | the extension's metadata; conversion between datums and Arrow |
//! | `validity` | whether computed keys, rollups and generated columns are still valid |
//! | `error` | errors and how they are reported |
//! | `gucs` | settings |
//! | `pg` | wrappers around PostgreSQL's C interface; only `pg::compat` knows major versions |

mod catalog;
mod catalog_queries;
mod convert;
mod ddl;
mod delta;
mod deparse;
mod dump;
mod engine;
mod error;
mod fdw;
mod gucs;
mod hooks;
mod legacy;
mod mesh;
mod pg;
mod publishing;
mod pushdown;
mod rollup;
mod scan;
mod sqlfn;
mod table;
mod tier;
mod txn;
mod validity;
mod watermark;
mod worker;

use pgrx::{pg_guard, pg_sys};

use catalog::{lake, server_identity};
use delta::bulk::lock_bitmaps;

pgrx::pg_module_magic!();

/// Initializes the library. It must be preloaded, because every backend needs the hooks and the supervisor must run.
#[pg_guard]
#[allow(non_snake_case)]
pub unsafe extern "C-unwind" fn _PG_init() {
    // SAFETY: the flag is a process-local variable, and the process has a single thread.
    if unsafe { !pg_sys::process_shared_preload_libraries_in_progress } {
        error::Error::refused(
            "55000",
            "coldfront must be loaded at server start",
            "Add coldfront to shared_preload_libraries and restart the server.",
        )
        .raise();
    }
    // Otherwise RUST_BACKTRACE in the server's environment would add stack frames to the errors that users see.
    // SAFETY: the postmaster has a single thread.
    unsafe { std::env::set_var("RUST_LIB_BACKTRACE", "0") };
    gucs::init();
    server_identity::init();
    catalog::embedded::identity::init();
    catalog::embedded::replay::init();
    worker::init();
    delta::shmem::init();
    lock_bitmaps::init();
    pg::block_ranges::init();
    pg::dead_pages::init();
    pg::deadline::record::init();
    pg::lock_delays::init();
    pg::wal::init();
    catalog::lake_summary::init();
    catalog::recovery_key::init();
    catalog::sightings::init();
    table::indexes::observations::init();
    worker::login::init();
    worker::long_pass::init();
    worker::overdue::init();
    worker::publishing::init();
    worker::restarts::init();
    worker::unused::init();
    engine::client::outage::init();
    scan::statistics::init();
    lake::init();
    // SAFETY: PostgreSQL initializes a library once, and the check above has shown that it is being preloaded.
    unsafe { hooks::install() };
}
