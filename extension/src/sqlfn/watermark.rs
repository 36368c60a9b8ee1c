//! Functions that `sql/lake/watermarks.sql` binds.

use coldfront_core::{
    frame::Scope,
    ident::TableRef,
    sqlstate,
    watermark::{TableWatermark, Watermark},
};
use pgrx::{pg_extern, pg_sys};

use super::describe;
use crate::{
    catalog::{embedded, lake, table::Table},
    delta,
    engine::{
        session,
        version::{Served, Version},
    },
    error::{Error, OrRaise, Result},
    pg::{catalog, privilege, xact},
    txn::publication,
    watermark::{
        self,
        position::{check_timeline, reached, server},
    },
};

#[pg_extern]
fn last_watermark() -> Option<String> {
    delta::tokens::issue().or_raise().map(|mark| mark.to_string())
}

#[pg_extern]
fn watermark_covers(watermark: &str, other: &str) -> bool {
    let (watermark, other) = (parse(watermark).or_raise(), parse(other).or_raise());
    if watermark.server != other.server || watermark.server != server() {
        Error::refused(
            sqlstate::INVALID_PARAMETER,
            "coldfront: watermarks can be compared only on the server that issued them and its standbys",
            "Use SET coldfront.min_watermark, which works on any server.",
        )
        .raise();
    }
    let timeline = reached().0;
    for mark in [&watermark, &other] {
        if mark.timeline < timeline {
            check_timeline(mark, timeline).or_raise();
        }
    }
    watermark.position >= other.position
}

fn parse(text: &str) -> Result<Watermark> {
    text.parse().map_err(|why| Error::value(sqlstate::INVALID_PARAMETER, format!("coldfront: \"{text}\" {why}")))
}

/// Returns the registry entry of a relation. Requires the SELECT privilege.
fn readable_entry(relation: pg_sys::Oid) -> Table {
    let Some(entry) = Table::find(relation) else {
        Error::refused(
            sqlstate::UNDEFINED_TABLE,
            format!("coldfront: relation {} is not registered", catalog::qualified_name(relation)),
            "See coldfront.tiered_views.",
        )
        .raise();
    };
    privilege::require(relation, pg_sys::ACL_SELECT);
    entry
}

/// Returns a relation's Iceberg table and whether all writes go directly to it.
fn write_target(relation: pg_sys::Oid) -> (TableRef, bool) {
    let entry = readable_entry(relation);
    (entry.iceberg(), !entry.has_hot_table() && !entry.is_on_path_wal)
}

#[pg_extern]
fn head(relation: pg_sys::Oid) -> i64 {
    current_position(relation, false)
}

#[pg_extern]
fn head_from_catalog(relation: pg_sys::Oid) -> i64 {
    current_position(relation, true)
}

/// Returns a table's current Iceberg sequence number, or the WAL position. With `fresh`, cached metadata is bypassed,
/// and a standby includes WAL that it has received but not replayed.
fn current_position(relation: pg_sys::Oid, fresh: bool) -> i64 {
    let (table, is_direct) = write_target(relation);
    if is_direct && !embedded::is_used() {
        lake::require_configured().or_raise();
        session::ensure_connected().or_raise();
        return session::with(|s| s.table_stats(&table, fresh)).or_raise().sequence;
    }
    let position = reached().1;
    if fresh && xact::is_on_standby() {
        return position.max(received()) as i64;
    }
    position as i64
}

/// Returns the WAL position up to which a standby has received and flushed data.
fn received() -> u64 {
    // SAFETY: reads the server's state; both out-pointers may be null.
    unsafe { pg_sys::GetWalRcvFlushRecPtr(std::ptr::null_mut(), std::ptr::null_mut()) }
}

/// Like `head`, for the state that the session last read. Returns NULL if it has not read the relation.
#[pg_extern]
fn served_watermark(relation: pg_sys::Oid) -> Option<i64> {
    let (table, is_direct) = write_target(relation);
    let served = last_read(&table)?;
    Some(if is_direct && !embedded::is_used() { served_sequence(&served).or_raise() } else { served.position as i64 })
}

fn last_read(table: &TableRef) -> Option<Served> {
    session::with(|s| s.served.iter().find(|served| served.table == *table).cloned())
}

fn served_sequence(Served { table, version, .. }: &Served) -> Result<i64> {
    session::ensure_connected()?;
    match version {
        Version::Head => session::with(|s| s.served_sequence(table)),
        Version::At(id) => session::with(|s| s.snapshot_stats(table, *id)).map(|stats| stats.sequence),
        Version::Empty => Ok(0),
    }
}

#[pg_extern]
fn table_head(relation: pg_sys::Oid) -> i64 {
    watermark_at(readable_entry(relation).iceberg(), None).or_raise()
}

#[pg_extern]
fn served_table_watermark(relation: pg_sys::Oid) -> Option<i64> {
    let served = last_read(&readable_entry(relation).iceberg())?;
    let sequence = served_sequence(&served).or_raise();
    Some(watermark_at(served.table, Some(sequence)).or_raise())
}

/// Returns the table watermark of a sequence number, or else of the state that a new read would see.
fn watermark_at(table: TableRef, sequence: Option<i64>) -> Result<i64> {
    if session::with(|s| s.txn.has_created(&table)) {
        return Ok(0);
    }
    let found = watermark::lake::progress(&table, false)?;
    let (mut epoch, sequence) = (found.head.epoch, sequence.unwrap_or(found.visible));
    // With the current epoch, an old state would seem to cover the later writes of its own epoch.
    if epoch > 0 && sequence < found.head.sequence {
        let properties = describe::request(table, Scope::Read(0))?.properties;
        let start = |epoch| properties.get(&watermark::lake::epoch_start_property(epoch))?.parse::<i64>().ok();
        while start(epoch).is_some_and(|start| sequence < start) {
            epoch -= 1;
        }
    }
    Ok(TableWatermark { epoch, sequence }.number())
}

#[pg_extern]
fn _reach_watermark() {
    if watermark::must_wait() {
        watermark::await_minimum().or_raise();
    }
}

#[pg_extern]
fn table_watermark(relation: pg_sys::Oid) -> i64 {
    let entry = readable_entry(relation);
    let table = entry.iceberg();
    if session::with(|s| s.txn.has_created(&table)) {
        return 0;
    }
    if let Some(delta) = delta::of(entry.cold()).filter(|delta| !xact::is_on_standby() && delta::has_rows(*delta)) {
        if session::with(|s| s.txn.row_locks().contains(&table) || s.txn.holds_lock(&table)) {
            Error::refused(
                sqlstate::ACTIVE_SQL_TRANSACTION,
                format!(
                    "coldfront: cannot drain {}, because this transaction has changed or locked rows",
                    entry.relation()
                ),
                "Call coldfront.table_watermark() after COMMIT.",
            )
            .raise();
        }
        delta::commit_wait::await_drain(delta, &entry.relation()).or_raise();
    }
    publication::publish_pending(&table).or_raise();
    watermark::lake::progress(&table, true).or_raise().head.number()
}

#[pg_extern]
fn _at_least_number(relation: pg_sys::Oid, number: i64) {
    let entry = readable_entry(relation);
    if number < 0 {
        Error::value(
            sqlstate::INVALID_PARAMETER,
            format!("coldfront: {number} is not a watermark of {}", entry.relation()),
        )
        .raise();
    }
    let table = entry.iceberg();
    if number > 0 || !session::with(|s| s.txn.has_created(&table)) {
        watermark::lake::reach_number(&table, &entry.relation(), TableWatermark::of_number(number)).or_raise();
    }
}
