//! Reads and writes `coldfront.lake_summary`, which tells statements what a cold tier cannot contain.
//!
//! A summary names the state of the lake that it covers. Its bounds count only while that is the current state, so a commit
//! that bypasses it costs time but no correctness. Another program's commit to a REST catalog goes unnoticed until the next
//! refresh or [sighting](super::sightings), so the bounds count there only if the administrator has ruled such commits out.

use std::{
    cell::RefCell,
    collections::HashMap,
    rc::Rc,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use coldfront_core::ident::TableRef;
use pgrx::{PGRXSharedMemory, PgAtomic, pg_sys};
use serde::{Deserialize, Serialize};

use super::{embedded, lake_state};
use crate::{
    error::Result,
    pg::{
        catalog,
        handles::{Field, Snapshot},
        io, own_relations, process,
        row::{Lookup, Moment},
        xact,
    },
};

/// Attribute numbers.
const TABLE: i16 = 1;
const ROWS: i16 = 2;
const COVERS: i16 = 3;
const SINCE: i16 = 4;
const COLUMNS: i16 = 5;
const SEQUENCE: i16 = 6;
const SNAPSHOT: i16 = 7;

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of rows in the data files, including deleted ones.
    pub rows: i64,
    /// The result of [`state`] when the summary was written.
    pub covers: String,
    /// The summary also covers each earlier state from this transaction on.
    pub since: i64,
    pub columns: Vec<Column>,
    pub head: Head,
}

/// The state in a REST catalog that a summary covers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Head {
    pub sequence: i64,
    /// This is zero for a table without a snapshot, or if the snapshot may have rows that were not measured.
    pub snapshot: i64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// The attribute number in the real table.
    pub attribute: i16,
    pub ty: u32,
    /// No value is greater than this one. It is absent if the column has only NULLs.
    pub greatest: Option<Extreme>,
    /// No value is less than this one. Only some columns of partitions have it, and earlier releases did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub least: Option<Extreme>,
    pub has_nulls: bool,
}

/// A value's literal in the engine, and its datum or the bytes of a uuid.
pub type Extreme = (String, [u64; 2]);

/// A summary, and whether it covers the current state.
pub type Found = Option<(Rc<Summary>, bool)>;

thread_local! {
    static KNOWN: RefCell<HashMap<TableRef, (Moment, Found, u64)>> = RefCell::default();
    /// A busy server reads each summary again for every statement.
    static PARSED: RefCell<HashMap<TableRef, (String, Vec<Column>)>> = RefCell::default();
}

const OUTDATED_MAX: usize = 1024;

/// The fingerprints of summaries that the catalog has overtaken. A reader cannot store that in the table, least of all on
/// a standby.
struct Outdated([AtomicU64; OUTDATED_MAX]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Outdated {}

// SAFETY: no other shared memory object has this name.
static OUTDATED: PgAtomic<Outdated> = unsafe { PgAtomic::new(c"coldfront outdated summaries") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(OUTDATED = Outdated([const { AtomicU64::new(0) }; OUTDATED_MAX]));
}

fn fingerprint(table: &TableRef, summary: &Summary) -> u64 {
    let numbers = [summary.since, summary.head.sequence].map(i64::to_le_bytes);
    io::hash(&[numbers.as_flattened(), table.namespace.as_bytes(), table.name.as_bytes()].concat())
}

fn slot(fingerprint: u64) -> &'static AtomicU64 {
    &OUTDATED.get().0[fingerprint as usize % OUTDATED_MAX]
}

/// Makes all sessions distrust a table's summary if it is older than the sequence number that this one has seen.
pub(super) fn note_seen(table: &TableRef, sequence: impl FnOnce() -> Result<i64>) -> Result<()> {
    // A parallel query cannot take a new snapshot.
    if let Some(summary) = read(table, Snapshot::including_own_changes(), None)
        && sequence()? > summary.head.sequence
    {
        let fingerprint = fingerprint(table, &summary);
        slot(fingerprint).store(fingerprint, SeqCst);
    }
    Ok(())
}

fn unless_outdated(found: Found, fingerprint: u64) -> Found {
    found.map(|(summary, is_current)| (summary, is_current && slot(fingerprint).load(SeqCst) != fingerprint))
}

/// Returns `None` until the extension has been updated.
fn with_lookup<T>(table: &TableRef, action: impl FnOnce(&Lookup<'_>) -> T) -> Option<T> {
    let oid = |name| Some(own_relations::oid("coldfront", name)).filter(|oid| *oid != 0).map(pg_sys::Oid::from);
    let (relation, index) = (oid("lake_summary")?, oid("lake_summary_pkey")?);
    Some(action(&Lookup { relation, index, keys: &[(TABLE, &table.to_string())], column: TABLE }))
}

pub fn has_table() -> bool {
    catalog::relation_oid("coldfront", "lake_summary") != 0
}

/// Identifies the latest state of a table that PostgreSQL knows of.
pub fn state(table: &TableRef) -> Result<String> {
    xact::with_newest_snapshot(|snapshot| state_in(table, snapshot))
}

fn state_in(table: &TableRef, snapshot: Snapshot<'_>) -> Result<String> {
    match embedded::is_used() {
        true => embedded::read(table, snapshot).map(Option::unwrap_or_default),
        false => lake_state::rows_changed_by(table, Some(snapshot)).map(|xid| xid.to_string()),
    }
}

/// Returns the latest summary of a table. There is none during a parallel query, which cannot take a new snapshot.
pub fn newest(table: &TableRef) -> Result<Found> {
    if process::is_in_parallel_mode() {
        return Ok(None);
    }
    let now = Moment::now();
    let known = match KNOWN.with_borrow(|all| all.get(table).cloned()) {
        Some((at, found, fingerprint)) if at == now => return Ok(unless_outdated(found, fingerprint)),
        stale => stale.and_then(|(_, found, _)| found).map(|(summary, _)| summary),
    };
    let found = xact::with_newest_snapshot(|snapshot| {
        let covered =
            |summary: Rc<Summary>| state_in(table, snapshot).map(|now| (summary.clone(), now == summary.covers));
        read(table, snapshot, known).map(covered).transpose()
    })?;
    let fingerprint = found.as_ref().map_or(0, |(summary, _)| fingerprint(table, summary));
    KNOWN.with_borrow_mut(|all| all.insert(table.clone(), (now, found.clone(), fingerprint)));
    Ok(unless_outdated(found, fingerprint))
}

/// Returns `known` if the row is unchanged, so that what was derived from it stays valid.
fn read(table: &TableRef, snapshot: Snapshot<'_>, known: Option<Rc<Summary>>) -> Option<Rc<Summary>> {
    let stored = with_lookup(table, |lookup| {
        lookup.find(Some(snapshot), |row| {
            let columns = parse_columns(table, row.text(COLUMNS)?)?;
            let head = Head { sequence: row.number(SEQUENCE)?, snapshot: row.number(SNAPSHOT)? };
            Some(Summary {
                rows: row.number(ROWS)?,
                covers: row.get(COVERS)?,
                since: row.number(SINCE)?,
                columns,
                head,
            })
        })
    })???;
    Some(known.filter(|known| **known == stored).unwrap_or_else(|| Rc::new(stored)))
}

fn parse_columns(table: &TableRef, json: &str) -> Option<Vec<Column>> {
    PARSED.with_borrow_mut(|all| {
        if let Some((_, columns)) = all.get(table).filter(|(known, _)| known == json) {
            return Some(columns.clone());
        }
        let columns: Vec<_> = serde_json::from_str(json).ok()?;
        all.insert(table.clone(), (json.to_owned(), columns.clone()));
        Some(columns)
    })
}

/// Replaces or deletes a table's summary. The caller holds the lock on the table's commits.
pub fn write(table: &TableRef, summary: Option<&Summary>) {
    let (name, columns) = (table.to_string(), summary.and_then(|it| serde_json::to_string(&it.columns).ok()));
    let values = summary.map(|Summary { rows, covers, since, head, .. }| {
        [
            Field::Text(&name),
            Field::number(*rows),
            Field::Text(covers.as_str()),
            Field::number(*since),
            Field::text_or_null(columns.as_deref()),
            Field::number(head.sequence),
            Field::number(head.snapshot),
        ]
    });
    with_lookup(table, |lookup| xact::with_snapshot(|| lookup.replace(values)));
    xact::see_last_command();
}
