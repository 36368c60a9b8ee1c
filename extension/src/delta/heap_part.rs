//! The heap part of a real table: the table's own storage, which holds its undrained rows in place of the delta.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::{
    catalog::{table::Table, table_changes},
    error::Result,
    pg::{
        catalog,
        dead_pages::{self, LivePages},
        handles::{OpenRel, OwnedSlot, Rel, Slot, Snapshot, Tuple},
        interrupts, locks, portal,
        scans::HeapScan,
        xact,
    },
};

/// The real tables whose parts a statement of pg_dump reads one by one. Such a table shows only its heap part, and its
/// foreign table only its cold rows.
#[derive(Clone, Copy)]
pub enum Parts {
    Of(pg_sys::Oid),
    OfAllTables,
}

thread_local! {
    static IS_IN_DUMP: Cell<bool> = const { Cell::new(false) };
    /// The time identifies the client's message to which this applies, so that not even an error can prolong it.
    static PARTS: Cell<Option<(Parts, pg_sys::TimestampTz)>> = const { Cell::new(None) };
}

/// Whether this is a transaction of pg_dump.
pub fn is_in_dump() -> bool {
    // A transaction that may write must see all keys.
    IS_IN_DUMP.get() && xact::is_read_only()
}

pub fn set_in_dump(is_in_dump: bool) {
    IS_IN_DUMP.set(is_in_dump);
    PARTS.set(None);
}

/// Separates the parts of tables until the client's statement ends with [`join_parts`], or fails.
pub fn show_parts(parts: Parts) {
    PARTS.set(Some((parts, portal::message_time())));
}

pub fn join_parts() {
    PARTS.set(None);
}

fn shown_parts() -> Option<Parts> {
    PARTS.get().filter(|(_, time)| *time == portal::message_time()).map(|(parts, _)| parts)
}

/// A test that needs no lookup of whether [`is_dumping`] is true for any table.
pub fn shows_any_parts() -> bool {
    shown_parts().is_some()
}

/// Whether pg_dump is reading one part of a table.
pub fn is_dumping(table: pg_sys::Oid) -> bool {
    match shown_parts() {
        None => false,
        Some(Parts::OfAllTables) => true,
        Some(Parts::Of(dumped)) => dumped == table,
    }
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
    !locks::try_relation_to_read(table)
        || OpenRel::try_open(table, pg_sys::NoLock)
            .is_some_and(|opened| opened.releasing(pg_sys::AccessShareLock).get().blocks() > 0)
}

/// Begins a scan of a relation's own storage, which `heap_getnextslot` continues and `heap_endscan` ends. A scan that
/// ends within one call should be a [`HeapScan`].
///
/// # Safety
/// The relation is stored like a heap table, the keys fit its columns, and it and the snapshot outlive the scan.
pub unsafe fn begin_scan(
    relation: Rel<'_>,
    snapshot: Snapshot<'_>,
    keys: &mut [pg_sys::ScanKeyData],
) -> pg_sys::TableScanDesc {
    use pg_sys::ScanOptions::{SO_ALLOW_PAGEMODE, SO_ALLOW_STRAT, SO_ALLOW_SYNC, SO_TYPE_SEQSCAN};
    let flags = SO_TYPE_SEQSCAN | SO_ALLOW_STRAT | SO_ALLOW_SYNC | SO_ALLOW_PAGEMODE;
    // SAFETY: the relation is open, and the scan copies the keys.
    unsafe {
        pg_sys::heap_beginscan(
            relation.as_ptr(),
            snapshot.as_ptr(),
            keys.len() as i32,
            keys.as_mut_ptr(),
            std::ptr::null_mut(),
            flags,
        )
    }
}

/// Passes each row that a snapshot sees to `visit`.
pub fn for_each(table: Rel<'_>, snapshot: Snapshot<'_>, mut visit: impl FnMut(Slot<'_>) -> Result<()>) -> Result<()> {
    let mut scan = HeapScan::begin(table, snapshot);
    while let Some(row) = scan.next() {
        interrupts::serve();
        visit(row)?;
    }
    Ok(())
}

/// Like [`for_each`], but skips the pages that are known to be dead.
pub fn for_each_in_live_pages(
    table: Rel<'_>,
    snapshot: Snapshot<'_>,
    mut visit: impl FnMut(Slot<'_>) -> Result<()>,
) -> Result<()> {
    let (scan, slot) = (HeapScan::begin(table, snapshot), OwnedSlot::for_table(table));
    // SAFETY: the scan is new, and the slot was made for its table.
    unsafe {
        let mut pages = LivePages::new(scan.as_ptr());
        while pages.next(slot.get()) {
            interrupts::serve();
            visit(slot.get())?;
        }
    }
    Ok(())
}

/// Inserts a row without index entries. The result has its TID, and its size before any value was toasted.
///
/// # Safety
/// The row has the table's row type.
pub unsafe fn insert<'a>(table: Rel<'a>, row: Slot<'_>, command: u32, options: u32) -> Tuple<'a> {
    row.deform_all();
    let (values, nulls) = row.read(|slot| (slot.tts_values, slot.tts_isnull));
    // SAFETY: the arrays have a value of the right type for each column.
    unsafe {
        let tuple = pg_sys::heap_form_tuple(table.descriptor().as_ptr(), values, nulls);
        pg_sys::heap_insert(table.as_ptr(), tuple, command, options as i32, std::ptr::null_mut());
        dead_pages::note_row(table, (*tuple).t_self);
        Tuple::new(tuple, table.descriptor())
    }
}

/// Returns each row's TID, identity and transaction, and whether an UPDATE wrote it. The caller has locked the table.
pub fn describe_rows(table: pg_sys::Oid) -> Result<Vec<(pg_sys::ItemPointerData, i64, i64, bool)>> {
    let (mut rows, current) = (Vec::new(), xact::current_id());
    catalog::with_relation(table, pg_sys::NoLock, |table| {
        xact::with_newest_snapshot(|snapshot| {
            for_each(table, snapshot, |row| {
                let header = row.header();
                let age = (current as u32).wrapping_sub(header.xmin.into_inner()) as i32;
                let is_updated = header.has(pg_sys::HEAP_UPDATED);
                rows.push((row.tid(), super::row_identity::of(table, row).hash, current - i64::from(age), is_updated));
                Ok(())
            })
        })
    })?;
    Ok(rows)
}
