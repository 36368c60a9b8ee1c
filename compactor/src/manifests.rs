//! The task `rewrite-manifests` repairs invalid manifests, adds missing checksums, and merges small manifests. The new ones
//! are sorted by partition, so that readers can prune most of them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_lake::commit::locked::Commits;
use coldfront_lake::commit::{self, Change};
use coldfront_lake::manifest::needs_repair;
use coldfront_lake::metadata::{Loaded, writable};
use coldfront_lake::view::Viewer;
use futures::TryStreamExt;
use iceberg::spec::{ManifestFile, Operation, SnapshotRef, TableMetadata};

use crate::error::{Error, Result};
use crate::evidence::counts;
use crate::evidence::rewrite::{self, Parent};
use crate::failpoint;
use crate::policy::Policy;
use crate::work::{Outcome, Work};

pub async fn run(work: &mut Work<'_>, policy: &Policy, mut head: Loaded) -> Result<Outcome> {
    if head.metadata.current_snapshot().is_none() {
        return Ok(Outcome::nothing("the table is empty"));
    }
    writable::check(&work.relation.to_string(), &head.metadata)?;
    let mut manifests = work.reader.current_manifests(&head.metadata).await?;
    // This also fills the cache, which shortens the time for which the write lock is held.
    let invalid = find_invalid(work, &head.metadata, &manifests).await?;
    let mut chosen = choose(&head.metadata, &manifests, &invalid, policy);
    let is_miscounted = |snapshot: &SnapshotRef| counts::shortfall(snapshot, &manifests).is_some();
    let recounts = work.recounts && head.metadata.current_snapshot().is_some_and(is_miscounted);
    if chosen.is_empty() && !recounts {
        return Ok(Outcome::nothing("nothing to do"));
    }
    if work.dry_run {
        return Ok(Outcome::nothing(format!("would rewrite {} of {} manifests", chosen.len(), manifests.len())));
    }
    let mut viewer = Viewer::default();
    let mut view = viewer.view(&work.reader, &head).await?;
    failpoint::reach(failpoint::PLANNED).await;
    let mut connection = work.claims().await?;
    let mut claim = work.claim(&mut connection).await?;
    failpoint::reach(failpoint::CLAIMED).await;
    let (catalog, reader) = (Arc::clone(&work.catalog), Arc::clone(&work.reader));
    let mut commits = Commits::new(&catalog, &work.relation.id, &reader);
    let mut is_first = true;
    loop {
        if !std::mem::take(&mut is_first) || !work.is_fresh(&head) {
            head = work.load().await?;
            view = viewer.view(&work.reader, &head).await?;
            manifests = view.manifests.clone();
            chosen = choose(&head.metadata, &manifests, &invalid, policy);
        }
        if chosen.is_empty() && !recounts {
            claim.release().await?;
            return Ok(Outcome::nothing("nothing to do"));
        }
        let change = Change {
            operation: Some(Operation::Replace),
            rewritten: chosen.clone(),
            totals: Some(view.totals),
            notes: HashMap::from([("coldfront.task".to_owned(), "rewrite-manifests".to_owned())]),
            ..Change::default()
        };
        let prepared = commit::build(&work.reader, &work.relation.id, &head, change).await?;
        failpoint::reach(failpoint::PREPARED).await;
        let parent = Parent { metadata: &head.metadata, viewer: &viewer, view: &view };
        let prepared = rewrite::with_same_files(work, &parent, prepared).await?;
        if let Some(after) = commits.send::<Error>(prepared, claim.is_held()).await? {
            failpoint::reach(failpoint::COMMITTED).await;
            claim.release().await?;
            let now = work.reader.current_manifests(&after.metadata).await?;
            let repaired = match chosen.intersection(&invalid).count() {
                0 => String::new(),
                count => format!(", {count} repaired"),
            };
            return Ok(Outcome::nothing(format!("{} manifests became {}{repaired}", manifests.len(), now.len())));
        }
    }
}

async fn find_invalid(
    work: &Work<'_>,
    metadata: &TableMetadata,
    manifests: &[ManifestFile],
) -> Result<HashSet<String>> {
    let (mut contents, mut invalid) = (work.reader.each_manifest(manifests.to_vec()), HashSet::new());
    while let Some((file, content)) = contents.try_next().await? {
        if (!content.has_checksum && !is_of_other_writer(work, metadata, &file)) || needs_repair(&file, content) {
            invalid.insert(file.manifest_path);
        }
    }
    Ok(invalid)
}

/// Whether another program may still be writing to the table. A rewrite after each of its commits would compete with it, so
/// its manifests get their checksums only once their snapshots have expired.
fn is_of_other_writer(work: &Work<'_>, metadata: &TableMetadata, manifest: &ManifestFile) -> bool {
    let is_foreign = |snapshot: &SnapshotRef| {
        !snapshot.summary().additional_properties.keys().any(|key| key.starts_with("coldfront."))
    };
    !work.catalog.stores().lake.is_embedded()
        && metadata.snapshot_by_id(manifest.added_snapshot_id).is_some_and(is_foreign)
}

/// Chooses the invalid manifests, and those below half the target size if there are more of them than the policy allows.
fn choose(
    metadata: &TableMetadata,
    manifests: &[ManifestFile],
    invalid: &HashSet<String>,
    policy: &Policy,
) -> HashSet<String> {
    let mut by_kind: HashMap<_, Vec<&ManifestFile>> = HashMap::new();
    for manifest in manifests.iter().filter(|manifest| commit::is_small_manifest(metadata, manifest, 2)) {
        by_kind.entry((manifest.partition_spec_id, manifest.content)).or_default().push(manifest);
    }
    let enough = by_kind.into_values().filter(|small| small.len() > policy.manifests_max);
    let invalid = manifests.iter().filter(|manifest| invalid.contains(&manifest.manifest_path));
    enough.flatten().chain(invalid).map(|manifest| manifest.manifest_path.clone()).collect()
}
