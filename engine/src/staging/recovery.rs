//! Processes journals that outlived their transaction because the engine was killed or the object store was down.

use std::path::Path;
use std::time::{Duration, SystemTime};

use coldfront_lake::rest::SEND_LIMIT;

use super::remove::remove_staged;
use super::verdict::{self, Verdict};
use crate::findings;
use crate::instance::Instance;
use crate::journal::{self, Entries};

/// How long the removal of one transaction's objects may take.
const REMOVE_LIMIT: Duration = Duration::from_secs(120);
/// The interval between attempts to remove staged files.
pub const RETRY: Duration = Duration::from_secs(15);
/// How long a commit may still be applied after it was last sent. A catalog may continue after its client has given up.
const ARRIVAL_LIMIT: Duration = SEND_LIMIT.saturating_add(Duration::from_secs(60));

/// Processes the left-over journals of the instance's lake. Those that cannot be resolved yet are retried later.
pub fn recover(instance: &Instance) {
    for (path, entries) in instance.journals.take_left_over(&(&instance.lake).into()) {
        if settle(instance, &path, &entries) {
            journal::forget(&path);
        } else {
            instance.journals.leave(path, RETRY);
        }
    }
}

/// True if the journal is not needed any more.
fn settle(instance: &Instance, path: &Path, entries: &Entries) -> bool {
    if entries.committing {
        if instance.lake.is_embedded() {
            // Only PostgreSQL knows the outcome.
            return true;
        }
        let Some(lake) = instance.catalog() else { return false };
        match verdict::ask(lake, entries) {
            Verdict::Committed => {
                tracing::info!(path = %path.display(), "an interrupted commit had been applied; keeping its objects");
                return true;
            }
            Verdict::NotCommitted if age(path) >= ARRIVAL_LIMIT => {}
            Verdict::NotCommitted => return false,
            Verdict::Untraceable(why) => {
                tracing::warn!(path = %path.display(), why, objects = entries.objects.len(), "could not determine whether an interrupted commit was applied; its objects are left to the compactor");
                return true;
            }
            Verdict::Unreachable(why) => {
                tracing::warn!(path = %path.display(), why, "could not check an interrupted commit in the catalog; will retry");
                return false;
            }
        }
    } else if let Some(is_settled) = contradiction(instance, path, entries) {
        return is_settled;
    }
    match remove_staged(instance, entries, REMOVE_LIMIT) {
        Ok(()) => {
            tracing::info!(path = %path.display(), objects = entries.objects.len(), "removed the staged objects of an interrupted transaction");
            true
        }
        Err(error) => {
            let chain = anyhow::Error::from(error);
            tracing::warn!(path = %path.display(), "{chain:#}; will retry");
            false
        }
    }
}

/// Looks for evidence against a journal which says that no commit was sent, because that line may have been lost. Returns
/// `None` if the objects may be removed, and otherwise whether the journal is settled.
fn contradiction(instance: &Instance, path: &Path, entries: &Entries) -> Option<bool> {
    let has_object = |part: &str| entries.objects.iter().any(|object| object.contains(part));
    if instance.lake.is_embedded() {
        // A commit needs a metadata file, and only PostgreSQL knows whether that has become current.
        return has_object(".metadata.json").then_some(true);
    }
    // A commit of any of the objects needs a manifest list.
    match verdict::ask(instance.catalog().filter(|_| has_object("/snap-"))?, entries) {
        Verdict::Committed => {
            tracing::error!(path = %path.display(), "a table uses the objects of a staging journal that records no commit; keeping them");
            for table in &entries.tables {
                let message = "the engine's journal called committed files uncommitted, and they were kept";
                findings::note_failed_check(&table.uuid, message.to_owned());
            }
            Some(true)
        }
        Verdict::Unreachable(_) => Some(false),
        Verdict::NotCommitted | Verdict::Untraceable(_) => None,
    }
}

/// Returns the time since the last line was written, a lower bound of the time since the commit was last sent. Returns
/// zero if the clock went backwards.
fn age(path: &Path) -> Duration {
    let modified = std::fs::metadata(path).and_then(|m| m.modified());
    modified.ok().and_then(|at| SystemTime::now().duration_since(at).ok()).unwrap_or_default()
}
