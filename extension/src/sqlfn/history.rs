//! SQL functions that list the past states of a table, and roll it back to one of them.

use std::time::Duration;

use coldfront_core::{
    sqlstate,
    write::{Action, Restore},
};
use pgrx::{JsonB, Spi, datum::TimestampWithTimeZone, iter::SetOfIterator, pg_extern, pg_sys};

use crate::{
    catalog::{real_tables, table::Table, time_travel_grants},
    ddl::lake_changes::cold_constraints,
    delta::{self, backlog, bulk::consumers},
    deparse::time_travel,
    engine::{history, session, transaction::Write, write},
    error::{Error, OrRaise, Result},
    mesh,
    pg::{catalog, locks, privilege, replication, xact},
    rollup,
    txn::{self, row_sender::ModifyKind},
};

#[pg_extern]
fn _table_states(view: pg_sys::Oid) -> SetOfIterator<'static, JsonB> {
    locks::relation_to_read(view);
    let entry = time_travel::registered(view).or_raise();
    if !privilege::may_select_any_column(view) {
        privilege::require(view, pg_sys::ACL_SELECT);
    }
    let states = history::states(&entry.iceberg(), None);
    let mut states = states.map_err(|error| error.on_relation(&entry.relation())).or_raise();
    if !privilege::sees_all_of(view) || !time_travel_grants::is_allowed(view) {
        // Other engines can list the values of the changed partitions.
        states.iter_mut().for_each(|state| state.summary.retain(|key, _| !key.starts_with("partitions.")));
    }
    SetOfIterator::new(states.into_iter().map(|state| JsonB(serde_json::json!(state))))
}

/// Grants or revokes time travel. The owner cannot write the table of grants itself.
#[pg_extern]
fn _set_time_travel(view: pg_sys::Oid, role: &str, is_granted: bool) {
    locks::relation_to_read(view);
    let relation = time_travel::registered(view).or_raise().relation();
    super::tier_changes::require_ownership(view);
    txn::refuse_read_only(&relation);
    if is_granted {
        time_travel::decoupled(view).or_raise();
    }
    let query = "SELECT coldfront._store_time_travel_grant($1, $2, $3)";
    let store = || Spi::run_with_args(query, &[view.into(), role.into(), is_granted.into()]);
    let failed = |cause| format!("coldfront: could not change who may read past states of {relation}: {cause}");
    privilege::as_bootstrap_superuser(store)
        .map_err(|cause| Error::value(sqlstate::INTERNAL, failed(cause)))
        .or_raise();
}

#[pg_extern]
fn _backlog_actions(foreign_table: pg_sys::Oid) -> JsonB {
    JsonB(serde_json::json!(Vec::from_iter(delta::of(foreign_table).and_then(|delta| backlog::note(delta, false)))))
}

/// Takes the locks of a rollback. It is a statement of its own, so that the next one has a snapshot from after the wait.
#[pg_extern]
fn _lock_for_rollback(view: pg_sys::Oid) {
    let entry = admit(view).or_raise();
    // The drains of the other servers need the write lock.
    if mesh::is_member() {
        let drain = || Spi::run_with_args("SELECT coldfront._drain_peers($1)", &[entry.iceberg_table.as_str().into()]);
        let failed = |cause| format!("coldfront: could not roll back {}: {cause}", entry.relation());
        privilege::as_bootstrap_superuser(drain)
            .map_err(|cause| Error::value(sqlstate::INTERNAL, failed(cause)))
            .or_raise();
    }
    lock(view).or_raise();
}

/// Lets the slots that cannot be seen from here fail at another program's commit, instead of missing its rows.
#[pg_extern]
fn _log_bypass(relation: &str) {
    replication::log_bypass(relation);
}

#[pg_extern]
fn _rollback_table(
    view: pg_sys::Oid,
    snapshot_id: Option<i64>,
    time: Option<TimestampWithTimeZone>,
    copy_files: Option<bool>,
) -> JsonB {
    let entry = lock(view).or_raise();
    let (table, relation) = (entry.iceberg(), entry.relation());
    let state = history::find(&table, &relation, time.map(i64::from).or(snapshot_id), time.is_some()).or_raise();
    if let Some(time) = time {
        backlog::require_drained(&table, &relation, &state, time.into(), Duration::ZERO).or_raise();
    }
    let (state_json, real_table) = (serde_json::json!(state), Table::real_table_of(entry.cold()));
    let run = |query, arguments: &[_]| {
        let failed = |cause| format!("coldfront: could not roll back {relation}: {cause}");
        let outcome = privilege::as_bootstrap_superuser(|| Spi::run_with_args(query, arguments));
        outcome.map_err(|cause| Error::value(sqlstate::INTERNAL, failed(cause))).or_raise()
    };
    let arguments = [view.into(), real_table.unwrap_or_else(|| entry.cold()).into(), state.snapshot_id.into()];
    run(include_str!("../../sql/query/check_past_columns.sql"), &[view.into(), JsonB(state_json.clone()).into()]);
    run(include_str!("../../sql/query/check_past_rows.sql"), &arguments);
    run(include_str!("../../sql/query/prepare_rollback.sql"), &[entry.iceberg_table.as_str().into()]);
    rollup::writes::note_table(Some(&table));
    real_table.into_iter().for_each(locks::relation_to_read);
    if replication::is_logical() && real_table.is_some_and(|it| !consumers::permit_bypass(it, ModifyKind::Update)) {
        run(include_str!("../../sql/query/restore_by_rows.sql"), &arguments);
    } else {
        let restore =
            Restore { snapshot: state.snapshot_id.into(), copy_files: copy_files.unwrap_or_else(has_other_clients) };
        let written = write::apply(&table, vec![Action::Restore(restore)], Write::Rows, xact::writing_command());
        written.map_err(|error| error.on_relation(&relation)).or_raise();
        replication::log_bypass(&relation);
        real_table.into_iter().for_each(|it| delta::row_versions::note_rollback(it, entry.cold()));
    }
    if real_tables::is_real_table(view) {
        xact::see_last_command();
        xact::with_snapshot(|| cold_constraints::check_keys(view));
    }
    JsonB(state_json)
}

/// Another client may expire snapshots, and then delete the files that a rollback has brought back.
fn has_other_clients() -> bool {
    privilege::as_bootstrap_superuser(|| Spi::get_one::<bool>("SELECT coldfront._has_other_clients()"))
        != Ok(Some(false))
}

/// Checks that the user may roll a table back.
fn admit(view: pg_sys::Oid) -> Result<Table> {
    let entry = time_travel::decoupled(view)?;
    let relation = entry.relation();
    if !privilege::owns_relation(view, privilege::current_user()) {
        return Err(Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, format!("coldfront: must be owner of {relation}")));
    }
    super::tier_changes::admit(view);
    txn::refuse_read_only(&relation);
    Ok(entry)
}

/// Checks that the transaction may roll a table back, and excludes its other writers. Readers can continue.
fn lock(view: pg_sys::Oid) -> Result<Table> {
    let relation = admit(view)?.relation();
    let refused = |when, hint| {
        Err(Error::refused(
            sqlstate::ACTIVE_SQL_TRANSACTION,
            format!("coldfront: cannot roll back {relation} {when}"),
            hint,
        ))
    };
    if xact::uses_transaction_snapshot() {
        return refused("at isolation level REPEATABLE READ or SERIALIZABLE", "Use READ COMMITTED.");
    }
    locks::relation_in(view, pg_sys::ExclusiveLock);
    // The table may have changed during the wait.
    let entry = time_travel::decoupled(view)?;
    locks::relation_in(entry.cold(), pg_sys::ExclusiveLock);
    for relation in [view, entry.cold()] {
        catalog::with_relation(relation, pg_sys::NoLock, |opened| opened.check_not_in_use(c"roll back"));
    }
    let (table, delta) = (entry.iceberg(), delta::of(entry.cold()));
    // The history lists the state before a rollback, so that state must have no uncommitted changes.
    if session::with(|s| {
        s.txn.changes_of(&table) > 0 || s.txn.delta_writes().iter().any(|write| Some(write.0) == delta)
    }) || delta.is_some_and(|delta| delta::bulk::rows(delta) > 0)
    {
        return refused("in a transaction that has already changed it", "Commit or roll back those changes first.");
    }
    // A drain takes these locks in the same order.
    locks::rows_xact(&table.to_string(), true);
    txn::lock_to_change(&table, &relation)?;
    Ok(entry)
}
