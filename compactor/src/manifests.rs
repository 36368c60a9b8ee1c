//! `rewrite-manifests`: merges small manifests, their entries sorted by partition so that readers can pass over most.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_lake::catalog::Loaded;
use coldfront_lake::commit::locked::Commits;
use coldfront_lake::commit::writable;
use coldfront_lake::commit::{self, Change};
use futures::TryStreamExt;
use iceberg::spec::{ManifestFile, Operation, TableMetadata};

use crate::error::{Error, Result};
use crate::failpoint;
use crate::policy::Policy;
use crate::work::{Outcome, Work};

pub async fn run(work: &mut Work<'_>, policy: &Policy, mut head: Loaded) -> Result<Outcome> {
    if head.metadata.current_snapshot().is_none() {
        return Ok(Outcome::nothing("the table is empty"));
    }
    writable::check(&work.relation.to_string(), &head.metadata)?;
    let mut manifests = work.reader.current_manifests(&head.metadata).await?;
    let mut small = choose(&head.metadata, &manifests, policy);
    if small.is_empty() {
        return Ok(Outcome::nothing("nothing to do"));
    }
    if work.dry_run {
        return Ok(Outcome::nothing(format!("would rewrite {} of {} manifests", small.len(), manifests.len())));
    }
    // Read before the claim; the reader keeps them for the commit.
    work.reader
        .each_manifest(manifests.iter().filter(|m| small.contains(&m.manifest_path)).cloned().collect())
        .try_for_each(|_| async { Ok(()) })
        .await?;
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
            manifests = work.reader.current_manifests(&head.metadata).await?;
            small = choose(&head.metadata, &manifests, policy);
        }
        if small.is_empty() {
            claim.release().await?;
            return Ok(Outcome::nothing("nothing to do"));
        }
        let change = Change {
            operation: Some(Operation::Replace),
            rewritten: small.clone(),
            notes: HashMap::from([("coldfront.task".to_owned(), "rewrite-manifests".to_owned())]),
            ..Change::default()
        };
        let prepared = commit::build(&work.reader, &work.relation.id, &head, change).await?;
        failpoint::reach(failpoint::PREPARED).await;
        if let Some(after) = commits.send::<Error>(prepared, claim.is_held()).await? {
            failpoint::reach(failpoint::COMMITTED).await;
            claim.release().await?;
            let now = work.reader.current_manifests(&after.metadata).await?;
            return Ok(Outcome::nothing(format!("{} manifests became {}", manifests.len(), now.len())));
        }
    }
}

/// Manifests below half the target size, when there are more of them than the policy bears.
fn choose(metadata: &TableMetadata, manifests: &[ManifestFile], policy: &Policy) -> HashSet<String> {
    let small_bytes = commit::manifest_target_bytes(metadata) / 2;
    let mut by_kind: HashMap<_, Vec<&ManifestFile>> = HashMap::new();
    for manifest in manifests.iter().filter(|m| m.manifest_length.unsigned_abs() < small_bytes) {
        by_kind.entry((manifest.partition_spec_id, manifest.content)).or_default().push(manifest);
    }
    let enough = by_kind.into_values().filter(|small| small.len() > policy.manifests_max);
    enough.flatten().map(|manifest| manifest.manifest_path.clone()).collect()
}
