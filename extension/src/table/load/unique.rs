//! Verifies the unique keys of a direct load.
//!
//! Other transactions cannot see its keys before it commits, so they must not write from the verification until then. The
//! load never queues for these locks. Unless its transaction excludes writers and row locks anyway, it takes them only if
//! COMMIT follows at once, because a later statement could otherwise cause a deadlock that a heap table would not have.

use std::time::{Duration, Instant};

use coldfront_core::sqlstate;
use pgrx::{
    pg_sys::{self},
    spi::quote_literal,
};

use crate::{
    delta::search,
    error::{Error, Result},
    pg::{gate, handles::Rel, interrupts, locks, privilege, xact},
    table::{lake::Lake, validation::duplicates::find_violation},
};

const WRITERS_LOCK: u32 = pg_sys::ShareRowExclusiveLock;
/// The load looks this often for a moment without other writers.
const POLLS: u32 = 250;
const POLL_MS: i64 = 2;
/// A search that has taken longer is not repeated while writers wait.
const REPEATED_SEARCH_MAX: Duration = Duration::from_millis(500);

/// The table must be the target of the running COPY.
pub fn may_exclude_writers(table: Rel<'_>, lake: &Lake) -> bool {
    // SAFETY: this only reads the transaction state of the current process.
    let is_in_block = unsafe { pg_sys::IsTransactionBlock() };
    let is_whole_transaction =
        !is_in_block && xact::is_running(pg_sys::CommandTag::CMDTAG_COPY) && !xact::is_in_trigger();
    // An outer statement may be in the middle of its own key checks.
    table.read(|entry| entry.rd_refcnt) == 1 && (is_whole_transaction || is_only_writer(table, lake))
}

/// A weaker lock admits row locks, such as those of foreign keys, which would have to wait for the load's transaction.
fn is_only_writer(table: Rel<'_>, lake: &Lake) -> bool {
    lake.is_on_path_lake || table.is_locked(pg_sys::ExclusiveLock)
}

/// Fails unless all keys are distinct, and will be until the transaction ends. The current command must see the load.
pub fn verify(table: Rel<'_>, lake: &Lake) -> Result<()> {
    let (indexes, was_alone) = (table.indexes(), is_only_writer(table, lake));
    let query = |index: &pg_sys::Oid| call(&format!("_duplicates_query('{}', false)", index.to_u32()));
    let queries: Vec<String> = indexes.iter().filter_map(query).collect();
    let look = || match queries.iter().any(|query| gate::for_writer(|| find_violation(lake.table, query)).is_some()) {
        true => Err(Error::value("23505", "a key is duplicated")),
        false => Ok(()),
    };
    let version = || call(&format!("_table_version({})", quote_literal(lake.cold.table.to_string())));
    let busy = || Err(Error::value(sqlstate::NOT_IN_PREREQUISITE_STATE, "other transactions are changing the table"));
    let (began, before) = (Instant::now(), version());
    // Writers have to wait for the search only if it must be repeated, because it may have missed their rows.
    look()?;
    let may_repeat = began.elapsed() <= REPEATED_SEARCH_MAX;
    if !lake.is_on_path_lake && !lock(lake) {
        return busy();
    }
    if was_alone || (!search::has(lake.table, |_| true) && version() == before) {
        return Ok(());
    }
    if may_repeat { look() } else { busy() }
}

/// Returns the result of one of the extension's functions, under the latest snapshot.
fn call(function: &str) -> Option<String> {
    let query = format!("SELECT result FROM coldfront.{function} AS result WHERE result IS NOT NULL");
    privilege::as_bootstrap_superuser(|| xact::latest_value(&query))
}

/// Excludes writers, and takes the locks that adding the files needs. The lock on the foreign table makes COMMIT drain the
/// transaction's other changes too.
fn lock(lake: &Lake) -> bool {
    let poll = |_| {
        locks::try_relation_in(lake.table, WRITERS_LOCK) || {
            interrupts::wait_for_claim(POLL_MS);
            interrupts::serve();
            false
        }
    };
    let name = lake.cold.table.to_string();
    (0..POLLS).any(poll)
        && locks::try_relation_in(lake.foreign_table, pg_sys::ExclusiveLock)
        && locks::try_rows_xact(&name)
        && locks::try_advisory_xact(locks::key_of(&name))
}
