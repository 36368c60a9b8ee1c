//! The heap part of a real table: the table's own storage, which holds its undrained rows in place of the delta.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::{
    catalog::{table::Table, table_changes},
    error::Result,
    pg::{catalog, interrupts, xact},
};

/// What the transaction of pg_dump is reading.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dump {
    /// A real table shows only its heap part, and its foreign table only its cold rows.
    Parts,
    /// A table shows all its rows, as it does to any query.
    Table,
}

thread_local! {
    static DUMP: Cell<Option<Dump>> = const { Cell::new(None) };
}

fn dump() -> Option<Dump> {
    // SAFETY: the flag is a plain variable of this process. A transaction that may write must see all keys.
    DUMP.get().filter(|_| unsafe { pg_sys::XactReadOnly })
}

/// Whether this is a transaction of pg_dump.
pub fn is_in_dump() -> bool {
    dump().is_some()
}

/// Whether pg_dump is reading the parts of a table one by one.
pub fn is_dumping() -> bool {
    dump() == Some(Dump::Parts)
}

pub fn set_dump(dump: Option<Dump>) {
    DUMP.set(dump);
}

/// Returns the real table to which a delta belongs.
pub fn of_delta(delta: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let foreign_table = catalog::relation_oid("coldfront_cold", &catalog::schema_and_name(delta).1);
    Table::real_table_of(Some(foreign_table).filter(|oid| *oid != 0)?.into())
}

/// Like [`of_delta`], unless the heap part is a hot tier. Its rows then neither wait for a drain nor belong to the foreign table.
pub fn undrained(delta: pg_sys::Oid) -> Option<pg_sys::Oid> {
    of_delta(delta).filter(|table| Table::of(*table).is_none_or(|table| !table.keeps_hot_rows()))
}

/// Like [`undrained`], and also returns a hot tier with a hot period of zero. Its rows wait for a drain, although they do not
/// belong to the foreign table.
pub fn awaiting_drain(delta: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let is_all_due = |table: &pg_sys::Oid| Table::of(*table).is_some_and(|table| table.has_no_hot_period());
    undrained(delta).or_else(|| of_delta(delta).filter(is_all_due))
}

/// Returns the heap part from which a drain takes rows. A table that a statement is changing keeps its rows, because they may not
/// fit the Iceberg table yet.
pub fn to_drain(foreign_table: pg_sys::Oid) -> Option<pg_sys::Oid> {
    Table::real_table_of(foreign_table).filter(|table| !table_changes::is_changing(*table))
}

/// Whether a table has storage that may hold rows. Returns true at once if it is locked exclusively, so that a long
/// ALTER TABLE does not delay the drains of other tables.
pub fn has_pages(table: pg_sys::Oid) -> bool {
    let lock = pg_sys::AccessShareLock as i32;
    // SAFETY: the relation is open while it is measured, and closing it releases the lock that was taken first.
    unsafe {
        !pg_sys::ConditionalLockRelationOid(table, lock)
            || pg_sys::try_relation_open(table, pg_sys::NoLock as i32).as_mut().is_some_and(|opened| {
                let pages = pg_sys::RelationGetNumberOfBlocksInFork(opened, pg_sys::ForkNumber::MAIN_FORKNUM);
                pg_sys::relation_close(opened, lock);
                pages > 0
            })
    }
}

/// Begins a scan of a relation's own storage, which `heap_getnextslot` continues and `heap_endscan` ends.
///
/// # Safety
/// The relation is open and stored like a heap table, and the snapshot is registered or static.
pub unsafe fn begin_scan(
    relation: pg_sys::Relation,
    snapshot: pg_sys::Snapshot,
    keys: &mut [pg_sys::ScanKeyData],
) -> pg_sys::TableScanDesc {
    use pg_sys::ScanOptions::{SO_ALLOW_PAGEMODE, SO_ALLOW_STRAT, SO_ALLOW_SYNC, SO_TYPE_SEQSCAN};
    let flags = SO_TYPE_SEQSCAN | SO_ALLOW_STRAT | SO_ALLOW_SYNC | SO_ALLOW_PAGEMODE;
    // SAFETY: the relation is open, and the scan copies the keys.
    unsafe {
        pg_sys::heap_beginscan(relation, snapshot, keys.len() as i32, keys.as_mut_ptr(), std::ptr::null_mut(), flags)
    }
}

/// Passes each row that a snapshot sees to `visit`.
///
/// # Safety
/// As for [`begin_scan`].
pub(super) unsafe fn for_each(
    table: pg_sys::Relation,
    snapshot: pg_sys::Snapshot,
    mut visit: impl FnMut(*mut pg_sys::TupleTableSlot) -> Result<()>,
) -> Result<()> {
    // SAFETY: the table is open. After an error, PostgreSQL releases the scan and the slot.
    unsafe {
        let (scan, slot) =
            (begin_scan(table, snapshot, &mut []), pg_sys::table_slot_create(table, std::ptr::null_mut()));
        while pg_sys::heap_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
            interrupts::serve();
            visit(slot)?;
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::heap_endscan(scan);
        Ok(())
    }
}

/// Returns each row's TID, identity and transaction, and whether an UPDATE wrote it. The caller has locked the table.
pub fn describe_rows(table: pg_sys::Oid) -> Result<Vec<(pg_sys::ItemPointerData, i64, i64, bool)>> {
    let (mut rows, current) = (Vec::new(), xact::current_id());
    // SAFETY: the table is open, the snapshot is registered, and each slot has a heap tuple.
    catalog::with_relation(table, pg_sys::NoLock, |table| unsafe {
        xact::with_newest_snapshot(|snapshot| {
            for_each(table, snapshot, |row| {
                let header = &*(*pg_sys::ExecFetchSlotHeapTuple(row, false, std::ptr::null_mut())).t_data;
                let age = (current as u32).wrapping_sub(header.t_choice.t_heap.t_xmin.into_inner()) as i32;
                let is_updated = u32::from(header.t_infomask) & pg_sys::HEAP_UPDATED != 0;
                rows.push((
                    (*row).tts_tid,
                    super::row_identity::of(table, row).hash,
                    current - i64::from(age),
                    is_updated,
                ));
                Ok(())
            })
        })
    })?;
    Ok(rows)
}
