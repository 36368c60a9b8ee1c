//! Finds the state of an Iceberg table that a snapshot of PostgreSQL sees.

use coldfront_core::{frame::Source, ident::TableRef};

use crate::{
    catalog::{embedded, lake_state},
    error::Result,
    pg::handles::Snapshot,
};

/// Returns the latest committed state of a table.
pub fn newest(table: &TableRef) -> Result<Option<Source>> {
    source(table, None)
}

pub(super) fn seen(table: &TableRef) -> Result<Option<Source>> {
    match Snapshot::with_active(|snapshot| source(table, snapshot))? {
        // The table is newer than the snapshot. A scan then asks for no rows, but the engine still needs its columns.
        None if embedded::is_used() => newest(table),
        found => Ok(found),
    }
}

/// Returns the state of a table that an MVCC snapshot sees, or the latest one.
pub fn source(table: &TableRef, snapshot: Option<Snapshot<'_>>) -> Result<Option<Source>> {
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
