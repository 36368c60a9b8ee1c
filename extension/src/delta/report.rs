//! Tells the engine how the deltas of the present database are. It shows that as metrics.

use coldfront_core::{
    frame::{Delta, Deltas},
    sqlstate,
};
use pgrx::{
    Spi,
    spi::{self, SpiHeapTupleData},
};

use super::shmem;
use crate::{
    engine::session,
    error::{Error, Result},
};

/// What there is to tell. The transaction holds a lock of each delta from then on, so it ends before the engine is told.
pub fn state() -> Result<Option<Deltas>> {
    let deltas = read().map_err(|error| {
        Error::value(sqlstate::INTERNAL, format!("coldfront: the state of the deltas cannot be read: {error}"))
    })?;
    // The engine hears of the last one that goes, and nothing where there never was one.
    Ok((!deltas.is_empty() || shmem::is_used_here()).then_some(Deltas { deltas }))
}

pub fn tell(deltas: &Deltas) -> Result<()> {
    // An engine that is starting anew is told next time.
    session::ensure_connected_within(0)?;
    session::with(|s| s.tell_deltas(deltas))
}

fn read() -> spi::Result<Vec<Delta>> {
    Spi::connect(|client| {
        client.select("SELECT * FROM coldfront._delta_report()", None, &[])?.map(|row| delta(&row)).collect()
    })
}

fn delta(row: &SpiHeapTupleData) -> spi::Result<Delta> {
    Ok(Delta {
        relation: row.get(1)?.unwrap_or_default(),
        rows: row.get(2)?.unwrap_or_default(),
        bytes: row.get(3)?.unwrap_or_default(),
        since: row.get(4)?.unwrap_or_default(),
        holders: row.get(5)?.unwrap_or_default(),
        drains: row.get(6)?.unwrap_or_default(),
        seconds: row.get(7)?.unwrap_or_default(),
    })
}
