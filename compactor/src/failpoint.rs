//! Failpoints for crash tests. The compactor pauses at the selected one until it is killed.

/// Set to one of the names below.
const VARIABLE: &str = "COLDFRONT_COMPACTOR_PAUSE_AT";

/// The failpoints are listed in the order in which the tasks reach them.
pub const PLANNED: &str = "planned";
pub const REWRITING: &str = "rewriting";
pub const REWRITTEN: &str = "rewritten";
pub const CLAIMED: &str = "claimed";
pub const PREPARED: &str = "prepared";
pub const COMMITTED: &str = "committed";
pub const EXPIRED: &str = "expired";
pub const REMOVING: &str = "removing";
pub const LISTED: &str = "listed";
pub const COPIED: &str = "copied";
pub const SWITCHED: &str = "switched";

pub async fn reach(name: &'static str) {
    coldfront_program::pause::at(VARIABLE, name).await;
}
