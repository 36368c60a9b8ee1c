//! Automatic maintenance. Every `coldfront.maintenance_naptime`, a worker visits each database in turn, refreshes its
//! rollups, runs the archiver and the compactor if they are due, and logs files that have not gone through the WAL.

use pgrx::Spi;

use super::{
    attempt::try_transaction,
    is_shutting_down, login,
    long_pass::{self, Stage},
    metrics, program, rollups,
};
use crate::{
    catalog::installation,
    gucs::maintenance::is_enabled,
    pg::deadline::{Share, watch},
};

/// Each program, the query that has a row if it is due, and the statement that records that it could not run.
const PROGRAMS: [(Stage, &str, &str, &str); 2] = [
    (Stage::Archiver, "archiver", "SELECT 1 FROM coldfront._due_passes()", "SELECT coldfront._fail_due_passes($1)"),
    (
        Stage::Compactor,
        "compactor",
        "SELECT 1 FROM coldfront._due_maintenance()",
        "SELECT coldfront._fail_due_maintenance($1)",
    ),
];

pub fn run() {
    watch::share(Share::Maintenance);
    if let Err(cause) = maintain(long_pass::begin()) {
        pgrx::warning!("coldfront: automatic maintenance failed: {cause}");
    }
}

fn maintain(first: Stage) -> Result<(), String> {
    let ask = |query: &'static str| {
        try_transaction(move || Spi::connect(|client| Ok(!client.select(query, Some(1), &[])?.is_empty())))
    };
    if !try_transaction(|| Ok(installation::is_current()))? {
        return Ok(());
    }
    // A crash may have interrupted the previous run.
    try_transaction(login::close_if_abandoned)?;
    let refreshed = if first == Stage::Rollups { long_pass::while_refreshing(rollups::refresh_all) } else { Ok(true) };
    watch::share(Share::Brief);
    if refreshed == Ok(false) {
        return Ok(());
    }
    let mut outcome = refreshed.map(drop);
    for (stage, name, due, record_failure) in PROGRAMS {
        if stage >= first
            && !is_shutting_down()
            && !long_pass::has_replacement()
            && ask(due)?
            && let Err(cause) = program::run(name, is_enabled)
        {
            metrics::count_failure(name);
            try_transaction(|| Spi::run_with_args(record_failure, &[cause.as_str().into()]))?;
            outcome = Err(cause);
        }
    }
    // Each step is short, because it keeps VACUUM from removing dead rows, and the other databases are waiting.
    if !is_shutting_down() && ask("SELECT 1 FROM coldfront.unlogged_directory")? {
        try_transaction(|| Spi::run("SELECT coldfront._log_some()"))?;
    }
    outcome
}
