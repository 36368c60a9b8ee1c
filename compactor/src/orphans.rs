//! The task `orphans` removes unreferenced objects under a table's location.
//!
//! It lists old, unreferenced objects, and then reloads the table under its write lock. No statement is between staging
//! and committing at that point, so each listed file is either referenced by the reloaded table or abandoned. The
//! archiver and large statements stage files without the write lock, so they are kept out until the last removal.
//! The minimum age protects writers that use neither lock.

use coldfront_program::output;
use coldfront_program::progress::Progress;
use std::collections::HashSet;

use chrono::Utc;
use coldfront_lake::metadata::{Loaded, writable};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{SnapshotRef, TableMetadata};

use crate::claim::block_exports;
use crate::error::{Error, Result};
use crate::evidence::{counts, removal};
use crate::failpoint;
use crate::metrics;
use crate::names::Names;
use crate::neighbors::{self, is_below};
use crate::policy::Policy;
use crate::readers;
use crate::retention::{self, RecoveryMetadata};
use crate::work::{Outcome, Work};

/// Metadata files read at a time.
const CONCURRENCY: usize = 32;
/// The number of objects to remove between updates of the progress bar.
const REMOVE_BATCH: usize = 10_000;

/// The objects that retained metadata references.
#[derive(Default)]
pub struct Referenced {
    names: Names,
    /// The snapshots and manifests that have already been read.
    snapshots: HashSet<i64>,
    manifests: Names,
}

pub struct Candidate {
    pub url: String,
    bytes: u64,
}

pub async fn run(work: &mut Work<'_>, policy: &Policy, head: Loaded) -> Result<Outcome> {
    if let Some(why) = writable::keeps_files(&head.metadata) {
        return Ok(Outcome::nothing(why));
    }
    if head.metadata_location.is_none() {
        return Err(Error::Refused(
            "the catalog does not report the metadata location, so orphans cannot be identified safely".into(),
        ));
    }
    let mut connection = work.claims().await?;
    if !block_exports(&mut connection, work.relation).await? {
        return Ok(Outcome::nothing(
            "postponed to the next pass because a large write or an export of the archiver is in progress",
        ));
    }
    neighbors::refuse_shared(work, head.metadata.location()).await?;
    let others = neighbors::below(work, head.metadata.location()).await?;
    // List before collecting references, so that files committed in between count as referenced.
    let mut orphans = list(work, policy, &head, &others).await?;
    let mut referenced = Referenced::default();
    referenced.drop_referenced(work, policy, &head, &mut orphans).await?;
    let bytes = |orphans: &[Candidate]| orphans.iter().map(|c| c.bytes).sum::<u64>();
    if work.dry_run {
        for orphan in &orphans {
            output::line(&orphan.url);
        }
        return Ok(Outcome::nothing(format!("would remove {} objects with {} bytes", orphans.len(), bytes(&orphans))));
    }
    failpoint::reach(failpoint::LISTED).await;
    if orphans.is_empty() {
        return Ok(Outcome::nothing("nothing to do"));
    }
    // Wait for running writers, then reload the table.
    let claim = work.claim(&mut connection).await?;
    let now = work.load().await?;
    claim.release().await?;
    let horizon = readers::now(&mut connection).await?;
    referenced.drop_referenced(work, policy, &now, &mut orphans).await?;
    if let Some(reader) = readers::wait(&mut connection, &horizon, work.settings.reader_wait).await? {
        return Ok(Outcome::nothing(format!(
            "{} objects left to the next pass because process {reader} may still read them",
            orphans.len()
        )));
    }
    failpoint::reach(failpoint::REMOVING).await;
    let progress = Progress::start(format!("{} orphans", work.relation), orphans.len() as u64);
    let (mut objects, mut failed, total) = (0, 0, bytes(&orphans));
    let urls: Vec<String> = orphans.into_iter().map(|orphan| orphan.url).collect();
    removal::require_unused(&mut connection, work, &[&urls]).await?;
    for urls in urls.chunks(REMOVE_BATCH) {
        let removed = work.catalog.remove_files(urls).await?;
        objects += removed.objects;
        failed += removed.failed;
        progress.advance(urls.len() as u64);
    }
    let text = match failed {
        0 => format!("{objects} objects with {total} bytes removed"),
        _ => format!("{objects} objects removed, {failed} could not be removed and are left to the next pass"),
    };
    Ok(Outcome::done(text, &[(metrics::OBJECTS_REMOVED_TOTAL, objects), (metrics::BYTES_REMOVED_TOTAL, total)]))
}

/// Lists the old objects under the table's location, except those of other tables.
pub async fn list(work: &Work<'_>, policy: &Policy, head: &Loaded, others: &[String]) -> Result<Vec<Candidate>> {
    let mut recovery = RecoveryMetadata::new(work, policy, head);
    let root = head.metadata.location().trim_end_matches('/').to_owned();
    let (mut found, mut nested) = (Vec::new(), HashSet::new());
    let mut listed = work.catalog.stores().list(&root)?;
    while let Some((url, object)) = listed.try_next().await? {
        if let Some(table) = nested_table(&root, &url) {
            nested.insert(table.to_owned());
        }
        recovery.observe(&url, object.last_modified.timestamp_millis());
        // The store's clock may be ahead, and an erasure must find files of any age.
        let is_old = (Utc::now() - object.last_modified).to_std().unwrap_or_default() >= policy.orphan_age;
        if is_old && !is_marker(&url) && !others.iter().any(|other| is_below(&url, other)) {
            found.push(Candidate { url, bytes: object.size });
        }
    }
    // Recognise tables that our catalog does not list, such as those of another catalog, by their metadata files.
    found.retain(|candidate| !nested.iter().any(|table| is_below(&candidate.url, table)));
    found.retain(|candidate| !recovery.contains(&candidate.url));
    Ok(found)
}

/// `<root>/x/metadata/….metadata.json` says that `<root>/x` is a table.
fn nested_table<'a>(root: &str, url: &'a str) -> Option<&'a str> {
    let (directory, name) = url.rsplit_once('/')?;
    let table = directory.strip_suffix("/metadata").filter(|_| name.ends_with(".metadata.json"))?;
    (table.len() > root.len()).then_some(table)
}

/// Recognises directory markers, version hints and the marks of servers, which metadata never references.
fn is_marker(url: &str) -> bool {
    url.ends_with('/')
        || url.contains(&format!("/{}", coldfront_core::upkeep::RUN_MARK_PREFIX))
        || url.ends_with("/version-hint.text")
}

impl Referenced {
    pub fn has(&self, url: &str) -> bool {
        self.names.has(url)
    }

    /// Adds the objects that a table state references. Each manifest is read only once.
    pub async fn read(&mut self, work: &Work<'_>, policy: &Policy, head: &Loaded) -> Result<()> {
        let snapshots = self.read_metadata(work, policy, head).await?;
        let progress = Progress::start(format!("{} snapshots", work.relation), snapshots.len() as u64);
        self.read_snapshots(work, &head.metadata, &snapshots, &progress).await
    }

    /// Takes the objects that a table state references out of `candidates`, and stops reading once none is left. The
    /// candidates are old, so the oldest snapshots usually account for all of them.
    async fn drop_referenced(
        &mut self,
        work: &Work<'_>,
        policy: &Policy,
        head: &Loaded,
        candidates: &mut Vec<Candidate>,
    ) -> Result<()> {
        let snapshots = self.read_metadata(work, policy, head).await?;
        let progress = Progress::start(format!("{} snapshots", work.relation), snapshots.len() as u64);
        let (mut unread, mut batch_size) = (&snapshots[..], CONCURRENCY);
        loop {
            candidates.retain(|candidate| !self.names.has(&candidate.url));
            if candidates.is_empty() || unread.is_empty() {
                return Ok(());
            }
            let (batch, rest) = unread.split_at(batch_size.min(unread.len()));
            self.read_snapshots(work, &head.metadata, batch, &progress).await?;
            // The batches grow, because each is followed by a look at all remaining candidates.
            (unread, batch_size) = (rest, batch_size + batch_size / 4);
        }
    }

    /// Adds the objects that the metadata and the history files name. Returns the unread snapshots, oldest first.
    async fn read_metadata(&mut self, work: &Work<'_>, policy: &Policy, head: &Loaded) -> Result<Vec<SnapshotRef>> {
        let metadata = &head.metadata;
        for url in head.metadata_location.iter().chain(metadata.metadata_log().iter().map(|entry| &entry.metadata_file))
        {
            self.names.add(url);
        }
        let statistics = metadata.statistics_iter().map(|s| &s.statistics_path);
        for url in statistics.chain(metadata.partition_statistics_iter().map(|s| &s.statistics_path)) {
            self.names.add(url);
        }
        coldfront_lake::vectors::files(metadata).for_each(|url| self.names.add(url));
        let history = retention::history(work, policy, metadata).await?;
        history.files().iter().for_each(|url| self.names.add(url));
        let older = retention::snapshots(&history.entries)?;
        let unread = metadata.snapshots().chain(&older).filter(|s| !self.snapshots.contains(&s.snapshot_id()));
        let mut unread: Vec<_> = unread.cloned().collect();
        unread.sort_by_key(|snapshot| snapshot.sequence_number());
        unread.iter().for_each(|snapshot| self.names.add(snapshot.manifest_list()));
        Ok(unread)
    }

    async fn read_snapshots(
        &mut self,
        work: &Work<'_>,
        metadata: &TableMetadata,
        snapshots: &[SnapshotRef],
        progress: &Progress,
    ) -> Result<()> {
        let reader = &work.reader;
        let mut lists =
            futures::stream::iter(snapshots)
                .map(|snapshot| async move {
                    Ok::<_, Error>((snapshot, retention::manifests(work, metadata, snapshot).await?))
                })
                .buffer_unordered(CONCURRENCY);
        let mut manifests = Vec::new();
        while let Some((snapshot, list)) = lists.try_next().await? {
            self.snapshots.insert(snapshot.snapshot_id());
            for mut manifest in list {
                if !self.manifests.has(&manifest.manifest_path) {
                    self.manifests.add(&manifest.manifest_path);
                    self.names.add(&manifest.manifest_path);
                    manifest.partitions = None;
                    manifests.push(manifest);
                }
            }
            progress.advance(1);
        }
        let mut reads = futures::stream::iter(&manifests)
            .map(|manifest| async move { reader.manifest(manifest).await.map(|content| (manifest, content)) })
            .buffer_unordered(CONCURRENCY);
        while let Some((manifest, content)) = reads.try_next().await? {
            let live = content.entries.iter().filter(|entry| entry.is_alive());
            counts::check_manifest(work, manifest, live.clone().count())?;
            live.for_each(|entry| self.names.add(entry.file_path()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_below_are_recognised() {
        let nested = |url| nested_table("s3://b/n/t", url);
        assert_eq!(nested("s3://b/n/t/u/metadata/v1.metadata.json"), Some("s3://b/n/t/u"));
        assert_eq!(nested("s3://b/n/t/metadata/v1.metadata.json"), None);
        assert_eq!(nested("s3://b/n/t/u/metadata/snap-1.avro"), None);
    }
}
