//! Decides whether a PostgreSQL snapshot can read a cold table, and in which version.
//!
//! The heap and the lake must be read as of the same moment. A snapshot from before a drain still sees the drained rows
//! in the heap part, and would get them twice if it read the newest version of the lake.
//!
//! A moved cutoff is harder, because a statement is planned with the latest one, whatever its snapshot is. After a
//! restore, an older snapshot would find the restored rows in neither tier: they are too new for it in the heap, and
//! above the cutoff in the lake. Each transaction that moves a cutoff therefore leaves a note in
//! `coldfront.joint_commit`. Older snapshots find it with a dirty read, and fail with 40001 if no version fits.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{IntoDatum, pg_sys};

use crate::{
    catalog::{embedded, lake_state, relocation},
    engine::{session, table_source, version::Version},
    error::{Error, Result},
    pg::{catalog, inval, own_relations, xact},
};

/// The index of `coldfront.joint_commit`.
const INDEX: &str = "joint_commit_iceberg_table";
/// Columns of `coldfront.joint_commit`.
const TABLE: usize = 0;
const ORDINAL: usize = 1;
const SETTLED_BY: usize = 3;
const COLUMNS: usize = 4;
/// The ordinals of the notes of [`note_cutover`] and [`note_lower_cutoff`].
const CUTOVER: i64 = 1;
const LOWER_CUTOFF: i64 = -1;

thread_local! {
    /// The notes of each table, and the value of [`inval::changes`] when they were read.
    static KNOWN: RefCell<HashMap<TableRef, (u64, Vec<Note>)>> = RefCell::default();
}

/// A move of the cutoff.
#[derive(Clone)]
struct Note {
    /// An older snapshot can still read the table if it sees this transaction.
    settled_by: pg_sys::TransactionId,
    /// The note concerns the snapshots that miss this transaction.
    xmin: pg_sys::TransactionId,
    is_lower_cutoff: bool,
    is_committed: bool,
    /// The row's position, unless another transaction is deleting it.
    at: Option<pg_sys::ItemPointerData>,
}

/// Records that this transaction moves a table's cutoff, and removes the notes that every snapshot sees.
pub fn note_cutover(table: &TableRef, settled_by: i64) -> Result<()> {
    note(table, CUTOVER, settled_by)
}

/// Like [`note_cutover`], for a table that is tiered by rows. No row has moved since `settled_by`, so every snapshot that
/// sees that transaction fits the new cutoff.
pub fn note_lower_cutoff(table: &TableRef, settled_by: i64) -> Result<()> {
    note(table, LOWER_CUTOFF, settled_by)
}

/// Names the notes about a relation, which outlast its Iceberg table. No user's schema has such a name.
fn subject(kind: &str, relation: pg_sys::Oid) -> TableRef {
    TableRef::new(format!("pg_{kind}"), relation.to_u32().to_string())
}

/// Like [`note_lower_cutoff`], for the end of a relation's tiering.
pub fn note_untiering(relation: pg_sys::Oid, settled_by: i64) -> Result<()> {
    note(&subject("untiered", relation), LOWER_CUTOFF, settled_by)
}

/// Records that a first pass gives a table a new heap and its cutoff. No snapshot that misses this finds the right rows.
pub fn note_new_heap(relation: pg_sys::Oid, table: &TableRef) -> Result<()> {
    note_cutover(table, xact::current_id())?;
    note(&subject("rebuilt", relation), LOWER_CUTOFF, xact::current_id())
}

/// Whether a relation has ever had a cold tier that no longer exists. Its last such note is never removed.
pub fn was_untiered(relation: pg_sys::Oid) -> Result<bool> {
    Ok(catalog::relation_oid("coldfront", INDEX) != 0 && !known_notes(&subject("untiered", relation))?.is_empty())
}

/// Returns why a snapshot cannot read a relation, if it has rows in a cold tier or a heap that no longer exists.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn missed_replacement(relation: pg_sys::Oid, snapshot: pg_sys::Snapshot) -> Result<Option<&'static str>> {
    for (kind, what) in [("untiered", "The tiering"), ("rebuilt", "The first pass")] {
        // SAFETY: `snapshot` is valid.
        let missed = || unsafe { missed_by(&subject(kind, relation), snapshot) };
        if catalog::relation_oid("coldfront", INDEX) != 0 && !missed()?.is_empty() {
            return Ok(Some(what));
        }
    }
    Ok(None)
}

/// Records for good that rows have left the data files of a real table without being changed.
pub fn note_restored_rows(real_table: pg_sys::Oid) -> Result<()> {
    if has_restored_rows(real_table)? { Ok(()) } else { note(&subject("restored", real_table), CUTOVER, 0) }
}

pub fn has_restored_rows(real_table: pg_sys::Oid) -> Result<bool> {
    Ok(!notes(&subject("restored", real_table))?.is_empty())
}

fn note(table: &TableRef, ordinal: i64, settled_by: i64) -> Result<()> {
    let name = table.to_string().into_datum().unwrap_or(pg_sys::Datum::null());
    let mut values: [_; COLUMNS] = [name, ordinal.into(), pg_sys::Datum::null(), settled_by.into()];
    let mut nulls: [_; COLUMNS] = [false, false, true, false];
    // SAFETY: the relation stays open while it is used; the arrays have an entry for each of its columns.
    unsafe {
        let relation = pg_sys::table_open(relation("joint_commit")?, pg_sys::RowExclusiveLock as i32);
        let horizon = pg_sys::GetOldestNonRemovableTransactionId(relation);
        let obsolete = notes(table)?.into_iter().filter(|note| pg_sys::TransactionIdPrecedes(note.xmin, horizon));
        for mut at in obsolete.filter_map(|note| note.at) {
            pg_sys::CatalogTupleDelete(relation, &raw mut at);
        }
        let tuple = pg_sys::heap_form_tuple((*relation).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
        pg_sys::CatalogTupleInsert(relation, tuple);
        pg_sys::CacheInvalidateRelcache(relation);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        Ok(())
    }
}

/// Returns the version of a table that a snapshot sees, which is `Head` if no transaction has changed its rows since.
///
/// # Errors
/// 40001 if that version does not match the cutoff that the statement was planned with.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn version(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<Version> {
    // SAFETY: `snapshot` is valid, and is used for visibility checks only if it is an MVCC snapshot.
    unsafe {
        if (*snapshot).snapshot_type != pg_sys::SnapshotType::SNAPSHOT_MVCC {
            return Ok(Version::Head);
        }
        refuse_unreadable(table, snapshot)?;
        let has_changed = match embedded::is_used() {
            true => embedded::has_changed_since(table, snapshot)?,
            false => lake_state::has_changed_since(table, snapshot)?,
        };
        if !has_changed {
            return Ok(Version::Head);
        }
        if session::with(|s| s.txn.holds_lock(table) || s.txn.row_locks().contains(table)) {
            refuse_missed_relocation(table, snapshot)?;
        }
        session::ensure_connected()?;
        let head = |snapshot| match table_source::source(table, snapshot)? {
            None => Ok(None),
            source => session::with(|s| s.stats_at(table, source, None)).map(|stats| stats.snapshot),
        };
        let seen = head(Some(snapshot))?;
        // A metadata file can change without a new Iceberg snapshot.
        Ok(if embedded::is_used() && seen == head(None)? { Version::Head } else { Version::of_snapshot(seen) })
    }
}

/// Fails with 40001 if a snapshot knows the files of a table by their former locations. A relocation keeps the IDs of
/// Iceberg snapshots, so comparing those does not show that a writer would name rows that no longer exist.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn refuse_missed_relocation(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<()> {
    // SAFETY: `snapshot` is valid.
    match unsafe { relocation::is_missed_by(table, snapshot) }? {
        true => Err(serialization_failure("Its files were relocated.")),
        false => Ok(()),
    }
}

/// Fails with 40001 if no state of the table fits both a snapshot and the latest cutoff.
///
/// # Safety
/// `snapshot` is a valid snapshot.
pub unsafe fn refuse_unreadable(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<()> {
    // SAFETY: `snapshot` is valid, and only an MVCC snapshot misses notes.
    unsafe {
        let missed = missed_by(table, snapshot)?;
        if missed.is_empty() {
            Ok(())
        } else if embedded::is_used() {
            Err(serialization_failure("Its cutoff moved."))
        } else if missed.iter().any(|note| pg_sys::XidInMVCCSnapshot(note.settled_by, snapshot)) {
            // The destination tier has the rows of a moved range only as of the cutover.
            Err(serialization_failure("Some of them were archived or restored."))
        } else if lake_state::has_changed_since(table, snapshot)? {
            Err(serialization_failure("Its cutoff moved at the same time."))
        } else {
            Ok(())
        }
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
    let missed = unsafe { missed_by(table, pg_sys::GetTransactionSnapshot()) }?;
    // A restore records its own transaction ID, whereas an archiver pass records one from before its cutover.
    match missed.iter().any(|note| note.settled_by == note.xmin) {
        true => Err(serialization_failure("Some of them were restored to the heap.")),
        false => Ok(()),
    }
}

/// Like [`refuse_missed_restore`], for a table that is tiered by rows. Its other notes do not affect its hot rows.
pub fn refuse_missed_lower_cutoff(table: &TableRef) -> Result<()> {
    // SAFETY: the transaction snapshot is an MVCC snapshot that stays valid.
    match unsafe { missed_by(table, pg_sys::GetTransactionSnapshot()) }?.iter().any(|note| note.is_lower_cutoff) {
        true => Err(serialization_failure("Some of them were restored to the heap.")),
        false => Ok(()),
    }
}

/// Fails with 40001 if the cutoff has moved after the transaction snapshot was taken.
pub fn refuse_missed_cutover(table: &TableRef) -> Result<()> {
    // SAFETY: the transaction snapshot is an MVCC snapshot that stays valid.
    let missed = unsafe { missed_by(table, pg_sys::GetTransactionSnapshot()) }?;
    if missed.is_empty() { Ok(()) } else { Err(serialization_failure("Its cutoff moved.")) }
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

fn relation(name: &'static str) -> Result<pg_sys::Oid> {
    match own_relations::oid("coldfront", name) {
        0 => Err(Error::Refused {
            sqlstate: sqlstate::INTERNAL,
            message: format!("coldfront: the extension's table coldfront.{name} is missing"),
            detail: None,
            hint: Some("The library and the extension's SQL are of different versions.".into()),
        }),
        oid => Ok(pg_sys::Oid::from(oid)),
    }
}

/// Returns the notes of other transactions that a snapshot does not see.
unsafe fn missed_by(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<Vec<Note>> {
    let mut notes = if embedded::is_used() { known_notes(table) } else { notes(table) }?;
    // SAFETY: the snapshot is valid, and its type is checked before `XidInMVCCSnapshot` uses it.
    notes.retain(|note| unsafe {
        (*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_MVCC
            && pg_sys::TransactionIdIsNormal(note.xmin)
            && !pg_sys::TransactionIdIsCurrentTransactionId(note.xmin)
            && pg_sys::XidInMVCCSnapshot(note.xmin, snapshot)
    });
    Ok(notes)
}

/// Returns at least the notes of the cutoffs that this process knows of, because a note invalidates a relation. That
/// suffices if the state of the lake follows the snapshot.
fn known_notes(table: &TableRef) -> Result<Vec<Note>> {
    let changes = inval::changes();
    match KNOWN.with_borrow(|all| all.get(table).filter(|(at, _)| *at == changes).cloned()) {
        Some((_, known)) => Ok(known),
        None => notes(table).inspect(|found| {
            // A transaction in progress may still abort, which invalidates nothing.
            if found.iter().all(|note| note.is_committed) {
                KNOWN.with_borrow_mut(|all| all.insert(table.clone(), (changes, found.clone())));
            }
        }),
    }
}

/// Reads a table's notes, including those of transactions in progress but not those of aborted ones.
fn notes(table: &TableRef) -> Result<Vec<Note>> {
    let (relation, index) = (relation("joint_commit")?, relation(INDEX)?);
    // SAFETY: a zeroed snapshot with its type set is what InitDirtySnapshot makes; the relation, the key and the
    // snapshot outlive the scan.
    unsafe {
        let relation = pg_sys::table_open(relation, pg_sys::AccessShareLock as i32);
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
        let scan = pg_sys::systable_beginscan(relation, index, true, &raw mut dirty, 1, &raw mut key);
        let mut found = Vec::new();
        while let Some(tuple) = pg_sys::systable_getnext(scan).as_mut() {
            let (mut values, mut nulls) = ([pg_sys::Datum::null(); COLUMNS], [true; COLUMNS]);
            pg_sys::heap_deform_tuple(tuple, (*relation).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
            let header = tuple.t_data;
            let is_frozen = u32::from((*header).t_infomask) & pg_sys::HEAP_XMIN_FROZEN == pg_sys::HEAP_XMIN_FROZEN;
            // The other rows are the drains of release 0.2.0.
            if values[ORDINAL].value() != 0 && values[SETTLED_BY].value() as i64 >= 0 {
                let settled_by = pg_sys::TransactionId::from(values[SETTLED_BY].value() as u32);
                let is_lower_cutoff = values[ORDINAL].value() as i64 == LOWER_CUTOFF;
                let xmin = if is_lower_cutoff { settled_by } else { (*header).t_choice.t_heap.t_xmin };
                found.push(Note {
                    settled_by,
                    xmin: if is_frozen { pg_sys::FrozenTransactionId } else { xmin },
                    is_lower_cutoff,
                    is_committed: u32::from((*header).t_infomask) & pg_sys::HEAP_XMIN_COMMITTED != 0,
                    at: (dirty.xmax == pg_sys::InvalidTransactionId).then_some(tuple.t_self),
                });
            }
        }
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
        Ok(found)
    }
}
