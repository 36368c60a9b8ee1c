//! Moves cold rows of a table that is tiered by rows back to its heap part. A batch is a drain in reverse: one joint commit
//! stores the rows in PostgreSQL and deletes them from the lake, so every snapshot sees each row once.

use std::time::Instant;

use coldfront_core::write::{Action, RowIds};
use pgrx::pg_sys::{self};

use super::{cold_reader::ColdReader, lake::Lake, scan::cold_scan::Request};
use crate::{
    catalog::{table::Table, tier_tree::Cutoff},
    delta::{self, hot_rows::BATCH_TIME, row_copies::Copies, shmem, unverified},
    engine::{row_set::RowSet, transaction::Write, write},
    error::Result,
    fdw::Nested,
    pg::{
        catalog,
        handles::{Rel, Snapshot},
        internals, interrupts, locks,
        memory::RowMemory,
        node, privilege,
        tree::{List, Tree},
        xact,
    },
    txn::joint,
};

/// Moves rows, if `from` is given only those at or above it, for as long as writers may wait. Returns their number, and whether
/// none is left.
pub fn batch(table: pg_sys::Oid, from: Option<Cutoff>) -> Result<(u64, bool)> {
    let lake = catalog::with_relation(table, pg_sys::RowExclusiveLock, Lake::of)?
        .expect("a table that is tiered by rows has a lake");
    // This takes the locks, and leaves no change that refers to the position of a row.
    delta::drain_with_bulk_writes(lake.foreign_table, lake.delta)?;
    lake.lock_rows()?;
    xact::see_last_command();
    let (rows, is_done) = catalog::with_relation(table, pg_sys::NoLock, |opened| copy(opened, &lake, from))?;
    shmem::count_restore();
    if let Some(input) = rows.send()? {
        joint::note_restored_rows(table)?;
        // Like a drain, this commit is of no use without its PostgreSQL part, so another copy of the database must not see it.
        let delete = vec![Action::Delete(RowIds::Input(input))];
        let deleted = write::apply(&lake.cold.table, delete, Write::Drained, xact::writing_command())?.deleted;
        if deleted != rows.len() {
            let detail = format!("{} rows were copied to the heap, but {deleted} left the Iceberg table.", rows.len());
            return Err(unverified::error(&lake.cold.relation, detail));
        }
    }
    Ok((rows.len(), is_done))
}

/// Returns the rows that it has copied to the heap part, and whether those are all.
fn copy(table: Rel<'_>, lake: &Lake, from: Option<Cutoff>) -> Result<(RowSet, bool)> {
    // The expressions of indexes are the owner's code.
    privilege::as_restricted_owner(catalog::owner(lake.table), || copy_as_owner(table, lake, from))
}

fn copy_as_owner(table: Rel<'_>, lake: &Lake, from: Option<Cutoff>) -> Result<(RowSet, bool)> {
    xact::with_newest_snapshot(|snapshot| {
        // SAFETY: the column is a new node, and has the type of the cutoff.
        let condition = from.map(|from| unsafe {
            from.condition(Tree::new(node::column(1, lake.table, from.key)).node(), false).node()
        });
        let nested = Nested { is_for_write: true, ..Nested::default() };
        let request = Request { conditions: condition.as_slice(), nested, ..Request::all(table, snapshot) };
        let (mut scan, copies) = (ColdReader::open((table, lake), &request), Copies::open(table));
        let (mut rows, mut memory) = (RowSet::default(), RowMemory::new());
        let mut next = scan.next()?;
        let began = Instant::now();
        while let Some(id) = next.filter(|_| rows.is_empty() || began.elapsed() < BATCH_TIME) {
            interrupts::serve();
            // The lake still has the row, so its keys are checked against the heap part alone.
            // SAFETY: the row belongs to the table, whose storage has heap's format, and an error unwinds.
            let copy = || unsafe {
                let copy = copies.store(scan.row());
                let is_unique = internals::as_heap(table, || copies.index(copy));
                copies.verify(copy, scan.row()).map(|()| is_unique)
            };
            // SAFETY: only the table and its indexes keep anything of the copy.
            if !unsafe { memory.run(copy) }? {
                return Err(joint::serialization_failure("A deferrable key of a cold row has a duplicate."));
            }
            if !rows.insert(id) {
                return Err(unverified::error(&lake.cold.relation, "The scan has returned a cold row twice."));
            }
            next = scan.next()?;
        }
        copies.close();
        scan.close();

        Ok((rows, next.is_none()))
    })
}

/// Fails with 40001 if the transaction's snapshot has rows in the lake that the table's cutoff now hides. A cold scan
/// detects this itself, but a plan for hot rows has no such scan.
pub(super) fn refuse_earlier_snapshot(table: pg_sys::Oid) -> Result<()> {
    let described = xact::uses_transaction_snapshot().then(|| Table::of(table)).flatten();
    match described.filter(|described| described.keeps_hot_rows()).and_then(|described| described.foreign_table) {
        Some(foreign_table) => joint::refuse_missed_lower_cutoff(&catalog::cold_table(foreign_table).table),
        None => Ok(()),
    }
}

/// Records that a table loses its cold tier. Snapshots that see `settled_by` find all its rows in the heap.
pub fn note_untiering(table: pg_sys::Oid, settled_by: i64) -> Result<()> {
    locks::relation_xact(table);
    xact::see_last_command();
    // A new version of its row in pg_class tells [`refuse_missed_untiering`] to look for the note.
    // SAFETY: the exclusive lock keeps others from changing that row, and the tuple is a copy.
    catalog::with_relation(pg_sys::RelationRelationId, pg_sys::RowExclusiveLock, |classes| unsafe {
        let (cache, none) = (pg_sys::SysCacheIdentifier::RELOID as i32, pg_sys::Datum::null());
        let tuple = pg_sys::SearchSysCacheCopy(cache, table.into(), none, none, none);
        if !tuple.is_null() {
            pg_sys::CatalogTupleUpdate(classes.as_ptr(), &raw mut (*tuple).t_self, tuple);
        }
    });
    joint::note_untiering(table, settled_by)
}

/// Fails with 40001 if a statement reads a table that has lost a cold tier or a heap in which the active snapshot has rows.
pub fn refuse_missed_untiering(
    entries: List<pg_sys::RangeTblEntry>,
    accesses: List<pg_sys::RTEPermissionInfo>,
) -> Result<()> {
    Snapshot::with_active(|active| {
        let Some(snapshot) = active else { return Ok(()) };
        for entry in entries {
            let access = || entry.perminfoindex().checked_sub(1).map(|at| accesses.at(at as usize).required_perms());
            if matches!(entry.relkind(), b'r' | b'p')
                && catalog::may_be_redefined(entry.relid(), snapshot)
                && access() != Some(pg_sys::ACL_INSERT.into())
                && let Some(what) = joint::missed_replacement(entry.relid(), snapshot)?
            {
                let name = catalog::qualified_name(entry.relid());
                return Err(joint::serialization_failure(&format!("{what} of {name} has ended.")));
            }
        }
        Ok(())
    })
}
