//! Functions that the SQL for drops, ownership and relocation needs.

use coldfront_core::{frame::Kind, sqlstate, upkeep::Upkeep};
use pgrx::{JsonB, pg_extern};

use crate::{
    catalog::{embedded::identity, lake, registry, relocation},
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
    if matches!(request, Upkeep::SetOwner { .. }) {
        identity::require().or_raise();
    }
    JsonB(session::with(|s| s.upkeep(&request, Interrupts::Serve)).or_raise())
}

#[pg_extern]
fn _erase_caches(uuid: &str) {
    session::ensure_connected().or_raise();
    session::with(|s| s.connection()?.call(Kind::Erase, Kind::Done, &uuid, Interrupts::Serve)).or_raise();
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
