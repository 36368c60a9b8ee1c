//! Timeouts for the steps of a commit. A caller must wait longer than the step that it waits for, so each timeout is
//! derived from those nested inside it.
//!
//! A COMMIT passes from the session through DuckDB and the gateway to the catalog. DuckDB treats a late response as a
//! failure, so the gateway responds before DuckDB times out. The session waits until the gateway knows the outcome or
//! gives up. Staged files are removed only when no request can still be in flight.

use std::time::Duration;

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// DuckDB's own request timeout. Its error does not say which service failed.
const DUCKDB_TIMEOUT: Duration = seconds(30);
/// An allowance for delays between two steps on a busy machine.
const MARGIN: Duration = seconds(5);

/// How long the catalog may take to begin a response, and how long the gateway lets DuckDB wait for a commit.
pub const ANSWER_LIMIT: Duration = DUCKDB_TIMEOUT.saturating_sub(MARGIN);

/// How long the gateway may spend sending a commit, including retries.
pub const SEND_LIMIT: Duration = seconds(120);
/// How long each attempt to read back the tables of a commit may take.
pub const READ_BACK_LIMIT: Duration = seconds(20);
/// The delay before the gateway retries a commit or a read-back.
pub const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// How long a session waits for the gateway to determine the outcome of a commit.
pub const SETTLE_LIMIT: Duration =
    SEND_LIMIT.saturating_add(ROUND_PAUSE).saturating_add(READ_BACK_LIMIT).saturating_add(MARGIN);
/// How long the session then polls the catalog itself.
pub const ASK_LIMIT: Duration = seconds(10);
/// The interval between two such polls.
pub const ASK_PAUSE: Duration = Duration::from_millis(500);

/// The interval between attempts to remove staged files.
pub const RETRY: Duration = seconds(15);
/// How long a commit may still be applied after it was last sent. The gateway may wait [`SEND_LIMIT`] for the response,
/// and a catalog may continue after its client has disconnected.
pub const ARRIVAL_LIMIT: Duration = SEND_LIMIT.saturating_add(seconds(60));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_timeout_exceeds_those_nested_in_it() {
        assert!(ANSWER_LIMIT < DUCKDB_TIMEOUT);
        assert!(ANSWER_LIMIT < SEND_LIMIT, "there is time to send a commit again");
        // The last attempt starts within SEND_LIMIT and may overrun it by one pause. One read-back may follow.
        assert!(SEND_LIMIT + ROUND_PAUSE + READ_BACK_LIMIT < SETTLE_LIMIT);
        assert!(ROUND_PAUSE < READ_BACK_LIMIT && ASK_PAUSE < ASK_LIMIT);
        assert!(SEND_LIMIT < ARRIVAL_LIMIT, "nothing is removed while an answer may still come");
    }
}
