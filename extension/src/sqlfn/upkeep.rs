//! Functions that the SQL for drops, ownership and the default warehouse needs.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Component, Path},
};

use coldfront_core::{frame::Kind, sqlstate, upkeep::Upkeep};
use pgrx::{JsonB, pg_extern};

use crate::{
    catalog::{embedded, lake, registry, relocation},
    engine::{
        client::{Interrupts, decode},
        session,
    },
    error::{Error, OrRaise},
};

#[pg_extern]
fn _upkeep(request: JsonB) -> JsonB {
    let request: Upkeep = serde_json::from_value(request.0)
        .map_err(|error| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: invalid request: {error}")))
        .or_raise();
    lake::require_configured().or_raise();
    session::ensure_connected().or_raise();
    let response = session::with(|s| s.connection()?.call(Kind::Upkeep, Kind::Done, &request, Interrupts::Serve));
    JsonB(decode(&response.or_raise()).or_raise())
}

#[pg_extern]
fn _prewarm(table_ref: &str) -> i64 {
    let table = registry::parse_table_ref(table_ref);
    lake::require_configured().or_raise();
    session::ensure_connected().or_raise();
    let response = session::with(|s| {
        s.send_latest_context(std::slice::from_ref(&table))?;
        s.connection()?.call(Kind::Prewarm, Kind::Done, &table, Interrupts::Serve)
    });
    decode(&response.or_raise()).or_raise()
}

#[pg_extern]
fn _await_relocation() {
    relocation::await_relocation();
}

/// Writes one chunk of a file in the default warehouse, unless the file already extends to the end of that chunk.
#[pg_extern]
fn _complete_file(name: &str, offset: i64, content: &[u8]) {
    let failed = |error| format!("coldfront: could not restore file \"{name}\" of the warehouse: {error}");
    complete_file(name, offset.unsigned_abs(), content)
        .map_err(|e| Error::value(sqlstate::IO_ERROR, failed(e)))
        .or_raise();
}

fn complete_file(name: &str, offset: u64, content: &[u8]) -> io::Result<()> {
    if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let path = Path::new(embedded::FALLBACK).join(name);
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let file = File::options().create(true).truncate(false).write(true).open(&path)?;
    if file.metadata()?.len() < offset + content.len() as u64 {
        file.write_all_at(content, offset)?;
    }
    path.ancestors().filter(|path| !path.as_os_str().is_empty()).try_for_each(|path| File::open(path)?.sync_all())
}
