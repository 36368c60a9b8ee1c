//! Failpoints for crash tests. The archiver pauses at the selected one until it is killed.

/// Set to one of the names below.
const VARIABLE: &str = "COLDFRONT_ARCHIVER_PAUSE_AT";

/// The failpoints are listed in the order in which a pass reaches them.
pub const PREPARED: &str = "prepared";
pub const CONVERTING: &str = "converting";
pub const OPENED: &str = "opened";
pub const WATCHED: &str = "watched";
pub const PURGED: &str = "purged";
pub const EXPORTING: &str = "exporting";
pub const APPENDING: &str = "appending";
pub const APPENDED: &str = "appended";
pub const EXPORTED: &str = "exported";
pub const REPLAYED: &str = "replayed";
pub const VERIFYING: &str = "verifying";
pub const VERIFIED: &str = "verified";
pub const LOCKED: &str = "locked";
pub const FLIPPED: &str = "flipped";
pub const CUT_OVER: &str = "cut_over";
pub const DROPPING: &str = "dropping";
pub const DROPPED: &str = "dropped";
/// These belong to a pass over a table that is tiered by rows. Each is reached before its step commits.
pub const ADVANCING: &str = "advancing";
pub const MOVING: &str = "moving";
pub const PACKING: &str = "packing";
pub const COPYING: &str = "copying";
pub const REPLACING: &str = "replacing";
pub const REINDEXING: &str = "reindexing";
/// These belong to the command `restore`, and to a pass that brings rows back for a longer hot period.
pub const RESTORING: &str = "restoring";
pub const RESTORED: &str = "restored";

pub async fn reach(name: &'static str) {
    coldfront_program::pause::at(VARIABLE, name).await;
}
