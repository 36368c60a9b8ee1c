//! Detects that rows in a delta have already been drained by another server. A standby has yet to replay that drain; a
//! copy of the database, or one restored to an earlier state, never will.

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{pg_extern, pg_sys};

use super::{drain, read, shmem};
use crate::{
    catalog::{embedded, registry},
    engine::query,
    error::{Error, OrRaise, Result},
    gucs,
    pg::{catalog, xact},
    txn::joint::{self, Change},
};

/// Fails if the lake is ahead of the delta. Call this after opening the table's latest state.
///
/// # Errors
/// 40001 on a standby, otherwise 55000.
///
/// # Safety
/// `snapshot` is an MVCC snapshot.
pub unsafe fn refuse_diverged(
    table: &TableRef,
    foreign_table: pg_sys::Oid,
    delta: pg_sys::Oid,
    snapshot: pg_sys::Snapshot,
) -> Result<()> {
    if !xact::is_on_standby() {
        return refuse_copy(table, foreign_table, delta);
    }
    // The embedded catalog is replayed together with the delta.
    if embedded::is_used() {
        return Ok(());
    }
    let Some((by, _)) = drain::last_of(table, query::rows_now, &drain::known_as())? else { return Ok(()) };
    // SAFETY: the snapshot is an MVCC snapshot.
    match unsafe { joint::sees_drain(table, by, snapshot) }? {
        true => Ok(()),
        false => Err(joint::serialization_failure("This standby has not replayed that transaction yet.")),
    }
}

/// The check for readers. Once it has passed, it is not repeated until a restart, or until a drain detects divergence.
fn refuse_copy(table: &TableRef, foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<()> {
    if shmem::is_in_sync(delta) { Ok(()) } else { refuse_drained_elsewhere(table, foreign_table, delta) }
}

/// Prevents a drain from writing rows to the lake twice. This also covers an original and a copy that run side by side,
/// if the other one drained first.
pub(super) fn refuse_drained_elsewhere(table: &TableRef, foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<()> {
    // In a mesh, each drain is part of a COMMIT, and the servers coordinate with each other.
    if gucs::node().is_some() && shmem::is_in_sync(delta) {
        return Ok(());
    }
    if unknown_drain(table)?.is_some() && read::has(delta, |_| true) {
        shmem::set_in_sync(delta, false);
        let relation = catalog::cold_table(foreign_table).relation;
        return Err(Error::Refused {
            sqlstate: sqlstate::NOT_IN_PREREQUISITE_STATE,
            message: format!("coldfront: undrained rows of {relation} are already in the lake"),
            detail: Some(
                "This database is a copy, or was restored to an older state, and another server has drained the relation since."
                    .into(),
            ),
            hint: Some(
                "Recover the server up to the end of its WAL. If it replaces the other server, call \
                 coldfront.take_over() to set these rows aside and continue from the lake's state."
                    .into(),
            ),
        });
    }
    shmem::set_in_sync(delta, true);
    Ok(())
}

/// Returns the transaction ID of the lake's latest drain if this database did not perform it.
fn unknown_drain(table: &TableRef) -> Result<Option<i64>> {
    // The embedded lake is part of the database.
    if embedded::is_used() {
        return Ok(None);
    }
    // The property without a node number may have been set by another server before the mesh was formed.
    let last = match drain::last_of(table, query::rows_now, &[drain::property()]) {
        Ok(last) => last.map(|(by, _)| by),
        // The current transaction is creating the table.
        Err(error) if error.sqlstate() == sqlstate::UNDEFINED_TABLE => None,
        Err(error) => return Err(error),
    };
    let known = joint::known_drains(table)?;
    Ok(last.filter(|by| !known.contains(by)))
}

/// Whether the lake contains a drain that this database does not know about.
#[pg_extern]
fn _is_behind(table_ref: &str) -> bool {
    unknown_drain(&registry::parse_table_ref(table_ref)).or_raise().is_some()
}

/// Records the lake's latest drain as if this database had performed it.
#[pg_extern]
fn _catch_up(table_ref: &str) {
    let table = registry::parse_table_ref(table_ref);
    if let Some(by) = unknown_drain(&table).or_raise() {
        joint::note(&table, Change::Drained { by }).or_raise();
    }
}
