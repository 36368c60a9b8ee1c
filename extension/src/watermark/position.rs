//! WAL positions, by which the server that issued a token and its standbys honor it.

use coldfront_core::{sqlstate, watermark::Watermark};
use pgrx::{PgList, pg_sys};

use super::deadline::Deadline;
use crate::{
    error::{Error, Result},
    pg::{interrupts, xact},
};

/// Interval in milliseconds at which a standby's replay position is polled.
const POLL_MS: i64 = 2;

/// Waits until every new snapshot covers a token of this server or of its primary.
pub fn reach(required: &Watermark, deadline: &Deadline) -> Result<()> {
    loop {
        let (timeline, position) = reached();
        if required.timeline < timeline {
            check_timeline(required, timeline)?;
        }
        if required.timeline <= timeline && required.position <= position {
            return Ok(());
        }
        if !xact::is_on_standby() {
            return Err(lost("this server"));
        }
        if deadline.has_passed() {
            return Err(deadline.error(
                "this standby did not reach the watermark",
                format!("It has replayed up to {}, but {} is required.", lsn(position), lsn(required.position)),
                "Retry, read on the primary, or raise coldfront.watermark_timeout_ms.",
            ));
        }
        interrupts::serve();
        interrupts::wait_latch(POLL_MS);
    }
}

pub fn lost(server: &str) -> Error {
    Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        format!("coldfront: the watermark refers to a state that {server} does not have"),
        "The server was restored, or a standby was promoted before it received that state. \
         The transactions that the watermark covers may be lost. Reset coldfront.min_watermark.",
    )
}

/// Formats a WAL position as PostgreSQL does.
fn lsn(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff)
}

/// Rejects a token if the current timeline branched off from the token's timeline before its position.
pub fn check_timeline(required: &Watermark, timeline: u32) -> Result<()> {
    let contains = |(earlier, end): (u32, u64)| earlier == required.timeline && required.position <= end;
    if history(timeline).into_iter().any(contains) { Ok(()) } else { Err(lost("this server")) }
}

/// Returns the ancestors of a timeline, newest first, each with the position at which the next one branched off.
pub fn history(timeline: u32) -> Vec<(u32, u64)> {
    /// `TimeLineHistoryEntry` of `access/timeline.h`, which is not part of the generated bindings.
    #[repr(C)]
    struct Entry {
        timeline: u32,
        begin: u64,
        end: u64,
    }
    crate::pg::layouts::check_layout!(Entry {
        timeline: OFFSET_TimeLineHistoryEntry_tli,
        end: OFFSET_TimeLineHistoryEntry_end,
    });
    unsafe extern "C-unwind" {
        fn readTimeLineHistory(timeline: u32) -> *mut pg_sys::List;
    }
    // SAFETY: the list holds such entries, and the boundary turns an ERROR into an unwinding panic.
    unsafe {
        let list = PgList::<Entry>::from_pg(pg_sys::ffi::pg_guard_ffi_boundary(|| readTimeLineHistory(timeline)));
        list.iter_ptr().skip(1).map(|entry| ((*entry).timeline, (*entry).end)).collect()
    }
}

pub fn server() -> u64 {
    // SAFETY: the control file is in shared memory before any backend starts.
    unsafe { pg_sys::GetSystemIdentifier() }
}

/// Returns the current timeline and the WAL insert position or, on a standby, the replay position.
pub fn reached() -> (u32, u64) {
    let mut timeline = 0;
    // SAFETY: the output pointer is valid, and the insert position is read only outside recovery.
    unsafe {
        if xact::is_on_standby() {
            let position = pg_sys::GetXLogReplayRecPtr(&raw mut timeline);
            (timeline, position)
        } else {
            (pg_sys::GetWALInsertionTimeLine(), pg_sys::GetXLogInsertRecPtr())
        }
    }
}
