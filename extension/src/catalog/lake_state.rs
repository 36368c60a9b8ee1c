//! Reads and writes `coldfront.lake_state`, which ties each table in a REST catalog to PostgreSQL's transactions.
//!
//! The rows are accessed without SQL, so that the transaction's isolation level does not apply to them.

use coldfront_core::{
    commit::{Pointer, Running, State, View},
    ident::TableRef,
    sqlstate,
};
use pgrx::pg_sys;

use super::{installation, server_identity, table_uuid};
use crate::{
    error::{Error, Result},
    pg::{
        handles::{Field, Snapshot},
        own_relations,
        row::Lookup,
        xact,
    },
};

/// Attribute numbers.
const TABLE: i16 = 1;
const ROWS_CHANGED_BY: i16 = 2;
const POINTER: i16 = 3;
const METADATA: i16 = 4;
const REQUEST: i16 = 5;
const COMMITTED_AT: i16 = 6;

#[derive(Clone, Default)]
pub struct Row {
    /// The last transaction that changed rows which queries read. Compaction and column changes do not count.
    pub rows_changed_by: i64,
    pub committed_at: pg_sys::TimestampTz,
    pub state: State,
}

fn with_lookup<T>(table: &TableRef, column: i16, action: impl FnOnce(&Lookup<'_>) -> T) -> Result<T> {
    let relation = own_relations::oid("coldfront", "lake_state");
    if relation == 0 {
        installation::check_version()?;
        return Err(Error::value(sqlstate::UNDEFINED_OBJECT, "coldfront: the extension is not installed"));
    }
    let index = own_relations::oid("coldfront", "lake_state_pkey").into();
    Ok(action(&Lookup { relation: relation.into(), index, keys: &[(TABLE, &table.to_string())], column }))
}

/// Returns the name under which a relation's commits are stamped, or `None` if the table is not registered. It derives
/// from the registry entry, which copies of the database share and the servers of a mesh do not.
pub fn writer(table: &TableRef) -> Option<String> {
    table_uuid::registered_at(table).map(|time| format!("{time:x}"))
}

/// Returns the latest row, without its request. A registered table has an implicit row before its first commit.
pub fn newest(table: &TableRef) -> Result<Option<Row>> {
    read(table, None)
}

fn read(table: &TableRef, snapshot: Option<Snapshot<'_>>) -> Result<Option<Row>> {
    let stored = with_lookup(table, POINTER, |lookup| {
        lookup.find(snapshot, |row| {
            let pointer = serde_json::from_str(&row.get::<String>(POINTER).unwrap_or_default())?;
            Ok(Row {
                rows_changed_by: row.number(ROWS_CHANGED_BY).unwrap_or_default(),
                committed_at: row.number(COMMITTED_AT).unwrap_or_default(),
                state: State { pointer, metadata: row.get(METADATA), request: None },
            })
        })
    })?;
    let damaged = |cause: serde_json::Error| {
        Error::value("XX001", format!("coldfront: the row of {table} in coldfront.lake_state is invalid: {cause}"))
    };
    let (mut stored, writer) = (stored.transpose().map_err(damaged)?, writer(table));
    if let Some(Row { state: State { pointer, .. }, .. }) = &mut stored {
        pointer.is_unregistered = writer.as_deref() != Some(pointer.root());
        // The row of an earlier relation on the same table matters only until its commit is published.
        if !pointer.is_unregistered || pointer.pending.is_some() || writer.is_none() {
            return Ok(stored);
        }
    }
    Ok(writer
        .map(|writer| Row { state: State { pointer: Pointer::new(writer), ..State::default() }, ..Row::default() }))
}

/// Returns the request of the latest row, if that still has this pointer's commit.
pub fn request(table: &TableRef, pointer: &Pointer) -> Result<Option<String>> {
    let request = with_lookup(table, REQUEST, |lookup| lookup.newest())?.and_then(|found| found.value);
    Ok(newest(table)?.filter(|row| row.state.pointer.stamp() == pointer.stamp()).and(request))
}

/// Whether a table's rows have changed in a transaction that a snapshot does not see.
pub fn has_changed_since(table: &TableRef, snapshot: Snapshot<'_>) -> Result<bool> {
    Ok(rows_changed_by(table, Some(snapshot))? != rows_changed_by(table, None)?)
}

/// Returns [`Row::rows_changed_by`] as a snapshot sees it, or its latest value.
pub fn rows_changed_by(table: &TableRef, snapshot: Option<Snapshot<'_>>) -> Result<i64> {
    let read = |lookup: &Lookup<'_>| lookup.find(snapshot, |row| row.number(ROWS_CHANGED_BY));
    Ok(with_lookup(table, ROWS_CHANGED_BY, read)?.flatten().unwrap_or(0))
}

/// Returns what the engine needs to find the state that an MVCC snapshot sees, or the latest state.
pub fn view(table: &TableRef, snapshot: Option<Snapshot<'_>>) -> Result<Option<View>> {
    let Some(latest) = newest(table)? else { return Ok(None) };
    let mut view =
        View { server: server_identity::server(), latest: latest.state, seen: None, running: Running::default() };
    if let Some(snapshot) = snapshot {
        view.running = xact::running(snapshot);
        if has_changed_since(table, snapshot)? {
            view.seen = read(table, Some(snapshot))?.map(|row| row.state);
        }
    }
    Ok(Some(view))
}

/// Replaces or deletes a table's row. The caller holds the lock on the table's commits.
pub fn write(table: &TableRef, row: Option<Row>) -> Result<()> {
    let (name, pointer) =
        (table.to_string(), row.as_ref().and_then(|row| serde_json::to_string(&row.state.pointer).ok()));
    let values = row.as_ref().map(|Row { rows_changed_by, committed_at, state }| {
        [
            Field::Text(&name),
            Field::number(*rows_changed_by),
            Field::text_or_null(pointer.as_deref()),
            Field::text_or_null(state.metadata.as_deref()),
            Field::text_or_null(state.request.as_deref()),
            Field::number(*committed_at),
        ]
    });
    with_lookup(table, TABLE, |lookup| xact::with_snapshot(|| lookup.replace(values)))?;
    xact::see_last_command();
    Ok(())
}
