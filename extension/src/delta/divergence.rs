//! A lake that has rows which still wait in a delta, since it was drained by a server whose transactions this one has not seen: a
//! standby has yet to replay them, and a copy of the database, or one that was restored to an older state, never will.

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

/// After the newest state of a table with a delta was opened.
///
/// # Errors
/// 40001 on a standby; 55000.
///
/// # Safety
/// `snapshot` is an MVCC snapshot.
pub unsafe fn refuse_ahead(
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
        false => Err(joint::serialization_failure("This standby has yet to replay that.")),
    }
}

/// For readers: looks once as long as the server runs, and then goes by what drains find.
fn refuse_copy(table: &TableRef, foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<()> {
    if shmem::is_level(delta) { Ok(()) } else { refuse_drained_elsewhere(table, foreign_table, delta) }
}

/// Before a drain, which would bring rows to the lake a second time: also where original and copy go on side by side, and the other
/// one was first.
pub(super) fn refuse_drained_elsewhere(table: &TableRef, foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<()> {
    // Among several servers each drain is part of a COMMIT, and they know each other.
    if gucs::node().is_some() && shmem::is_level(delta) {
        return Ok(());
    }
    if unknown_drain(table)?.is_some() && read::has(delta, |_| true) {
        shmem::set_level(delta, false);
        let relation = catalog::cold_table(foreign_table).relation;
        return Err(Error::Refused {
            sqlstate: sqlstate::NOT_IN_PREREQUISITE_STATE,
            message: format!("coldfront: rows of {relation} that wait here for the lake are there already"),
            detail: Some(
                "This database is a copy, or was restored to an older state, and another server has drained the relation since."
                    .into(),
            ),
            hint: Some(
                "Recover the server up to the end of its WAL. If it takes the place of the other one, coldfront.take_over() puts \
                 these rows aside and goes on from the lake."
                    .into(),
            ),
        });
    }
    shmem::set_level(delta, true);
    Ok(())
}

/// The last drain that the lake has, if it is not one of this database.
fn unknown_drain(table: &TableRef) -> Result<Option<i64>> {
    // The embedded lake is part of the database.
    if embedded::is_used() {
        return Ok(None);
    }
    // The property without a number may be that of another server, from before they joined each other.
    let last = match drain::last_of(table, query::rows_now, &[drain::property()]) {
        Ok(last) => last.map(|(by, _)| by),
        // This transaction makes the table.
        Err(error) if error.sqlstate() == sqlstate::UNDEFINED_TABLE => None,
        Err(error) => return Err(error),
    };
    let known = joint::known_drains(table)?;
    Ok(last.filter(|by| !known.contains(by)))
}

/// Whether rows that wait in a delta are in the lake already.
#[pg_extern]
fn _is_behind(table_ref: &str) -> bool {
    unknown_drain(&registry::parse_table_ref(table_ref)).or_raise().is_some()
}

/// Takes the last drain that the lake has for one of this database.
#[pg_extern]
fn _catch_up(table_ref: &str) {
    let table = registry::parse_table_ref(table_ref);
    if let Some(by) = unknown_drain(&table).or_raise() {
        joint::note(&table, Change::Drained { by }).or_raise();
    }
}
