//! The task `metadata` removes metadata.json files that have left the table's metadata log. It follows the table
//! properties `write.metadata.previous-versions-max` and `write.metadata.delete-after-commit.enabled`.

use std::collections::HashSet;
use std::time::Duration;

use chrono::{DateTime, Utc};
use coldfront_lake::history;
use coldfront_lake::metadata::{Loaded, writable};
use coldfront_lake::store::ObjectUrl;
use futures::TryStreamExt;

use crate::error::Result;
use crate::evidence::removal;
use crate::failpoint;
use crate::metrics;
use crate::neighbors;
use crate::policy::Policy;
use crate::retention::RecoveryMetadata;
use crate::work::{Outcome, Work};

const DELETE_PROPERTY: &str = "write.metadata.delete-after-commit.enabled";
const VERSIONS_PROPERTY: &str = "write.metadata.previous-versions-max";
const VERSIONS: usize = 100;
/// A newer metadata file may belong to a commit that is in progress, here or in the catalog.
const AGE_MIN: Duration = Duration::from_secs(3600);

struct Candidate {
    url: String,
    bytes: u64,
    written: DateTime<Utc>,
}

pub async fn run(work: &mut Work<'_>, policy: &Policy, head: Loaded) -> Result<Outcome> {
    let metadata = &head.metadata;
    if head.metadata_location.is_none() {
        return Ok(Outcome::nothing("the catalog does not report the metadata location"));
    }
    if !metadata.properties().get(DELETE_PROPERTY).map_or(history::was_trimmed(metadata), |value| value == "true") {
        return Ok(Outcome::nothing(format!("skipped because the table property {DELETE_PROPERTY} is not true")));
    }
    if let Some(why) = writable::keeps_files(metadata) {
        return Ok(Outcome::nothing(why));
    }
    // Look only in the metadata directory, and only if no other table shares it.
    let directory = writable::metadata_dir(metadata).trim_end_matches('/').to_owned();
    neighbors::refuse_shared(work, metadata.location()).await?;
    neighbors::refuse_shared(work, &directory).await?;
    let found = list(work, &directory).await?;
    let mut old = replaced(&found, &head);
    let mut recovery = RecoveryMetadata::new(work, policy, &head);
    found.iter().for_each(|file| recovery.observe(&file.url, file.written.timestamp_millis()));
    old.retain(|file| !recovery.contains(&file.url));
    let age = policy.orphan_age.min(AGE_MIN);
    old.retain(|file| (Utc::now() - file.written).to_std().is_ok_and(|a| a >= age));
    if work.dry_run || old.is_empty() {
        let bytes: u64 = old.iter().map(|file| file.bytes).sum();
        return Ok(Outcome::nothing(match old.len() {
            0 => "nothing to do".to_owned(),
            count => format!("would remove {count} metadata files with {bytes} bytes"),
        }));
    }
    failpoint::reach(failpoint::REMOVING).await;
    // Reload under the write lock, so that no listed file belongs to a commit that is still in progress.
    let mut connection = work.claims().await?;
    let claim = work.claim(&mut connection).await?;
    let now = work.load().await?;
    claim.release().await?;
    let still: HashSet<&str> = replaced(&found, &now).into_iter().map(|file| file.url.as_str()).collect();
    let old: Vec<String> =
        old.into_iter().filter(|file| still.contains(file.url.as_str())).map(|file| file.url.clone()).collect();
    removal::require_unused(&mut connection, work, &[&old]).await?;
    let removed = work.catalog.remove_files(&old).await?;
    Ok(Outcome::done(
        format!("{} of {} old metadata files removed", removed.objects, old.len()),
        &[(metrics::OBJECTS_REMOVED_TOTAL, removed.objects)],
    ))
}

/// All metadata files in the directory itself.
async fn list(work: &Work<'_>, directory: &str) -> Result<Vec<Candidate>> {
    let mut listed = work.catalog.stores().list(directory)?;
    let (here, mut found) = (ObjectUrl::parse(directory).identity(), Vec::new());
    while let Some((url, object)) = listed.try_next().await? {
        let beside = url.rsplit_once('/').map(|(parent, _)| ObjectUrl::parse(parent).identity());
        if beside.as_ref() == Some(&here) && url.ends_with(".metadata.json") {
            found.push(Candidate { bytes: object.size, written: object.last_modified, url });
        }
    }
    Ok(found)
}

/// Returns the files that are older than the current metadata file and not in its log. Both timestamps come from the
/// store, so no other clock matters. The result is empty if the current file was not listed.
fn replaced<'a>(found: &'a [Candidate], head: &Loaded) -> Vec<&'a Candidate> {
    let metadata = &head.metadata;
    let versions = metadata.properties().get(VERSIONS_PROPERTY).and_then(|v| v.parse().ok()).unwrap_or(VERSIONS);
    let log = metadata.metadata_log();
    let kept = log.iter().rev().take(versions).map(|entry| entry.metadata_file.as_str());
    let current = ObjectUrl::parse(head.metadata_location.as_deref().unwrap_or_default()).identity();
    let kept: HashSet<_> = kept.map(|url| ObjectUrl::parse(url).identity()).chain([current.clone()]).collect();
    let is_current = |file: &&Candidate| ObjectUrl::parse(&file.url).identity() == current;
    let Some(since) = found.iter().find(is_current).map(|file| file.written) else { return Vec::new() };
    found
        .iter()
        .filter(|file| file.written < since && !kept.contains(&ObjectUrl::parse(&file.url).identity()))
        .collect()
}
