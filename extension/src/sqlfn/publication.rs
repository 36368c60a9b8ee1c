//! Functions that `sql/lake/commits.sql` binds.

use coldfront_core::{
    commit::{Protocol, Report, Standing},
    sqlstate,
    write::Action,
};
use pgrx::{JsonB, Spi, pg_extern};
use serde_json::{Value, json};

use crate::{
    catalog::{embedded, lake, lake_state, registry::parse_table_ref, server_identity},
    delta::{self, layout, search},
    engine::{session, transaction::Write, write},
    error::{Error, OrRaise},
    pg::{locks, xact},
    txn::{self, publication},
};

#[pg_extern]
fn _publish_pending(table_ref: &str) {
    publication::publish_pending(&parse_table_ref(table_ref)).or_raise();
}

#[pg_extern]
fn _recover_commit(table_ref: &str, removes_tag: bool) -> bool {
    publication::recover(&parse_table_ref(table_ref), removes_tag).or_raise()
}

#[pg_extern]
fn _compare_with_catalog(table_ref: &str) -> Option<JsonB> {
    publication::inspect(&parse_table_ref(table_ref)).or_raise().as_ref().map(describe)
}

fn describe(report: &Report) -> JsonB {
    let parse = |text: &String| serde_json::from_str::<Value>(text).ok();
    let server = server_identity::server();
    // Rows that were written on a later timeline cannot have been drained by the other server.
    let drained_below = report.drained_by.map(|origin| match origin.is_same_cluster(server.origin) {
        true => delta::first_row_number(u32::from(origin.timeline()) + 1),
        false => i64::MAX,
    });
    JsonB(json!({
        "standing": report.standing,
        "reserved_by": report.tag.filter(|tag| !server.is_or_succeeds(tag.origin)),
        "drained_below": drained_below,
        "database": parse(&report.visible),
        "lake": report.accepted.as_ref().and_then(|state| parse(state.metadata.as_ref()?)),
    }))
}

#[pg_extern]
fn _accept_catalog(table_ref: &str) -> Option<JsonB> {
    let table = parse_table_ref(table_ref);
    txn::refuse_read_only(table_ref);
    locks::rows_xact(table_ref, true);
    txn::lock_without_publishing(&table);
    locks::commits_xact(table_ref);
    let report = publication::inspect(&table).or_raise()?;
    if let Some(state) = report.accepted.clone().filter(|_| report.standing != Standing::Current) {
        let row = lake_state::Row { rows_changed_by: xact::current_id(), committed_at: xact::now(), state };
        lake_state::write(&table, Some(row)).or_raise();
    }
    session::with(|s| s.txn.mark_taken_over(table));
    Some(describe(&report))
}

#[pg_extern]
fn _drop_abandoned_table(table_ref: &str) {
    let table = parse_table_ref(table_ref);
    if !embedded::is_used() {
        lake::require_configured().or_raise();
        txn::lock_table(&table);
        // A table whose first commit is pending looks abandoned.
        if !publication::publish_if_shown(&table).or_raise() {
            return;
        }
        session::ensure_connected().or_raise();
        publication::call::<()>(&Protocol::DropAbandoned { table, server: server_identity::server() }).or_raise();
    }
}

/// The compactor holds the table's write lock in another session.
#[pg_extern]
fn _commit_to_lake(table_ref: &str, request: JsonB) {
    let table = parse_table_ref(table_ref);
    txn::refuse_read_only(table_ref);
    let list = |key: &str| {
        let missing = || Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: the commit has no {key}"));
        request.0[key].as_array().cloned().ok_or_else(missing).or_raise()
    };
    let (requirements, updates) = (list("requirements"), list("updates"));
    let operation = updates.iter().find_map(|update| update["snapshot"]["summary"]["operation"].as_str());
    // Compaction changes no rows.
    let kind = if operation == Some("replace") { Write::Unseen } else { Write::Rows };
    if !_lock_files(table_ref) {
        Error::value("55006", format!("coldfront: Iceberg table {table_ref} has undrained updates or deletes")).raise();
    }
    if kind == Write::Rows {
        // Removed rows must reappear if PostgreSQL is recovered to an earlier point, so this is a joint commit.
        xact::current_id();
    }
    let actions = requirements.into_iter().map(Action::Require).chain(updates.into_iter().map(Action::Metadata));
    write::apply(&table, actions.collect(), kind, xact::writing_command()).or_raise();
}

/// Returns false if undrained changes refer to the table's files, and blocks new ones until the transaction ends.
#[pg_extern]
fn _lock_files(table_ref: &str) -> bool {
    locks::files_xact(table_ref, true);
    let query = "SELECT coldfront._wal_table($1)::pg_catalog.oid";
    let found = Spi::connect(|client| client.select(query, None, &[table_ref.into()])?.first().get_one());
    let foreign_table = found.map_err(|error| Error::value(sqlstate::INTERNAL, error.to_string())).or_raise();
    !foreign_table.and_then(delta::of).is_some_and(|delta| search::has(delta, layout::is_change))
}
