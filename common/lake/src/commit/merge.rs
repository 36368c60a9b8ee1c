//! Chooses the small manifests that a new snapshot merges, since every snapshot lists all manifests again.
//!
//! Only manifests of similar size are merged. Both the length of the list and the number of times that an entry is
//! copied are therefore logarithmic in the number of commits.

use std::collections::HashMap;

use iceberg::spec::{FormatVersion, ManifestFile, TableMetadata};

use super::manifests::is_small_manifest;
use crate::history;
use crate::manifest::file_count;

/// This many manifests of one size class become one of the next.
const FAN_IN: u64 = 8;
/// Limits the time that one commit spends on a backlog.
const MERGED_MAX: usize = 256;

/// Returns the paths of the manifests to merge. Tables that are rarely written leave this to the compactor.
pub fn choose(metadata: &TableMetadata, manifests: &[ManifestFile]) -> Vec<String> {
    let is_disabled = metadata.properties().get("commit.manifest-merge.enabled").is_some_and(|value| value == "false");
    if is_disabled || metadata.format_version() != FormatVersion::V2 || !history::was_trimmed(metadata) {
        return Vec::new();
    }
    let mut classes: HashMap<_, Vec<&ManifestFile>> = HashMap::new();
    for manifest in manifests.iter().filter(|manifest| is_small_manifest(metadata, manifest, FAN_IN)) {
        let class = (manifest.partition_spec_id, manifest.content, file_count(manifest).max(1).ilog(FAN_IN));
        classes.entry(class).or_default().push(manifest);
    }
    let full = classes.into_values().filter(|class| class.len() as u64 >= FAN_IN);
    full.flatten().take(MERGED_MAX).map(|manifest| manifest.manifest_path.clone()).collect()
}
