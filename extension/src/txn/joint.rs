//! Tracks transactions that commit in both PostgreSQL and the lake, and maps a PostgreSQL snapshot to the matching
//! state of the lake.
//!
//! The lake commits first. Its latest state is therefore too new for any snapshot that does not see PostgreSQL's
//! commit: a row that moved between tiers would appear twice or not at all. So, before the lake commits, each
//! transaction records its base Iceberg snapshot in `coldfront.joint_commit`, and readers that do not see the
//! transaction read that snapshot. They use a dirty snapshot to find uncommitted records. Only this module may write to
//! the table.
//!
//! If PostgreSQL fails after the lake has committed a drain, the drained rows exist in both. A drain therefore inserts
//! a second, frozen record and deletes it in its own transaction, so that the record survives only if the transaction
//! fails. All readers honor it until the next drain has determined what the lake contains. A third record identifies
//! the latest drain, which lets a copy of the database detect that another server has drained since
//! ([`crate::delta::ReadCheck`]).

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{IntoDatum, pg_sys};

use crate::{
    catalog::embedded,
    engine::{session, version::Version},
    error::{Error, Result},
    pg::{catalog, index},
};

/// A change to a table that affects which state readers must use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Visible rows change. `before` is the preceding Iceberg snapshot, or `None` if the table had none.
    Rows { before: Option<i64> },
    /// Like `Rows`, for rows that move out of a delta. `by` is the drain's transaction ID.
    Drain { before: Option<i64>, by: i64 },
    /// The last drain that this database knows of.
    Drained { by: i64 },
    /// The cutoff moves. An older snapshot can still read the table if it sees the transaction `settled_by`.
    Cutoff { settled_by: i64 },
}

/// The index of `coldfront.joint_commit`.
const INDEX: &str = "joint_commit_iceberg_table";
/// Columns of `coldfront.joint_commit`.
const TABLE: usize = 0;
const ORDINAL: usize = 1;
const BEFORE: usize = 2;
const SETTLED_BY: usize = 3;
const COLUMNS: usize = 4;

/// The ordinal of the record for the latest drain, which sorts before all others.
const DRAINED: i64 = 0;

/// A row of `coldfront.joint_commit`, with its xmin and ctid.
struct Record {
    ordinal: i64,
    change: Change,
    xmin: pg_sys::TransactionId,
    at: pg_sys::ItemPointerData,
}

/// A drain that may or may not have committed in the lake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenDrain {
    /// The Iceberg snapshot before the drain.
    before: Option<i64>,
    /// The drain's transaction ID.
    pub by: i64,
}

impl Record {
    fn open_drain(&self) -> Option<OpenDrain> {
        match self.change {
            Change::Drain { before, by } => Some(OpenDrain { before, by }),
            _ => None,
        }
    }

    /// Whether the record was written by another transaction that the snapshot does not see.
    ///
    /// # Safety
    /// `snapshot` is an MVCC snapshot.
    unsafe fn is_missed_by(&self, snapshot: pg_sys::Snapshot) -> bool {
        // SAFETY: `snapshot` is an MVCC snapshot, as `XidInMVCCSnapshot` requires.
        unsafe {
            pg_sys::TransactionIdIsNormal(self.xmin)
                && !pg_sys::TransactionIdIsCurrentTransactionId(self.xmin)
                && pg_sys::XidInMVCCSnapshot(self.xmin, snapshot)
        }
    }
}

/// Records a change made by this transaction. For row changes, the caller holds the table's write lock, and records
/// that every snapshot sees are removed.
pub fn note(table: &TableRef, change: Change) -> Result<()> {
    // SAFETY: the relation stays open while it is used; the arrays have an entry for each of its columns.
    unsafe {
        let relation = pg_sys::table_open(relation("joint_commit")?, pg_sys::RowExclusiveLock as i32);
        let horizon = pg_sys::GetOldestNonRemovableTransactionId(relation);
        let mut records = rows(relation, table)?;
        records.sort_by_key(|row| row.ordinal);
        let ordinal = records.last().map_or(0, |row| row.ordinal) + 1;
        // While a drain is unresolved, the rows in PostgreSQL match the state from before that drain.
        let base = records.iter().find_map(Record::open_drain).map(|drain| drain.before);
        for mut row in records {
            let is_obsolete = match (row.change, change) {
                (Change::Drained { .. }, _) => matches!(change, Change::Drain { .. } | Change::Drained { .. }),
                (Change::Drain { .. }, _) => matches!(change, Change::Drain { .. }),
                (_, Change::Cutoff { .. }) => false,
                _ => pg_sys::TransactionIdPrecedes(row.xmin, horizon),
            };
            if is_obsolete {
                pg_sys::CatalogTupleDelete(relation, &raw mut row.at);
            }
        }
        match change {
            Change::Rows { before } => {
                let change = Change::Rows { before: base.unwrap_or(before) };
                pg_sys::CatalogTupleInsert(relation, form(relation, table, ordinal, change));
            }
            Change::Drain { before, by } => {
                let before = base.unwrap_or(before);
                pg_sys::CatalogTupleInsert(relation, form(relation, table, DRAINED, Change::Drained { by }));
                pg_sys::CatalogTupleInsert(relation, form(relation, table, ordinal, Change::Rows { before }));
                let marker = form(relation, table, ordinal + 1, Change::Drain { before, by });
                insert_committed(relation, marker, table);
                pg_sys::CatalogTupleDelete(relation, &raw mut (*marker).t_self);
            }
            Change::Drained { .. } => pg_sys::CatalogTupleInsert(relation, form(relation, table, DRAINED, change)),
            Change::Cutoff { .. } => pg_sys::CatalogTupleInsert(relation, form(relation, table, ordinal, change)),
        }
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        Ok(())
    }
}

/// Builds a tuple for `coldfront.joint_commit`.
unsafe fn form(relation: pg_sys::Relation, table: &TableRef, ordinal: i64, change: Change) -> pg_sys::HeapTuple {
    let (before, settled_by) = match change {
        Change::Rows { before } => (before, None),
        Change::Drain { before, by } => (before, Some(-by)),
        Change::Cutoff { settled_by: by } | Change::Drained { by } => (None, Some(by)),
    };
    let values: [Option<pg_sys::Datum>; COLUMNS] = [
        table.to_string().into_datum(),
        ordinal.into_datum(),
        before.and_then(IntoDatum::into_datum),
        settled_by.and_then(IntoDatum::into_datum),
    ];
    let nulls = values.map(|value| value.is_none());
    let values = values.map(|value| value.unwrap_or(pg_sys::Datum::null()));
    // SAFETY: the relation is open; the arrays have an entry for each of its columns.
    unsafe { pg_sys::heap_form_tuple((*relation).rd_att, values.as_ptr().cast_mut(), nulls.as_ptr().cast_mut()) }
}

/// Inserts a frozen row, as COPY FREEZE does. It is visible immediately and survives an abort.
unsafe fn insert_committed(relation: pg_sys::Relation, tuple: pg_sys::HeapTuple, table: &TableRef) {
    // SAFETY: the tuple has the relation's type; its one index is on the first column.
    unsafe {
        let command = pg_sys::GetCurrentCommandId(true);
        pg_sys::heap_insert(relation, tuple, command, pg_sys::HEAP_INSERT_FROZEN as i32, std::ptr::null_mut());
        let mut values = [table.to_string().into_datum().unwrap_or(pg_sys::Datum::null())];
        index::insert(relation, &[TABLE], &mut values, &raw mut (*tuple).t_self);
    }
}

/// Lists the unresolved drains of a table. The caller holds the table's write lock.
pub fn open_drains(table: &TableRef) -> Result<Vec<OpenDrain>> {
    Ok(records(table)?.iter().filter_map(Record::open_drain).collect())
}

/// Returns the transaction IDs of this database's drains that could be the lake's latest: the last committed one and
/// any unresolved ones.
pub fn known_drains(table: &TableRef) -> Result<Vec<i64>> {
    let by = |row: &Record| match row.change {
        Change::Drain { by, .. } | Change::Drained { by } => Some(by),
        _ => None,
    };
    Ok(records(table)?.iter().filter_map(by).collect())
}

/// Whether a snapshot sees the drain that the lake attributes to transaction `by`. That number may come from another cluster, if
/// the database was restored from a dump, so the drain's row decides if there is one.
///
/// # Safety
/// `snapshot` is an MVCC snapshot.
pub unsafe fn sees_drain(table: &TableRef, by: i64, snapshot: pg_sys::Snapshot) -> Result<bool> {
    let row = records(table)?.into_iter().find(|row| row.change == Change::Drained { by });
    // SAFETY: the snapshot is an MVCC snapshot.
    unsafe {
        if let Some(row) = row {
            return Ok(!row.is_missed_by(snapshot));
        }
        // 32-bit transaction IDs are comparable only within half of their range.
        let next = pg_sys::ReadNextFullTransactionId().value;
        let xmin = next - u64::from((next as u32).wrapping_sub((*snapshot).xmin.into_inner()));
        let by = by as u64;
        Ok(by < xmin || (by < next && !pg_sys::XidInMVCCSnapshot(pg_sys::TransactionId::from(by as u32), snapshot)))
    }
}

/// Forgets the drains of a table that is dropped.
pub fn forget_drains(table: &TableRef) -> Result<()> {
    // SAFETY: the relation stays open while it is used.
    unsafe {
        let relation = pg_sys::table_open(relation("joint_commit")?, pg_sys::RowExclusiveLock as i32);
        let is_drain = |row: &Record| matches!(row.change, Change::Drain { .. } | Change::Drained { .. });
        for mut row in rows(relation, table)?.into_iter().filter(is_drain) {
            pg_sys::CatalogTupleDelete(relation, &raw mut row.at);
        }
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        Ok(())
    }
}

/// Returns the state of a table that matches a PostgreSQL snapshot. A commit can begin after this call, so the caller
/// must call it again after opening the latest state.
///
/// # Errors
/// 40001 if that state does not match the cutoff that the statement was planned with.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn version(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<Version> {
    // SAFETY: `snapshot` is valid, and is used for visibility checks only if it is an MVCC snapshot.
    unsafe {
        if (*snapshot).snapshot_type != pg_sys::SnapshotType::SNAPSHOT_MVCC {
            return Ok(Version::Head);
        }
        if embedded::is_used() {
            refuse_missed_cutover(table, snapshot)?;
            return embedded_version(table, snapshot);
        }
        let mut missed = records(table)?;
        missed.retain(|row| match row.change {
            Change::Drained { .. } => false,
            Change::Drain { .. } => true,
            _ => row.is_missed_by(snapshot),
        });
        let mut version = Version::Head;
        let mut cutoff_moved = false;
        missed.sort_by_key(|row| std::cmp::Reverse(row.ordinal));
        for row in missed {
            match row.change {
                Change::Rows { before } | Change::Drain { before, .. } => version = Version::of_snapshot(before),
                Change::Drained { .. } => {}
                Change::Cutoff { settled_by } => {
                    // The destination tier has the rows of a moved range only as of the cutover.
                    if pg_sys::XidInMVCCSnapshot(pg_sys::TransactionId::from(settled_by as u32), snapshot) {
                        return Err(serialization_failure("Some of them were archived or restored."));
                    }
                    cutoff_moved = true;
                }
            }
        }
        if cutoff_moved && version != Version::Head {
            return Err(serialization_failure("Its cutoff moved at the same time."));
        }
        Ok(version)
    }
}

/// Checks that a snapshot matches the current cutoff. In the embedded lake, a statement reads the state as of its
/// snapshot, but is always planned with the latest cutoff.
///
/// # Errors
/// 40001 if the cutoff moved since the snapshot was taken.
///
/// # Safety
/// `snapshot` is a valid MVCC snapshot.
pub unsafe fn refuse_missed_cutover(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<()> {
    // SAFETY: `snapshot` is a valid MVCC snapshot.
    unsafe {
        let records = records(table)?;
        let is_missed = |row: &Record| matches!(row.change, Change::Cutoff { .. }) && row.is_missed_by(snapshot);
        if records.iter().any(is_missed) { Err(serialization_failure("Its cutoff moved.")) } else { Ok(()) }
    }
}

/// Fails if rows were restored to the heap after the transaction snapshot was taken. The snapshot cannot see them in
/// the heap, and in the lake they are above the cutoff. A cold scan detects this itself, but a plan for hot rows has no
/// such scan.
///
/// # Errors
/// 40001.
pub fn refuse_missed_restore(table: &TableRef) -> Result<()> {
    // SAFETY: at REPEATABLE READ and SERIALIZABLE, the transaction snapshot is an MVCC snapshot that stays valid.
    unsafe {
        let snapshot = pg_sys::GetTransactionSnapshot();
        let records = records(table)?;
        // A restore records its own transaction ID, whereas an archiver pass records one from before its cutover.
        let is_restore = |row: &Record| match row.change {
            Change::Cutoff { settled_by } => settled_by as u32 == row.xmin.into_inner(),
            _ => false,
        };
        match records.iter().any(|row| is_restore(row) && row.is_missed_by(snapshot)) {
            true => Err(serialization_failure("Some of them were restored to the heap.")),
            false => Ok(()),
        }
    }
}

/// Builds the error for a reader whose snapshot no longer has a matching state in the lake.
pub fn serialization_failure(why: &str) -> Error {
    Error::Refused {
        sqlstate: sqlstate::SERIALIZATION_FAILURE,
        message: "could not serialize access due to concurrent update".into(),
        detail: Some(format!(
            "Another transaction changed rows of the table after this statement's snapshot was taken. {why}"
        )),
        hint: Some("Retry the transaction.".into()),
    }
}

fn relation(name: &str) -> Result<pg_sys::Oid> {
    match catalog::relation_oid("coldfront", name) {
        0 => Err(Error::Refused {
            sqlstate: sqlstate::INTERNAL,
            message: format!("coldfront: the extension's table coldfront.{name} is missing"),
            detail: None,
            hint: Some("The library and the extension's SQL are of different versions.".into()),
        }),
        oid => Ok(pg_sys::Oid::from(oid)),
    }
}

/// Returns all records for a table.
fn records(table: &TableRef) -> Result<Vec<Record>> {
    // SAFETY: the relation stays open while it is read.
    unsafe {
        let relation = pg_sys::table_open(relation("joint_commit")?, pg_sys::AccessShareLock as i32);
        let records = rows(relation, table)?;
        pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
        Ok(records)
    }
}

/// Reads a table's records, including those of transactions in progress but not those of aborted ones.
///
/// # Safety
/// `relation` is `coldfront.joint_commit`, open.
unsafe fn rows(relation: pg_sys::Relation, table: &TableRef) -> Result<Vec<Record>> {
    // SAFETY: a zeroed snapshot with its type set is what InitDirtySnapshot makes; the key and the snapshot outlive the scan.
    unsafe {
        let mut dirty: pg_sys::SnapshotData = std::mem::zeroed();
        dirty.snapshot_type = pg_sys::SnapshotType::SNAPSHOT_DIRTY;
        let mut key: pg_sys::ScanKeyData = std::mem::zeroed();
        pg_sys::ScanKeyInit(
            &raw mut key,
            TABLE as i16 + 1,
            pg_sys::BTEqualStrategyNumber as u16,
            pg_sys::Oid::from(pg_sys::F_TEXTEQ),
            table.to_string().into_datum().unwrap_or(pg_sys::Datum::null()),
        );
        let index = self::relation(INDEX)?;
        let scan = pg_sys::systable_beginscan(relation, index, true, &raw mut dirty, 1, &raw mut key);
        let mut found = Vec::new();
        loop {
            let tuple = pg_sys::systable_getnext(scan);
            if tuple.is_null() {
                break;
            }
            let (mut values, mut nulls) = ([pg_sys::Datum::null(); COLUMNS], [true; COLUMNS]);
            pg_sys::heap_deform_tuple(tuple, (*relation).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
            let before = (!nulls[BEFORE]).then(|| values[BEFORE].value() as i64);
            let header = (*tuple).t_data;
            let is_frozen = u32::from((*header).t_infomask) & pg_sys::HEAP_XMIN_FROZEN == pg_sys::HEAP_XMIN_FROZEN;
            found.push(Record {
                ordinal: values[ORDINAL].value() as i64,
                change: match (!nulls[SETTLED_BY]).then(|| values[SETTLED_BY].value() as i64) {
                    Some(by) if values[ORDINAL].value() as i64 == DRAINED => Change::Drained { by },
                    None => Change::Rows { before },
                    Some(by) if by < 0 => Change::Drain { before, by: -by },
                    Some(settled_by) => Change::Cutoff { settled_by },
                },
                xmin: if is_frozen { pg_sys::FrozenTransactionId } else { (*header).t_choice.t_heap.t_xmin },
                at: (*tuple).t_self,
            });
        }
        pg_sys::systable_endscan(scan);
        Ok(found)
    }
}

/// Returns the state of an embedded table that a snapshot sees, which is `Head` if its rows have not changed since.
///
/// # Safety
/// `snapshot` is a valid snapshot.
unsafe fn embedded_version(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<Version> {
    // SAFETY: `snapshot` remains valid during the lookup.
    let seen = unsafe { embedded::read(table, snapshot) }?;
    let newest = embedded::newest(table)?;
    if seen == newest {
        return Ok(Version::Head);
    }
    session::ensure_connected()?;
    let head = |location: Option<String>| match location {
        Some(location) => session::with(|s| s.stats_at(table, location, None)).map(|stats| stats.snapshot),
        None => Ok(None),
    };
    let (seen, newest) = (head(seen)?, head(newest)?);
    // The metadata file can change without a new Iceberg snapshot.
    Ok(if seen == newest { Version::Head } else { Version::of_snapshot(seen) })
}

/// Fails if the table's cutoff has moved since an MVCC snapshot was taken.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn refuse_unreadable(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<()> {
    // SAFETY: `snapshot` is valid, and its type is checked before it is used as an MVCC snapshot.
    unsafe {
        match (*snapshot).snapshot_type {
            pg_sys::SnapshotType::SNAPSHOT_MVCC => refuse_missed_cutover(table, snapshot),
            _ => Ok(()),
        }
    }
}
