//! The functions through which background work takes its locks. See [`crate::pg::lock_queue`].

use std::time::Duration;

use pgrx::{Spi, pg_extern, pg_sys};

use super::tier_changes::require_ownership;
use crate::{
    catalog::table::Table,
    delta::{bulk, layout, of, search},
    dump::dump_start,
    error::Error,
    gucs, mesh,
    pg::{catalog, config, lock_queue::Blocker, locks, xact},
};

/// How long one request stays in the queue of the path `lake` if there is no `lock_timeout`.
const TURN_TIME: Duration = Duration::from_secs(600);

/// Raises the error for a lock that background work could not get within `lock_timeout`.
pub(super) fn not_locked(relation: &str, blocker: &Blocker) -> ! {
    let hint = match blocker {
        Blocker::Process(_) => "Look for transactions that are idle in pg_stat_activity, and try again.",
        Blocker::PreparedTransaction => "Commit or roll back that transaction, and try again.",
        Blocker::Traffic => {
            "Try again. If transactions use the table without a break, increase coldfront.lock_queue_ms."
        }
    };
    Error::refused("55P03", format!("coldfront: could not obtain lock on {relation} because {blocker}"), hint).raise()
}

/// A drain that a session asks for joins the queue, like LOCK TABLE.
#[pg_extern]
fn _lock_to_drain(table_ref: &str, foreign_table: pg_sys::Oid) {
    match xact::is_background_worker() {
        true => _ = _lock_changes(table_ref, foreign_table),
        false => locks::rows_xact(table_ref, true),
    }
}

#[pg_extern]
fn _lock_changes(table_ref: &str, foreign_table: pg_sys::Oid) -> bool {
    // On the path lake and in a mesh, writers take the lock exclusively. They queue anyway, and would never leave a gap.
    let queue_time = |table: &Table| match table.is_on_path_wal {
        true => gucs::maintenance::lock_queue_time(),
        false => config::lock_timeout().unwrap_or(TURN_TIME),
    };
    match Table::of(foreign_table).filter(|_| !mesh::is_member()) {
        Some(table) => locks::request_rows(table_ref, queue_time(&table))
            .unwrap_or_else(|blocker| not_locked(&table.relation(), &blocker)),
        None => locks::rows_xact(table_ref, true),
    }
    of(foreign_table).is_some_and(|delta| bulk::has_changes(delta) || search::has(delta, layout::is_change))
}

#[pg_extern]
fn _request_locks(relations: Vec<pg_sys::Oid>, mode: &str, is_upgrade: bool, later: Vec<pg_sys::Oid>) {
    let Some(first) = relations.first().copied().inspect(|first| require_ownership(*first)) else { return };
    let mode = match mode {
        "SHARE ROW EXCLUSIVE" => pg_sys::ShareRowExclusiveLock,
        "EXCLUSIVE" => pg_sys::ExclusiveLock,
        "ACCESS EXCLUSIVE" => pg_sys::AccessExclusiveLock,
        _ => Error::value("22023", format!("coldfront: invalid lock mode \"{mode}\"")).raise(),
    };
    let query = "SELECT coldfront._yield_to_writers($1::pg_catalog.regclass::pg_catalog.text) IS NULL";
    let may_queue = || !is_upgrade || Spi::get_one_with_args(query, &[first.into()]) == Ok(Some(true));
    locks::request_relations(&relations, &later, mode, gucs::maintenance::lock_queue_time(), &may_queue)
        .unwrap_or_else(|blocker| not_locked(&catalog::qualified_name(first), &blocker));
}

#[pg_extern]
fn _postpone_dumps(table: pg_sys::Oid) {
    require_ownership(table);
    if !dump_start::try_postpone_dumps(table) {
        let message = format!(
            "coldfront: could not obtain lock on {} because a dump is starting",
            catalog::qualified_name(table)
        );
        Error::refused("55P03", message, "Try again when pg_dump has locked its tables.").raise();
    }
}
