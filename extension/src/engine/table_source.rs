//! Finds the state of an Iceberg table that a snapshot of PostgreSQL sees.

use coldfront_core::{frame::Source, ident::TableRef};

use crate::{
    catalog::{embedded, lake_state},
    error::Result,
    pg::xact,
};

/// Returns the latest committed state of a table.
pub fn newest(table: &TableRef) -> Result<Option<Source>> {
    // SAFETY: no snapshot is passed.
    unsafe { source(table, None) }
}

pub(super) fn seen(table: &TableRef) -> Result<Option<Source>> {
    // SAFETY: the active snapshot remains on the stack during the lookup.
    match unsafe { source(table, xact::active_snapshot()) }? {
        // The table is newer than the snapshot. A scan then asks for no rows, but the engine still needs its columns.
        None if embedded::is_used() => newest(table),
        found => Ok(found),
    }
}

/// Returns the state of a table that a snapshot sees, or the latest one.
///
/// # Safety
/// `snapshot` is an MVCC snapshot that stays registered or active.
pub unsafe fn source(table: &TableRef, snapshot: Option<pgrx::pg_sys::Snapshot>) -> Result<Option<Source>> {
    // SAFETY: the snapshot stays valid during the lookup.
    unsafe {
        Ok(match (embedded::is_used(), snapshot) {
            (true, Some(snapshot)) => {
                embedded::read_with_successor(table, snapshot)?.map(|(seen, successor)| match successor {
                    Some(newest) => Source::Earlier { seen, newest },
                    None => Source::File(seen),
                })
            }
            (true, None) => embedded::newest(table)?.map(Source::File),
            (false, _) => lake_state::view(table, snapshot)?.map(|view| Source::View(Box::new(view))),
        })
    }
}
