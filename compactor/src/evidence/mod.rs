//! The checks that precede each step that replaces or removes files. See `docs/internals/destructive-steps.md`.
//!
//! A step does not believe its own plan, counters or caches. It reads the catalog and the store again, and compares what
//! one file says with what another one says. A check that fails returns an error with SQLSTATE XX001, and the step does nothing.

pub mod counts;
pub mod removal;
pub mod rewrite;

use std::sync::Arc;

use coldfront_core::sqlstate;
use coldfront_lake::read::Reader;

use crate::error::Error;
use crate::work::Work;

/// The number of concurrent requests.
const CONCURRENCY: usize = 32;

const DAMAGE_HINT: &str =
    "Run coldfront-compactor verify --checksums, and restore or discard the files that it reports.";

fn unproven(work: &Work<'_>, problem: impl std::fmt::Display, hint: &str) -> Error {
    let problem = format!("the files of {} failed a check and were kept: {problem}", work.relation);
    Error::Stated { sqlstate: sqlstate::DATA_CORRUPTED, problem, hint: hint.to_owned() }
}

/// Returns a reader that bypasses the cache, which could hide a loss, or show what was meant to be written.
fn store_reader(work: &Work<'_>) -> Reader {
    Reader::uncached(Arc::clone(work.reader.io()))
}

/// Turns the error for a lost file into a failed check. Any other error says nothing about the table.
fn if_lost(work: &Work<'_>, error: impl Into<Error>) -> Error {
    match error.into() {
        Error::Lake(error) if error.is_lost() => unproven(work, error, DAMAGE_HINT),
        other => other,
    }
}
