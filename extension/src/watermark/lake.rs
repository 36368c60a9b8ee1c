//! Waits until reads of a table in the lake satisfy a watermark.
//!
//! A wait has two steps. First the catalog must have the rows. Then this server must show the catalog's state of that
//! moment, which it does not while it lacks an earlier commit of its own database, as a lagging standby does.

use std::time::Duration;

use coldfront_core::{
    commit::Protocol,
    ident::TableRef,
    sqlstate,
    watermark::{Coverage, EPOCH_PROPERTY, Need, Probe, Progress, TableHash, TableWatermark, Watermark},
};
use pgrx::Spi;

use super::{
    deadline::{Deadline, too_late},
    peer::Peer,
    position,
};
use crate::{
    catalog::{embedded, lake, registry, sightings},
    engine::{session, table_source},
    error::{Error, Result},
    pg::{handles::Snapshot, interrupts, privilege, xact},
    txn::publication,
};

/// The pause between two requests to the catalog grows from the first value to the second.
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(200);

/// A table of a token that reads do not show yet.
struct Awaited {
    hash: TableHash,
    need: Need,
    /// Unknown until the table's definition has arrived from a peer.
    table: Option<TableRef>,
    /// The table's state when the catalog was first seen to meet the need.
    target: Option<TableWatermark>,
}

/// Names the table property that has the last sequence number before an epoch.
pub fn epoch_start_property(epoch: i64) -> String {
    format!("{EPOCH_PROPERTY}.{epoch}.after")
}

/// Returns a table's progress for a snapshot taken now.
pub fn progress(table: &TableRef, is_fresh: bool) -> Result<Progress> {
    probe(table, None, is_fresh, None)
}

fn probe(table: &TableRef, snapshot: Option<Snapshot<'_>>, is_fresh: bool, joint: Option<u64>) -> Result<Progress> {
    lake::require_configured()?;
    session::ensure_connected()?;
    session::with(|s| s.send_latest_context(std::slice::from_ref(table)))?;
    let source = table_source::source(table, snapshot)?;
    let probe = Probe { table: table.clone(), source, is_fresh, joint };
    let found: Progress = publication::call(&Protocol::Progress(Box::new(probe)))?;
    sightings::note(table, || Ok(found.visible))?;
    Ok(found)
}

/// Whether the snapshot of a REPEATABLE READ transaction, which must be active, shows a state of a table.
fn is_in_snapshot(table: &TableRef, target: TableWatermark) -> Result<bool> {
    Ok(Snapshot::with_active(|snapshot| probe(table, snapshot, false, None))?.visible >= target.sequence)
}

/// Waits for the rows of another server's token. `is_pinned` says that the transaction keeps its snapshot, in which case
/// the result is false if that misses them.
pub fn reach_token(token: &Watermark, is_pinned: bool, deadline: &Deadline) -> Result<bool> {
    let Some(writes) = token.writes.as_ref().filter(|_| registry::exists() && !embedded::is_used()) else {
        return if token.is_in_lake || token.server == position::server() { Ok(true) } else { Err(unreachable_rows()) };
    };
    let new = |&(hash, need)| Awaited { hash, need, table: None, target: None };
    let mut awaited: Vec<Awaited> = writes.tables.iter().map(new).collect();
    let (mut peer, mut pause) = (Peer::find(writes.node)?, Duration::ZERO);
    loop {
        if awaited.iter().any(|entry| entry.table.is_none()) {
            find_tables(&mut awaited, peer.is_some())?;
        }
        let mut behind = Vec::new();
        for mut entry in awaited {
            match (entry.advance(token, !pause.is_zero()), entry.table.as_ref(), entry.target) {
                // The table has been dropped since.
                (Err(error), ..) if error.sqlstate() == sqlstate::UNDEFINED_TABLE => {}
                (Err(error), ..) => return Err(error),
                (Ok(true), Some(table), Some(target)) if is_pinned && !is_in_snapshot(table, target)? => {
                    return Ok(false);
                }
                (Ok(true), ..) => {}
                (Ok(false), None, _) if is_pinned => return Ok(false),
                (Ok(false), ..) => behind.push(entry),
            }
        }
        awaited = behind;
        let Some(first) = awaited.first() else { return Ok(true) };
        if deadline.has_passed() {
            return Err(first.timed_out(peer.as_ref(), deadline));
        }
        pause = next_pause(pause);
        let needs_drain = |entry: &&Awaited| matches!(entry.need, Need::Drain { .. }) && entry.target.is_none();
        let undrained: Vec<_> = awaited.iter().filter(needs_drain).filter_map(|entry| entry.table.as_ref()).collect();
        let is_locked =
            |table: &TableRef| session::with(|s| s.txn.holds_lock(table) || s.txn.row_locks().contains(table));
        if let Some(table) = undrained.iter().find(|table| peer.is_some() && is_locked(table)) {
            return Err(Error::refused(
                sqlstate::ACTIVE_SQL_TRANSACTION,
                format!(
                    "coldfront: the watermark needs a drain of {}.{} on another server, which this transaction's write lock blocks",
                    table.namespace, table.name
                ),
                "Set the watermark before the transaction changes or locks rows of the table.",
            ));
        }
        if !peer.as_mut().is_some_and(|peer| peer.ask(&undrained, pause)) {
            sleep(pause);
        }
    }
}

/// Waits until reads of a table show a watermark of that table. No request is made if the cached state suffices.
pub fn reach_number(table: &TableRef, relation: &str, target: TableWatermark) -> Result<()> {
    let (deadline, mut pause) = (Deadline::start(), Duration::ZERO);
    // Format version 1 has no sequence numbers, so a cached state proves nothing.
    let mut is_fresh = target.sequence == 0;
    loop {
        let found = progress(table, is_fresh)?;
        let shown = TableWatermark { sequence: found.visible, ..found.head };
        if shown.covers(target) {
            break;
        }
        if is_fresh {
            if deadline.has_passed() {
                return Err(deadline.error(
                    &format!("{relation} did not reach watermark {}", target.number()),
                    format!("This server shows it at watermark {}.", shown.number()),
                    "Pass a result of coldfront.table_watermark(), table_head() or served_table_watermark() for the \
                     same table, and not one of head(). On a standby that lags, retry, or raise \
                     coldfront.watermark_timeout_ms.",
                ));
            }
            pause = next_pause(pause);
            sleep(pause);
        }
        is_fresh = true;
    }
    let has_read = session::with(|s| s.txn.head_of(table).is_some());
    if xact::has_transaction_snapshot() && (has_read || !is_in_snapshot(table, target)?) {
        return Err(too_late());
    }
    Ok(())
}

fn next_pause(pause: Duration) -> Duration {
    (pause * 5 / 4).clamp(POLL_MIN, POLL_MAX)
}

fn sleep(pause: Duration) {
    interrupts::wait_for_drain(pause.as_millis() as i64);
    interrupts::serve();
}

/// Looks up the tables' names, and removes those that this database cannot read. It learns of all tables of a peer.
fn find_tables(awaited: &mut Vec<Awaited>, is_peer: bool) -> Result<()> {
    let read = || {
        Spi::connect(|client| {
            let rows = client.select(include_str!("../../sql/query/known_tables.sql"), None, &[])?;
            rows.map(|row| Ok((row.get::<String>(1)?.unwrap_or_default(), row.get(2)? == Some(true)))).collect()
        })
    };
    // Each look needs a new snapshot.
    let known: pgrx::spi::Result<Vec<_>> = privilege::as_bootstrap_superuser(|| xact::with_snapshot(read));
    let unreadable =
        |cause| Error::value(sqlstate::INTERNAL, format!("coldfront: could not read the registry: {cause}"));
    let known = known.map_err(unreadable)?;
    let known: Vec<_> = known.iter().map(|(name, exists)| (registry::parse_table_ref(name), *exists)).collect();
    awaited.retain_mut(|entry| match known.iter().find(|(table, _)| TableHash::of(table) == entry.hash) {
        Some((table, exists)) => {
            entry.table = Some(table.clone());
            *exists
        }
        None => is_peer,
    });
    Ok(())
}

impl Awaited {
    /// Looks at the table once, and returns whether reads show the token's rows.
    fn advance(&mut self, token: &Watermark, is_retry: bool) -> Result<bool> {
        let Some(table) = &self.table else { return Ok(false) };
        let joint = if let Need::Commit { joint, .. } = self.need { Some(joint) } else { None };
        // The caller has invalidated the cache before the first look.
        let found = probe(table, None, is_retry, joint)?;
        if self.target.is_none() {
            match found.coverage(token, self.need) {
                Coverage::Covered => self.target = Some(found.head),
                Coverage::Behind => {}
                Coverage::Lost => return Err(position::lost("the server that issued it")),
            }
        }
        Ok(self.target.is_some_and(|target| found.visible >= target.sequence))
    }

    fn timed_out(&self, peer: Option<&Peer>, deadline: &Deadline) -> Error {
        let detail = match (&self.table, self.target, self.need, peer) {
            (None, ..) => "Its definition has not arrived from the server that issued the watermark.".into(),
            (_, Some(_), ..) => {
                "The lake has the rows, but this server lacks an earlier commit of its own database.".into()
            }
            (_, _, Need::Commit { .. }, _) => {
                "The server that issued the watermark has not published its commit.".into()
            }
            (.., Some(peer)) => peer.describe(),
            (.., None) => {
                "The server that has the rows is not a mesh peer, so it drains them on its own schedule.".into()
            }
        };
        let table = self.table.as_ref().map_or("a table".into(), |table| format!("{}.{}", table.namespace, table.name));
        let hint = "Retry, read on the server that issued the watermark, or raise coldfront.watermark_timeout_ms.";
        deadline.error(&format!("{table} did not reach the watermark"), detail, hint)
    }
}

fn unreachable_rows() -> Error {
    Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        "coldfront: the watermark was issued by another server and covers rows that were not in the lake yet",
        "Read on that server or one of its standbys. Other servers can wait for such rows only if both use a REST \
         catalog.",
    )
}
