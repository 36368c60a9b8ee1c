//! Chooses the state of a cold table that a session on a standby reads, so that reads are monotonic.
//!
//! A commit is visible in the lake immediately, but on a standby only after replay. In between, a standby's snapshot
//! can map to the state before the commit, and a session that has already seen the newer state must not go back to it.

use coldfront_core::ident::TableRef;

use crate::{
    engine::{session, version::Version},
    error::Result,
    pg::xact,
};

/// Returns the state to read. `matching` returns the state that is currently known to match the statement's snapshot.
pub fn state(table: &TableRef, matching: impl Fn() -> Result<Version>) -> Result<Version> {
    let version = matching()?;
    if !xact::is_on_standby() || xact::uses_transaction_snapshot() {
        return Ok(version);
    }
    session::ensure_connected()?;
    let older = match version {
        Version::Head => {
            let head = session::with(|s| s.table_stats(table, true))?.snapshot;
            // The record of the transaction that committed this state may have been replayed by now.
            match matching()? {
                Version::Head => return Ok(Version::of_snapshot(head)),
                older => older,
            }
        }
        older => older,
    };
    let Some(seen @ Version::At(id)) = session::with(|s| s.served_version(table)) else { return Ok(older) };
    let seen_state = session::with(|s| s.snapshot_stats(table, id))?;
    let is_seen_newer = seen_state.has
        && match older {
            Version::At(id) => session::with(|s| s.snapshot_stats(table, id))?.sequence < seen_state.sequence,
            Version::Head | Version::Empty => true,
        };
    Ok(if is_seen_newer { seen } else { older })
}
