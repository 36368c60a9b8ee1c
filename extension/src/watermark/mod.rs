//! Makes reads wait for a watermark. See `docs/internals/watermarks.md`.
//!
//! The server that issued a token and its standbys compare its WAL [`position`]. Any other server waits until the
//! [`lake`] has the token's rows, and asks the [`peer`] that holds them for a drain. `delta::tokens` issues the tokens.

mod deadline;
pub mod lake;
mod peer;
pub mod position;

use std::cell::{Cell, RefCell};

use coldfront_core::{ident::TableRef, watermark::Watermark};
use pgrx::pg_sys;

use crate::{
    catalog::{embedded, sightings},
    engine::{
        session,
        table_context::refresh_heads,
        version::{Served, Version},
    },
    error::{OrRaise, Result},
    gucs,
    pg::{process, xact},
};
use deadline::too_late;

pub use deadline::Deadline;

thread_local! {
    /// Whether the session is waiting. The wait runs SQL, whose statements must not wait again.
    static IS_WAITING: Cell<bool> = const { Cell::new(false) };
    /// The last value of `coldfront.min_watermark` for which the lake was checked. The end of a transaction or a
    /// rollback often assigns it again.
    static COVERED: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Returns this database's OID and this server's node number, which is zero if it has none.
pub fn database_and_node() -> (u32, u32) {
    (process::database().to_u32(), gucs::node().map_or(0, |node| node.number() as u32))
}

/// Whether [`await_minimum`] has to be called before a statement.
pub fn must_wait() -> bool {
    gucs::is_min_watermark_pending() && !IS_WAITING.get() && xact::can_use_engine()
}

/// Waits until the server has reached `coldfront.min_watermark`. Returns whether an existing snapshot may be too old.
///
/// # Errors
/// 57014 on timeout; 40001 if the transaction snapshot is too old; 55000 if a transaction was lost.
pub fn await_minimum() -> Result<bool> {
    let (text, deadline) = (gucs::min_watermark(), Deadline::start());
    let mut is_too_late = xact::is_on_standby() && xact::has_transaction_snapshot();
    let mut has_used_lake = false;
    for token in Watermark::parse_list(&text).unwrap_or_default() {
        let is_own_server = is_of_this_server(&token)?;
        if is_own_server {
            position::reach(&token, &deadline)?;
        }
        refresh_heads();
        let is_own_database = token.writes.as_ref().is_none_or(|writes| writes.database == database_and_node().0);
        if (is_own_server && (is_own_database || embedded::is_used())) || COVERED.with_borrow(|last| *last == text) {
            continue;
        }
        has_used_lake = true;
        // At REPEATABLE READ, a table keeps the state in which the transaction first read it.
        is_too_late |= session::with(|s| s.txn.has_pinned_heads());
        let is_pinned = xact::has_transaction_snapshot();
        is_too_late |= !with_sql(|| lake::reach_token(&token, is_pinned, &deadline))?;
    }
    gucs::mark_min_watermark_reached();
    if is_too_late {
        return Err(too_late());
    }
    COVERED.set(text);
    Ok(xact::is_on_standby() || (has_used_lake && !xact::uses_transaction_snapshot()))
}

/// Whether a token's position refers to this server's WAL. Members of a mesh may have begun as copies of one server.
fn is_of_this_server(token: &Watermark) -> Result<bool> {
    let (node, own) = (token.writes.as_ref().map_or(0, |writes| writes.node), database_and_node().1);
    Ok(token.server == position::server()
        && (node == 0 || node == own || (xact::is_on_standby() && with_sql(|| peer::Peer::find(node))?.is_none())))
}

/// Runs a part of the wait that uses SQL. If the transaction has no snapshot yet, it gets none: its snapshot must be
/// taken after the wait, and it may still choose its isolation level.
fn with_sql<T>(f: impl FnOnce() -> T) -> T {
    struct Restore {
        had_snapshot: bool,
    }
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_WAITING.set(false);
            // SAFETY: at READ COMMITTED the flag only records that a snapshot was taken, and `f` has released those.
            unsafe { pg_sys::FirstSnapshotSet = self.had_snapshot };
        }
    }
    let restore = Restore { had_snapshot: xact::has_taken_snapshot() };
    IS_WAITING.set(true);
    if restore.had_snapshot { xact::with_snapshot(f) } else { xact::as_read_committed(|| xact::with_snapshot(f)) }
}

/// Notes in which state a statement reads a table, with its sequence number if that is known.
pub fn served(table: &TableRef, version: Version, sequence: Option<i64>) {
    sightings::note(table, || sequence.map_or_else(|| session::with(|s| s.served_sequence(table)), Ok)).or_raise();
    let position = position::reached().1;
    session::with(|s| {
        s.served.retain(|served| served.table != *table);
        s.served.push(Served { table: table.clone(), version, position });
    });
}
