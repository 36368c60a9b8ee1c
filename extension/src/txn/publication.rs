//! Completes joint commits that PostgreSQL has recorded but that may not have reached the REST catalog.

use std::time::{Duration, Instant};

use coldfront_core::{
    commit::{Protocol, Recovered, Report, State},
    frame::Kind,
    ident::TableRef,
    sqlstate,
};
use pgrx::Spi;
use serde::de::DeserializeOwned;

use crate::{
    catalog::{embedded, lake_state, server_identity},
    engine::{
        client::{Interrupts, decode},
        session,
    },
    error::{Error, Result},
    pg::{interrupts, locks, replication, xact},
};

/// How long a background worker, which cannot be interrupted meanwhile, waits for synchronous standbys.
const STANDBY_WAIT: Duration = Duration::from_secs(3);
const POLL_MS: i64 = 5;
const REBUILD_ADVICE: &str =
    " If the catalog will never accept the commit, rebuild it with coldfront.take_over(schema, table, 'database').";
/// How long the pending commit of a table without a relation is kept while the catalog does not show that table.
const NOT_SHOWN_MAX_US: i64 = 7 * 24 * 3600 * 1_000_000;

pub fn call<T: DeserializeOwned>(request: &Protocol) -> Result<T> {
    session::with(|s| decode(&s.connection()?.call(Kind::Protocol, Kind::Done, request, Interrupts::Serve)?))
}

/// Publishes a table's last commit if the catalog lacks it. A table therefore has at most one pending commit.
pub fn publish_pending(table: &TableRef) -> Result<()> {
    match publish_if_shown(table)? {
        true => Ok(()),
        false => Err(unpublished(table, sqlstate::UNDEFINED_TABLE, "the catalog does not show the table", "")),
    }
}

/// Like [`publish_pending`], but returns false if the commit stays pending because the table is hidden or gone. The
/// catalog may show it again at any moment, so the caller must then neither rename it nor rely on its state there.
pub fn publish_if_shown(table: &TableRef) -> Result<bool> {
    if embedded::is_used() || xact::is_on_standby() {
        return Ok(true);
    }
    match lake_state::newest(table)? {
        Some(row) if row.state.pointer.pending.is_some() => {
            Ok(!matches!(publish(table, row.state, false)?, Recovered::NotShown))
        }
        _ => Ok(true),
    }
}

fn publish(table: &TableRef, mut state: State, removes_tag: bool) -> Result<Recovered> {
    session::ensure_connected()?;
    let recover = |state| {
        let (table, server) = (table.clone(), server_identity::server());
        call(&Protocol::Recover {
            table,
            state: Box::new(state),
            server,
            removes_tag,
            is_background: xact::is_background_worker(),
        })
    };
    let found = recover(State { pointer: state.pointer.clone(), ..State::default() });
    match found.map_err(|error| error.on_relation(&format!("{}.{}", table.namespace, table.name)))? {
        Recovered::Pending if state.pointer.pending.is_some_and(|pending| pending.is_synchronous) => {
            await_standbys(table)?
        }
        Recovered::Pending => {}
        settled => return Ok(settled),
    }
    state.request = lake_state::request(table, &state.pointer)?;
    recover(state).map_err(|error| match error {
        Error::Engine(failure) if !matches!(&failure.sqlstate[..2], "08" | "40" | "57") => {
            let (state, advice) = match &*failure.sqlstate {
                sqlstate::IO_ERROR => (sqlstate::IO_ERROR, ""),
                _ => (sqlstate::NOT_IN_PREREQUISITE_STATE, REBUILD_ADVICE),
            };
            let cause = [Some(failure.message), failure.detail].into_iter().flatten().collect::<Vec<_>>().join(": ");
            unpublished(table, state, &cause, advice)
        }
        other => other,
    })
}

/// A commit that survived a crash is visible even if no standby has it. A failover would then leave the lake ahead.
fn await_standbys(table: &TableRef) -> Result<()> {
    // A session that does not wait for the standbys would get the lake ahead of them with its own commit anyway.
    let is_worker = xact::is_background_worker();
    if !is_worker && !replication::is_synchronous() {
        return Ok(());
    }
    let (position, began) = (replication::flush_position(), Instant::now());
    while !replication::is_confirmed(position) {
        if is_worker && began.elapsed() > STANDBY_WAIT {
            let cause = "the synchronous standbys have not confirmed the transaction";
            return Err(unpublished(table, sqlstate::NOT_IN_PREREQUISITE_STATE, cause, ""));
        }
        interrupts::serve();
        interrupts::wait_latch(POLL_MS);
    }
    Ok(())
}

fn unpublished(table: &TableRef, sqlstate: &'static str, cause: &str, advice: &str) -> Error {
    Error::Refused {
        sqlstate,
        // Workers and programs report only the message.
        message: format!("coldfront: could not publish the last commit to {table} in the Iceberg catalog: {cause}"),
        detail: None,
        hint: Some(format!(
            "PostgreSQL keeps the commit and publishes it once the cause is removed. Reads are not affected.{advice}"
        )),
    }
}

/// Publishes a table's last commit, records that, and optionally removes the tag of a failed transaction. Returns false
/// if a commit is in progress.
pub fn recover(table: &TableRef, removes_tag: bool) -> Result<bool> {
    if !locks::try_commits_xact(&table.to_string()) {
        return Ok(false);
    }
    let Some(mut row) = lake_state::newest(table)? else { return Ok(true) };
    let (was_pending, is_unregistered) = (row.state.pointer.pending.is_some(), row.state.pointer.is_unregistered);
    let outcome = match was_pending || removes_tag {
        true => publish(table, row.state.clone(), removes_tag)?,
        false => Recovered::Published(None),
    };
    match outcome {
        Recovered::Pending => return Ok(false),
        Recovered::NotShown
            if was_pending && (xact::now() - row.committed_at < NOT_SHOWN_MAX_US || is_kept(table)?) => {}
        _ if is_unregistered => lake_state::write(table, None)?,
        Recovered::Published(rebased) if was_pending => {
            row.state.pointer.pending = None;
            if let Some((snapshot, metadata)) = rebased {
                (row.state.pointer.snapshot, row.state.metadata) = (snapshot, Some(metadata));
            }
            lake_state::write(table, Some(row))?;
        }
        Recovered::Published(_) | Recovered::Diverged | Recovered::NotShown => {}
    }
    Ok(true)
}

/// Whether `undrop_table()` may still need the table.
fn is_kept(table: &TableRef) -> Result<bool> {
    let query = "SELECT EXISTS (SELECT FROM coldfront.kept_table WHERE iceberg_table OPERATOR(pg_catalog.=) $1)";
    let found = Spi::connect(|client| client.select(query, None, &[table.to_string().into()])?.first().get_one());
    Ok(found.map_err(|error| Error::value(sqlstate::INTERNAL, error.to_string()))? == Some(true))
}

/// Compares a table in a REST catalog with the database. Returns `None` if there is nothing to compare.
pub fn inspect(table: &TableRef) -> Result<Option<Report>> {
    if embedded::is_used() || session::with(|s| s.txn.has_created(table)) {
        return Ok(None);
    }
    session::ensure_connected()?;
    loop {
        let Some(view) = lake_state::view(table, None)? else { return Ok(None) };
        let stamp = view.latest.pointer.stamp();
        session::with(|s| s.send_latest_context(std::slice::from_ref(table)))?;
        let report: Report = call(&Protocol::Inspect { table: table.clone(), view: Box::new(view) })?;
        // A commit in the meantime would look like one that the database lacks.
        if report.standing != coldfront_core::commit::Standing::Ahead
            || lake_state::newest(table)?.is_some_and(|row| row.state.pointer.stamp() == stamp)
        {
            return Ok(Some(report));
        }
    }
}
