//! Reads and writes `coldfront.lake_summary`, which tells statements what a cold tier cannot contain.
//!
//! A summary names the state of the lake that it covers. Its bounds count only while that is the current state, so a commit
//! that bypasses it costs time but no correctness. Only another program's commit to a REST catalog goes unnoticed, until the
//! next refresh.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use coldfront_core::ident::TableRef;
use pgrx::{IntoDatum, pg_sys};
use serde::{Deserialize, Serialize};

use super::{embedded, lake_state};
use crate::{
    error::Result,
    pg::{catalog, row::Lookup, xact},
};

/// Attribute numbers.
const TABLE: i16 = 1;
const ROWS: i16 = 2;
const COVERS: i16 = 3;
const SINCE: i16 = 4;
const COLUMNS: i16 = 5;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of rows in the data files, including deleted ones.
    pub rows: i64,
    /// The result of [`state`] when the summary was written.
    pub covers: String,
    /// The summary also covers each earlier state from this transaction on.
    pub since: i64,
    pub columns: Vec<Column>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The attribute number in the real table.
    pub attribute: i16,
    pub ty: u32,
    /// No value is greater than this one. It is absent if the column has only NULLs.
    pub greatest: Option<Greatest>,
    pub has_nulls: bool,
}

/// A value's literal in the engine, and its datum or the bytes of a uuid.
pub type Greatest = (String, [u64; 2]);

/// A summary, and whether it covers the current state.
pub type Found = Option<(Rc<Summary>, bool)>;

/// The number of completed transactions, and the command ID. No summary changes unless one of them does.
type Moment = (u64, u32);

thread_local! {
    static KNOWN: RefCell<HashMap<TableRef, (Moment, Found)>> = RefCell::default();
}

/// Returns `None` until the extension has been updated.
fn with_lookup<T>(table: &TableRef, action: impl FnOnce(&Lookup<'_>) -> T) -> Option<T> {
    let oid = |name| Some(catalog::relation_oid("coldfront", name)).filter(|oid| *oid != 0).map(pg_sys::Oid::from);
    let (relation, index) = (oid("lake_summary")?, oid("lake_summary_pkey")?);
    Some(action(&Lookup { relation, index, keys: &[(TABLE, &table.to_string())], column: TABLE }))
}

pub fn is_installed() -> bool {
    catalog::relation_oid("coldfront", "lake_summary") != 0
}

/// Identifies the latest state of a table that PostgreSQL knows of.
pub fn state(table: &TableRef) -> Result<String> {
    // SAFETY: the snapshot is registered.
    xact::with_newest_snapshot(|snapshot| unsafe { state_in(table, snapshot) })
}

unsafe fn state_in(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<String> {
    // SAFETY: the snapshot is registered.
    unsafe {
        match embedded::is_used() {
            true => embedded::read(table, snapshot).map(Option::unwrap_or_default),
            false => lake_state::rows_changed_by(table, Some(snapshot)).map(|xid| xid.to_string()),
        }
    }
}

/// Returns the latest summary of a table. There is none during a parallel query, which cannot take a new snapshot.
pub fn newest(table: &TableRef) -> Result<Found> {
    // SAFETY: the static snapshot is read at once.
    let Some(now) = (unsafe {
        (!pg_sys::IsInParallelMode())
            .then(|| ((*pg_sys::GetLatestSnapshot()).snapXactCompletionCount, pg_sys::GetCurrentCommandId(false)))
    }) else {
        return Ok(None);
    };
    let known = match KNOWN.with_borrow(|all| all.get(table).cloned()) {
        Some((at, found)) if at == now => return Ok(found),
        stale => stale.and_then(|(_, found)| found).map(|(summary, _)| summary),
    };
    // SAFETY: the snapshot is registered.
    let found = xact::with_newest_snapshot(|snapshot| unsafe {
        let covered =
            |summary: Rc<Summary>| state_in(table, snapshot).map(|now| (summary.clone(), now == summary.covers));
        read(table, snapshot, known).map(covered).transpose()
    })?;
    KNOWN.with_borrow_mut(|all| all.insert(table.clone(), (now, found.clone())));
    Ok(found)
}

/// Returns `known` if the row is unchanged, so that what was derived from it stays valid.
unsafe fn read(table: &TableRef, snapshot: pg_sys::Snapshot, known: Option<Rc<Summary>>) -> Option<Rc<Summary>> {
    // SAFETY: the snapshot is registered, and the columns have the types that are read.
    let stored = with_lookup(table, |lookup| unsafe {
        lookup.find(Some(snapshot), |row| {
            let columns = serde_json::from_str(row.get::<&str>(COLUMNS)?).ok()?;
            Some(Summary { rows: row.get(ROWS)?, covers: row.get(COVERS)?, since: row.get(SINCE)?, columns })
        })
    })???;
    Some(known.filter(|known| **known == stored).unwrap_or_else(|| Rc::new(stored)))
}

/// Replaces or deletes a table's summary. The caller holds the lock on the table's commits.
pub fn write(table: &TableRef, summary: Option<&Summary>) {
    let values = summary.map(|Summary { rows, covers, since, columns }| {
        [
            table.to_string().into_datum(),
            rows.into_datum(),
            covers.as_str().into_datum(),
            since.into_datum(),
            serde_json::to_string(columns).ok().into_datum(),
        ]
    });
    // SAFETY: the values match the table's columns, and its only index is on a plain column.
    with_lookup(table, |lookup| xact::with_snapshot(|| unsafe { lookup.replace(values) }));
    xact::see_last_command();
}
