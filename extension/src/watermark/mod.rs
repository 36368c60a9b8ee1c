//! Watermarks: how new the state is that a server knows, and that a session has been shown; and reads that ask for one.
//!
//! * A **token** ([`Watermark`]) stands for a position in PostgreSQL's WAL. On the server itself each later snapshot has all
//!   that came before it. A standby waits until it has replayed that far, before the statement's snapshot is taken. Another
//!   server can only be sure of what was in the lake when the token was made, so it discards its cached table metadata.
//! * A **number** tells people how far one relation has come: for one that is written to the lake of another catalog at once,
//!   the sequence number of its Iceberg table; otherwise the position in the WAL.

pub mod standby;

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use coldfront_core::{ident::TableRef, sqlstate, watermark::Watermark};
use pgrx::pg_sys;

use crate::{
    engine::{
        session,
        table_context::refresh_heads,
        version::{Served, Version},
    },
    error::{Error, Result},
    gucs,
    pg::{interrupts, xact},
};

/// Milliseconds between two looks at how far a standby is.
const PAUSE_MS: i64 = 2;

thread_local! {
    /// The session has committed rows that were not in the lake by then.
    static IS_AHEAD_OF_LAKE: Cell<bool> = const { Cell::new(false) };
}

/// Whether [`reach_wanted`] has to be called before a statement.
pub fn is_wanted() -> bool {
    gucs::is_min_watermark_pending() && xact::may_work()
}

/// Waits until the server has the state that `coldfront.min_watermark` names. Returns whether a snapshot that was taken already
/// may be too old for it.
///
/// # Errors
/// 57014 if that takes too long; 40001 if the transaction has its one snapshot already.
pub fn reach_wanted() -> Result<bool> {
    let mut is_too_late = xact::is_on_standby() && xact::has_its_snapshot();
    if let Ok(wanted) = gucs::min_watermark().parse::<Watermark>() {
        reach(&wanted)?;
        refresh_heads();
        // At REPEATABLE READ, a table keeps the state in which the transaction first read it.
        is_too_late |= wanted.server != server() && session::with(|s| s.txn.has_pinned_heads());
    }
    gucs::mark_min_watermark_reached();
    if is_too_late {
        return Err(Error::refused(
            sqlstate::SERIALIZATION_FAILURE,
            "coldfront: the transaction's snapshot may be older than coldfront.min_watermark",
            "Retry the transaction. SET LOCAL coldfront.min_watermark has to come before its first query.",
        ));
    }
    Ok(xact::is_on_standby())
}

/// Waits until each new snapshot has what a token stands for.
fn reach(wanted: &Watermark) -> Result<()> {
    if wanted.server != server() {
        return match wanted.is_in_lake {
            true => Ok(()),
            false => Err(Error::refused(
                sqlstate::NOT_IN_PREREQUISITE_STATE,
                "coldfront: the watermark is another server's, and rows that it stands for were not in the lake yet",
                "Write with coldfront.commit_wait = 'lake' there; or read on that server or a standby of it.",
            )),
        };
    }
    let began = Instant::now();
    loop {
        let (timeline, position) = reached();
        if wanted.timeline < timeline {
            refuse_other_past(wanted, timeline)?;
        }
        if wanted.timeline <= timeline && wanted.position <= position {
            return Ok(());
        }
        if !xact::is_on_standby() {
            return Err(lost());
        }
        let limit = gucs::watermark_timeout();
        if began.elapsed() >= limit {
            return Err(timed_out(wanted.position, position, limit));
        }
        interrupts::serve();
        interrupts::wait_latch(PAUSE_MS);
    }
}

fn timed_out(wanted: u64, reached: u64, limit: Duration) -> Error {
    Error::Refused {
        sqlstate: sqlstate::QUERY_CANCELED,
        message: format!("coldfront: this standby did not reach the watermark within {} ms", limit.as_millis()),
        detail: Some(format!("It has replayed up to {}, and {} is wanted.", lsn(reached), lsn(wanted))),
        hint: Some("Retry, read on the primary, or raise coldfront.watermark_timeout_ms.".into()),
    }
}

fn lost() -> Error {
    Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        "coldfront: the watermark is of a state that this server does not have",
        "The server was restored, or a standby took over that had not received it. What the token stands for may be lost; reset coldfront.min_watermark.",
    )
}

/// As PostgreSQL writes a position.
fn lsn(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff)
}

/// Refuses a token of a timeline that the present one has left before that position.
pub fn refuse_other_past(wanted: &Watermark, timeline: u32) -> Result<()> {
    unsafe extern "C-unwind" {
        /// `access/timeline.h`; not part of the generated bindings.
        fn readTimeLineHistory(timeline: u32) -> *mut pg_sys::List;
        fn tliOfPointInHistory(position: u64, history: *mut pg_sys::List) -> u32;
    }
    // SAFETY: the server has the history of its own timeline; the boundary turns an ERROR into an unwinding panic. The
    // position is the end of a record, so the byte before it counts.
    let owner = unsafe {
        pg_sys::ffi::pg_guard_ffi_boundary(|| tliOfPointInHistory(wanted.position - 1, readTimeLineHistory(timeline)))
    };
    if owner == wanted.timeline { Ok(()) } else { Err(lost()) }
}

pub fn server() -> u64 {
    // SAFETY: reads the server's state.
    unsafe { pg_sys::GetSystemIdentifier() }
}

/// Timeline and position up to which the server has everything.
pub fn reached() -> (u32, u64) {
    let mut timeline = 0;
    // SAFETY: reads the server's state; the out-pointer is valid.
    unsafe {
        if xact::is_on_standby() {
            let position = pg_sys::GetXLogReplayRecPtr(&raw mut timeline);
            (timeline, position)
        } else {
            (pg_sys::GetWALInsertionTimeLine(), pg_sys::GetXLogInsertRecPtr())
        }
    }
}

/// A token for all that the session's last committed transaction wrote; None if it has written nothing.
pub fn last() -> Option<Watermark> {
    // SAFETY: a plain read of process-local state.
    let position = unsafe { pg_sys::XactLastCommitEnd };
    // A standby writes nothing.
    (position != 0 && !xact::is_on_standby()).then(|| Watermark {
        server: server(),
        timeline: reached().0,
        position,
        is_in_lake: !IS_AHEAD_OF_LAKE.get(),
    })
}

/// The session has committed rows that PostgreSQL alone has.
pub fn left_lake_behind() {
    IS_AHEAD_OF_LAKE.set(true);
}

/// The lake has everything that the session has committed.
pub fn reached_lake() {
    IS_AHEAD_OF_LAKE.set(false);
}

/// Notes in which state a statement reads a table.
pub fn served(table: &TableRef, version: Version) {
    let position = reached().1;
    session::with(|s| {
        s.served.retain(|served| served.table != *table);
        s.served.push(Served { table: table.clone(), version, position });
    });
}
