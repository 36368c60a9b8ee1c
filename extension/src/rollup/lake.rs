//! Asks the engine what other writers have changed in the Iceberg table of a part.

use coldfront_core::{
    frame::{Kind, Scope, Source},
    ident::TableRef,
    ranges::Ranges,
    rollup::{Changed, Changes, Mark, Request, Until},
};

use super::parts::Input;
use crate::{
    catalog::{lake, sightings},
    engine::{
        client::{Interrupts, decode},
        session, table_source,
        version::Version,
    },
    error::Result,
    pg::{handles::Snapshot, xact},
    txn::joint,
};

fn ask(
    input: &Input,
    table: &TableRef,
    source: Option<Source>,
    since: Option<Mark>,
    until: Option<Until>,
) -> Result<Changed> {
    lake::require_configured()?;
    session::ensure_connected()?;
    let request =
        Request::Changes(Changes { table: table.clone(), source, columns: input.columns.clone(), since, until });
    let changed: Changed = session::with(|s| {
        s.send_context(Scope::Read(0), &table.to_string())?;
        decode(&s.connection()?.call(Kind::Rollups, Kind::Done, &request, Interrupts::Serve)?)
    })?;
    let times = changed.times.iter().map(|(low, high)| (input.ty.of_lake(low), input.ty.of_lake(high))).collect();
    Ok(Changed { times, ..changed })
}

/// Compares two metadata files of the embedded lake.
pub fn between_files(input: &Input, table: &TableRef, before: &str, after: &str) -> Result<Ranges> {
    let mark = ask(input, table, Some(Source::File(before.to_owned())), None, None)?.mark;
    Ok(ask(input, table, Some(Source::File(after.to_owned())), Some(mark), None)?.times)
}

/// Compares a mark with the state that the active snapshot reads from a REST catalog, or with `pin`. Returns `None` if
/// that is the transaction's own state, whose base is not known.
pub fn since(input: &Input, table: &TableRef, mark: Option<Mark>, pin: Option<Until>) -> Result<Option<Changed>> {
    if session::with(|s| s.txn.changes_of(table)) > 0 {
        return Ok(None);
    }
    let until = xact::uses_transaction_snapshot().then(|| state_of_transaction(table)).transpose()?.or(pin);
    let source = Snapshot::with_active(|snapshot| table_source::source(table, snapshot))?;
    let changed = ask(input, table, source, mark, until)?;
    // A query that trusted an older summary would skip the new rows.
    sightings::note(table, || Ok(changed.sequence))?;
    Ok(Some(changed))
}

/// Returns the snapshot that the transaction reads, and fixes it as a first scan would.
fn state_of_transaction(table: &TableRef) -> Result<Until> {
    session::ensure_connected()?;
    let chosen = session::with(|s| s.txn.versions().iter().find(|(known, _)| known == table).map(|(_, it)| *it));
    let version = Snapshot::with_active(|snapshot| match (chosen, snapshot) {
        (None, Some(snapshot)) => joint::version(table, snapshot),
        _ => Ok(chosen.unwrap_or(Version::Head)),
    })?;
    session::with(|s| {
        s.note_head(table, version)?;
        let snapshot = s.txn.head_of(table).flatten();
        if chosen.is_none() {
            s.txn.pin_version((table.clone(), Version::of_snapshot(snapshot)));
        }
        Ok(Until { snapshot })
    })
}
