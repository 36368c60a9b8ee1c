//! Remembers which databases publish tables, because `DROP DATABASE` runs in another one and cannot look.
//!
//! Their objects stay, as those of a server that is switched off do. A successor may be about to take them over, and only the
//! dropped database had the credentials to remove them.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use pgrx::{
    PGRXSharedMemory, PgAtomic, PgLogLevel, PgSqlErrorCode, pg_guard,
    pg_sys::{Oid, panic::ErrorReport},
};

use crate::pg::process;

const DATABASES_MAX: usize = 1024;
const FREE: u32 = 0;

struct Databases([AtomicU32; DATABASES_MAX]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Databases {}

// SAFETY: no other shared memory object has this name.
static PUBLISHERS: PgAtomic<Databases> = unsafe { PgAtomic::new(c"coldfront publishers") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(PUBLISHERS = Databases([const { AtomicU32::new(FREE) }; DATABASES_MAX]));
}

fn replace(old: u32, new: u32) -> bool {
    PUBLISHERS.get().0.iter().any(|slot| slot.compare_exchange(old, new, SeqCst, SeqCst).is_ok())
}

/// Records whether the current database publishes tables. Its worker calls this, of which only one runs at a time.
pub fn note(is_publisher: bool) {
    let database = process::database().to_u32();
    match is_publisher {
        true => _ = replace(database, database) || replace(FREE, database),
        false => _ = replace(database, FREE),
    }
}

/// The statement may still fail, and the next worker of the database then notes it again.
#[pg_guard]
pub extern "C-unwind" fn before_drop(database: Oid) {
    if replace(database.to_u32(), FREE) {
        let message = "coldfront: the tables that this database has published stay at their locations";
        ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, message, pgrx::function_name!())
            .set_detail("Other engines go on reading their last refresh.")
            .set_hint("Remove their objects, or call coldfront.publish() with take_over => true in its successor.")
            .report(PgLogLevel::WARNING);
    }
}
