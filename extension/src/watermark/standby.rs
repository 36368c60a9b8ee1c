//! Which state of a table in the lake a session on a standby reads.
//!
//! The lake shows a commit at once, and PostgreSQL when it has been replayed. In between, snapshots of a standby may miss the
//! transaction and name the state from before it, which a session that has seen the newer one must not be shown again.

use coldfront_core::ident::TableRef;

use crate::{
    engine::{session, version::Version},
    error::Result,
    pg::xact,
};

/// The state to read, where `fitting` tells the one that belongs to the statement's snapshot as far as is known.
pub fn state(table: &TableRef, fitting: impl Fn() -> Result<Version>) -> Result<Version> {
    let version = fitting()?;
    if !xact::is_on_standby() || xact::uses_transaction_snapshot() {
        return Ok(version);
    }
    session::ensure_connected()?;
    let older = match version {
        Version::Head => {
            let head = session::with(|s| s.table_stats(table, true))?.snapshot;
            // The transaction that made it may be known by now.
            match fitting()? {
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
