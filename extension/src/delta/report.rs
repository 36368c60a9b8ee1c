//! Reports the state of the current database's deltas to the engine, which exports it as metrics.

use coldfront_core::{
    frame::{Delta, Deltas},
    sqlstate,
};
use pgrx::{
    Spi, pg_sys,
    spi::{self, SpiHeapTupleData},
};

use super::shmem;
use crate::{
    engine::session,
    error::{Error, Result},
};

/// Collects the report on some deltas, or on all. This locks them, so the transaction should end before it is sent.
pub fn collect_metrics(only: Option<&[pg_sys::Oid]>) -> Result<Option<Deltas>> {
    let deltas = read(only).map_err(|error| {
        Error::value(sqlstate::INTERNAL, format!("coldfront: could not read the state of the deltas: {error}"))
    })?;
    if !deltas.is_empty() {
        shmem::note_metrics();
    }
    // Send an empty report after the last delta is dropped, but no report if the database never had one.
    Ok((!deltas.is_empty() || shmem::is_used_here()).then_some(Deltas { deltas, is_partial: only.is_some() }))
}

/// Returns true if the engine lacks a complete report, as it does after a restart.
pub fn send_metrics(deltas: &Deltas) -> Result<bool> {
    // Do not wait for a restarting engine; it will receive the next report.
    session::ensure_connected_within(0)?;
    session::with(|s| s.report_deltas(deltas))
}

fn read(only: Option<&[pg_sys::Oid]>) -> spi::Result<Vec<Delta>> {
    Spi::connect(|client| {
        let rows = match only {
            Some([]) => return Ok(Vec::new()),
            Some(some) => client.select("SELECT * FROM coldfront._report_deltas($1)", None, &[some.to_vec().into()]),
            None => client.select("SELECT * FROM coldfront._delta_report()", None, &[]),
        };
        rows?.map(|row| delta(&row)).collect()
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
