//! Commits of PostgreSQL that change the lake with them, and which state of the lake belongs to a snapshot of PostgreSQL.
//!
//! The lake commits first. From then until PostgreSQL's commit is visible, and for every snapshot taken before, the newest
//! state of the lake is too new: a row that moved to the other tier would be seen twice or not at all. So each transaction
//! leaves a row in `coldfront.joint_commit` before the lake commits, with the Iceberg snapshot it builds on, and readers
//! that do not see that transaction read this snapshot. A row in the making has to be found too, so it is looked for with
//! PostgreSQL's dirty snapshot. Nothing else may write the table.
//!
//! A drain moves rows that PostgreSQL has to the lake. If PostgreSQL fails once the lake has committed, both have them. So a
//! drain leaves a second row, which counts as committed at once, and deletes it in its transaction: only if that fails, the
//! row stands. Every reader goes by it, until the next drain has settled what the lake has. A third row names the last drain, by
//! which a copy of the database is known that others have drained since ([`crate::delta::ReadCheck`]).

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{IntoDatum, pg_sys};

use crate::{
    catalog::embedded,
    engine::{session, version::Version},
    error::{Error, Result},
    pg::{catalog, index},
};

/// What a transaction does to a table that readers have to know of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Rows that are read change; `before` is the snapshot without the changes, None for before the first.
    Rows { before: Option<i64> },
    /// The same for rows that PostgreSQL has until then; `by` is the transaction.
    Drain { before: Option<i64>, by: i64 },
    /// The last drain that this database knows of.
    Drained { by: i64 },
    /// The cutoff moves; `settled_by` is the transaction that a snapshot has to see to read the table nevertheless.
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

/// The ordinal of the row about the last drain, before all others.
const DRAINED: i64 = 0;

/// A row of the table, and what PostgreSQL knows of it.
struct Noted {
    ordinal: i64,
    change: Change,
    xmin: pg_sys::TransactionId,
    at: pg_sys::ItemPointerData,
}

/// A drain of which PostgreSQL does not know whether the lake has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenDrain {
    /// The state of the lake from before it.
    before: Option<i64>,
    /// Its transaction.
    pub by: i64,
}

impl Noted {
    fn open_drain(&self) -> Option<OpenDrain> {
        match self.change {
            Change::Drain { before, by } => Some(OpenDrain { before, by }),
            _ => None,
        }
    }

    /// Whether a snapshot does not see the transaction that noted it, which is not the present one.
    ///
    /// # Safety
    /// `snapshot` is an MVCC snapshot.
    unsafe fn is_missed_by(&self, snapshot: pg_sys::Snapshot) -> bool {
        // SAFETY: the caller's promise.
        unsafe {
            pg_sys::TransactionIdIsNormal(self.xmin)
                && !pg_sys::TransactionIdIsCurrentTransactionId(self.xmin)
                && pg_sys::XidInMVCCSnapshot(self.xmin, snapshot)
        }
    }
}

/// Notes a change in this transaction. Who moves rows holds the table's write claim, so that nobody else does, and removes
/// what no snapshot can miss any more.
pub fn note(table: &TableRef, change: Change) -> Result<()> {
    // SAFETY: the relation stays open while it is used; the arrays have an entry for each of its columns.
    unsafe {
        let relation = pg_sys::table_open(relation("joint_commit")?, pg_sys::RowExclusiveLock as i32);
        let horizon = pg_sys::GetOldestNonRemovableTransactionId(relation);
        let mut noted = rows(relation, table)?;
        noted.sort_by_key(|row| row.ordinal);
        let ordinal = noted.last().map_or(0, |row| row.ordinal) + 1;
        // As long as a drain is open, the state from before it is the one that PostgreSQL's rows fit.
        let fitting = noted.iter().find_map(Noted::open_drain).map(|drain| drain.before);
        for mut row in noted {
            let is_over = match (row.change, change) {
                (Change::Drained { .. }, _) => matches!(change, Change::Drain { .. } | Change::Drained { .. }),
                (Change::Drain { .. }, _) => matches!(change, Change::Drain { .. }),
                (_, Change::Cutoff { .. }) => false,
                _ => pg_sys::TransactionIdPrecedes(row.xmin, horizon),
            };
            if is_over {
                pg_sys::CatalogTupleDelete(relation, &raw mut row.at);
            }
        }
        match change {
            Change::Rows { before } => {
                let change = Change::Rows { before: fitting.unwrap_or(before) };
                pg_sys::CatalogTupleInsert(relation, form(relation, table, ordinal, change));
            }
            Change::Drain { before, by } => {
                let before = fitting.unwrap_or(before);
                pg_sys::CatalogTupleInsert(relation, form(relation, table, DRAINED, Change::Drained { by }));
                pg_sys::CatalogTupleInsert(relation, form(relation, table, ordinal, Change::Rows { before }));
                let standing = form(relation, table, ordinal + 1, Change::Drain { before, by });
                insert_committed(relation, standing, table);
                pg_sys::CatalogTupleDelete(relation, &raw mut (*standing).t_self);
            }
            Change::Drained { .. } => pg_sys::CatalogTupleInsert(relation, form(relation, table, DRAINED, change)),
            Change::Cutoff { .. } => pg_sys::CatalogTupleInsert(relation, form(relation, table, ordinal, change)),
        }
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        Ok(())
    }
}

/// A row of `coldfront.joint_commit`.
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

/// Inserts a row that counts as committed at once and stays when the transaction fails, as COPY … FREEZE does.
unsafe fn insert_committed(relation: pg_sys::Relation, tuple: pg_sys::HeapTuple, table: &TableRef) {
    // SAFETY: the tuple has the relation's type; its one index is on the first column.
    unsafe {
        let command = pg_sys::GetCurrentCommandId(true);
        pg_sys::heap_insert(relation, tuple, command, pg_sys::HEAP_INSERT_FROZEN as i32, std::ptr::null_mut());
        let mut values = [table.to_string().into_datum().unwrap_or(pg_sys::Datum::null())];
        index::insert(relation, &[TABLE], &mut values, &raw mut (*tuple).t_self);
    }
}

/// Drains of a table that are open. Who asks holds the table's write claim.
pub fn open_drains(table: &TableRef) -> Result<Vec<OpenDrain>> {
    Ok(noted(table)?.iter().filter_map(Noted::open_drain).collect())
}

/// Transactions of the drains that a database knows of, of those that are the lake's last one maybe: the last and the open ones.
pub fn known_drains(table: &TableRef) -> Result<Vec<i64>> {
    let by = |row: &Noted| match row.change {
        Change::Drain { by, .. } | Change::Drained { by } => Some(by),
        _ => None,
    };
    Ok(noted(table)?.iter().filter_map(by).collect())
}

/// Whether a snapshot sees the drain that the lake attributes to transaction `by`. That number may come from another cluster, if
/// the database was restored from a dump, so the drain's row decides if there is one.
///
/// # Safety
/// `snapshot` is an MVCC snapshot.
pub unsafe fn sees_drain(table: &TableRef, by: i64, snapshot: pg_sys::Snapshot) -> Result<bool> {
    let row = noted(table)?.into_iter().find(|row| row.change == Change::Drained { by });
    // SAFETY: the snapshot is an MVCC snapshot.
    unsafe {
        if let Some(row) = row {
            return Ok(!row.is_missed_by(snapshot));
        }
        // Ids of 32 bits are comparable only within half of their range.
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
        let is_drain = |row: &Noted| matches!(row.change, Change::Drain { .. } | Change::Drained { .. });
        for mut row in rows(relation, table)?.into_iter().filter(is_drain) {
            pg_sys::CatalogTupleDelete(relation, &raw mut row.at);
        }
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        Ok(())
    }
}

/// The state of a table that belongs to a snapshot of PostgreSQL, as far as is known now: a commit that begins afterwards
/// is found by asking again once the newest state has been read.
///
/// # Errors
/// 40001 if that state does not fit the cutoff that the statement was planned with.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn version(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<Version> {
    // SAFETY: the caller's promise; the relation stays open while it is read.
    unsafe {
        if (*snapshot).snapshot_type != pg_sys::SnapshotType::SNAPSHOT_MVCC {
            return Ok(Version::Head);
        }
        if embedded::is_used() {
            refuse_missed_cutover(table, snapshot)?;
            return embedded_version(table, snapshot);
        }
        let mut missed = noted(table)?;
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
                    // Rows of a moved range stand in the lake, or in the heap, as of the cutover.
                    if pg_sys::XidInMVCCSnapshot(pg_sys::TransactionId::from(settled_by as u32), snapshot) {
                        return Err(serialization_failure("Some of them were archived, or brought back, meanwhile."));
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

/// In the embedded lake, a snapshot reads the state that belongs to it; but a statement is planned with the cutoff of now.
///
/// # Errors
/// 40001 if the cutoff moved since the snapshot was taken.
///
/// # Safety
/// `snapshot` is a valid MVCC snapshot.
pub unsafe fn refuse_missed_cutover(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<()> {
    // SAFETY: the caller's promise; the relation stays open while it is read.
    unsafe {
        let noted = noted(table)?;
        let is_missed = |row: &Noted| matches!(row.change, Change::Cutoff { .. }) && row.is_missed_by(snapshot);
        if noted.iter().any(is_missed) { Err(serialization_failure("Its cutoff moved.")) } else { Ok(()) }
    }
}

/// Refuses a statement on a relation of which rows came back to the heap after the transaction's one snapshot was taken:
/// they are too young for it in the heap, and beyond the cutoff in the lake. A scan of the lake finds that out by itself,
/// but a plan for hot rows has none.
///
/// # Errors
/// 40001.
pub fn refuse_missed_restore(table: &TableRef) -> Result<()> {
    // SAFETY: in a transaction with one snapshot this is the one; the relation stays open while it is read.
    unsafe {
        let snapshot = pg_sys::GetTransactionSnapshot();
        let noted = noted(table)?;
        // Rows that a restore brings back are its own; an archive pass names a transaction that came before its cutover.
        let came_back = |row: &Noted| match row.change {
            Change::Cutoff { settled_by } => settled_by as u32 == row.xmin.into_inner(),
            _ => false,
        };
        match noted.iter().any(|row| came_back(row) && row.is_missed_by(snapshot)) {
            true => Err(serialization_failure("Some of them were brought back to the heap meanwhile.")),
            false => Ok(()),
        }
    }
}

/// The error of a reader whose state of the lake cannot be read any more.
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

/// What is noted about a table.
fn noted(table: &TableRef) -> Result<Vec<Noted>> {
    // SAFETY: the relation stays open while it is read.
    unsafe {
        let relation = pg_sys::table_open(relation("joint_commit")?, pg_sys::AccessShareLock as i32);
        let noted = rows(relation, table)?;
        pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
        Ok(noted)
    }
}

/// All rows about a table, those of transactions under way included and those of aborted ones not.
///
/// # Safety
/// `relation` is `coldfront.joint_commit`, open.
unsafe fn rows(relation: pg_sys::Relation, table: &TableRef) -> Result<Vec<Noted>> {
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
            found.push(Noted {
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

/// The state of a table that a snapshot sees, as seen from the newest one.
///
/// # Safety
/// `snapshot` is a valid snapshot.
unsafe fn embedded_version(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<Version> {
    // SAFETY: the caller's promise.
    let seen = unsafe { embedded::read(table, snapshot) }?;
    let newest = embedded::newest(table)?;
    if seen == newest {
        return Ok(Version::Head);
    }
    session::ensure_connected()?;
    let head = |place: Option<String>| match place {
        Some(place) => session::with(|s| s.stats_at(table, place, None)).map(|stats| stats.snapshot),
        None => Ok(None),
    };
    let (seen, newest) = (head(seen)?, head(newest)?);
    // Other things than rows may have changed.
    Ok(if seen == newest { Version::Head } else { Version::of_snapshot(seen) })
}

/// Refuses a snapshot whose state of a table does not fit a statement of now.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn refuse_unreadable(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<()> {
    // SAFETY: the caller's promise.
    unsafe {
        match (*snapshot).snapshot_type {
            pg_sys::SnapshotType::SNAPSHOT_MVCC => refuse_missed_cutover(table, snapshot),
            _ => Ok(()),
        }
    }
}
