//! Keeps a copy of a database from changing the original's tables in a REST catalog. `sql/lake/copy_guard.sql` decides.
//!
//! A session asks once for each recorded owner, so a statement in the original runs no query and sends no request.

use std::cell::RefCell;

use coldfront_core::{frame::Kind, ident::TableRef, lake_names, sqlstate, upkeep::Upkeep};
use pgrx::{Spi, datum::DatumWithOid};

use super::{
    client::{Interrupts, decode},
    session,
};
use crate::{
    catalog::{embedded, server_identity},
    error::{Error, Result},
    pg::{handles::Snapshot, own_relations, privilege, process, row::Lookup, xact},
};

/// Attribute numbers of `coldfront.lake_token`.
const TABLE: i16 = 1;
const NOTED_BY: i16 = 3;

#[derive(PartialEq)]
struct Owner {
    id: Option<String>,
    /// The result of [`server_identity::refresh`] when the ID was read.
    stamp: String,
}

thread_local! {
    /// The owners whose tables this database may change.
    static ACCEPTED: RefCell<Vec<Owner>> = const { RefCell::new(Vec::new()) };
    /// The IDs of those among them that are predecessors of this server.
    static PREDECESSORS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn with_token<T>(table: &str, action: impl FnOnce(&Lookup<'_>) -> T) -> T {
    let oid = |name| own_relations::oid("coldfront", name).into();
    let (relation, index) = (oid("lake_token"), oid("lake_token_pkey"));
    action(&Lookup { relation, index, keys: &[(TABLE, table)], column: NOTED_BY })
}

/// Whether this database has got an Iceberg table after the active snapshot was taken.
pub fn is_newer_than_snapshot(table: &str) -> bool {
    Snapshot::with_active(|snapshot| {
        let Some(snapshot) = snapshot.filter(|_| has_marks()) else { return false };
        with_token(table, |lookup| lookup.newest().is_some() && lookup.seen_by(snapshot).is_none())
    })
}

/// Returns the recorded owner of a table, if any, with the stamp. The result is `None` if a change needs no question.
fn unaccepted_owner(table: &TableRef) -> Result<Option<Owner>> {
    let has_written = || session::with(|s| s.txn.dirty().iter().any(|dirty| dirty.table == *table));
    if embedded::is_used() || has_written() || !has_marks() {
        return Ok(None);
    }
    let stamp = server_identity::refresh()?;
    let owner = Owner { stamp, id: with_token(&table.to_string(), |lookup| lookup.newest()).and_then(|it| it.value) };
    Ok(Some(owner).filter(|owner| !ACCEPTED.with_borrow(|accepted| accepted.contains(owner))))
}

/// Raises 55000 if the table is in a REST catalog, and belongs to the database of which this one is or may be a copy.
pub fn require_writer(table: &TableRef) -> Result<()> {
    let Some(owner) = unaccepted_owner(table)? else { return Ok(()) };
    run("SELECT coldfront._require_writer($1, $2)", &[table.to_string().into(), owner.id.clone().into()])?;
    // A standby may turn out to be a copy when it is promoted.
    if owner.id.is_some() && !xact::is_on_standby() {
        let is_known = PREDECESSORS.with_borrow(|known| owner.id.as_ref().is_some_and(|id| known.contains(id)));
        if !is_known && run("SELECT WHERE coldfront._is_predecessor($1)", &[owner.id.clone().into()])? {
            PREDECESSORS.with_borrow_mut(|known| known.extend(owner.id.clone()));
        }
        if !run("SELECT WHERE coldfront._changes_identity()", &[])? {
            ACCEPTED.with_borrow_mut(|accepted| accepted.push(owner));
        }
    }
    Ok(())
}

/// Whether a table that has passed [`require_writer`] is still recorded in the name of a predecessor.
pub fn is_inherited(table: &TableRef) -> bool {
    if PREDECESSORS.with_borrow(Vec::is_empty) || !has_marks() {
        return false;
    }
    let owner = with_token(&table.to_string(), |lookup| lookup.newest()).and_then(|it| it.value);
    owner.is_some_and(|owner| PREDECESSORS.with_borrow(|known| known.contains(&owner)))
}

/// Whether [`require_writer`] would refuse a table, whose changes must then stay in PostgreSQL.
pub fn refuses(table: &TableRef) -> Result<bool> {
    let Some(Owner { id: Some(owner), .. }) = unaccepted_owner(table)? else { return Ok(false) };
    run("SELECT WHERE NOT coldfront._may_change_tables($1)", &[owner.into()])
}

/// Checks a statement of raw SQL that has run, because only the engine knows which tables it has changed. The error
/// rolls the statement back before the catalog learns of it.
pub fn check_raw_write() -> Result<()> {
    if embedded::is_used() || !has_marks() {
        return Ok(());
    }
    let changed: Vec<TableRef> = session::with(|s| {
        decode(&s.connection()?.call(Kind::Upkeep, Kind::Done, &Upkeep::AffectedTables, Interrupts::Serve)?)
    })?;
    changed.iter().try_for_each(require_writer)
}

/// Checks the purges of raw SQL before it runs, because the checks read tables that the transaction no longer sees afterward.
pub fn check_raw_purges(sql: &str) -> Result<()> {
    let check = "SELECT coldfront._require_sole_run($1), coldfront._separate_copies($1)";
    for table in lake_names::purged_tables(sql).iter().filter(|_| has_marks()) {
        require_writer(table)?;
        run(check, &[table.to_string().into()])?;
    }
    Ok(())
}

/// An update of the extension writes to tables before it has created the functions.
fn has_marks() -> bool {
    !process::is_creating_extension() && own_relations::oid("coldfront", "server_run") != 0
}

/// Returns whether the query has a row.
fn run(query: &str, arguments: &[DatumWithOid<'_>]) -> Result<bool> {
    // A transaction that changes only the lake must not get a transaction ID.
    let ask = || {
        privilege::as_bootstrap_superuser(|| {
            Spi::connect(|c| c.select(query, None, arguments).map(|rows| !rows.is_empty()))
        })
    };
    let failed = |cause| format!("coldfront: could not determine the owner of a table: {cause}");
    let asked = xact::with_any_snapshot(ask);
    asked.map_err(|cause| Error::value(sqlstate::INTERNAL, failed(cause)))
}
