//! Proves that a snapshot lists all its files: its summary, its manifest list and its manifests each count them.
//!
//! Only a shortfall is refused, because it makes needed files look unused. Writers differ in how they count rows and
//! bytes, so only files are compared.

use coldfront_lake::manifest::file_count;
use coldfront_lake::view::View;
use iceberg::spec::{ManifestContentType, ManifestFile, Snapshot, TableMetadata};

use super::{DAMAGE_HINT, unproven};
use crate::error::Result;
use crate::work::Work;

/// The fields of a summary that count files, each with the kind of manifest that lists those.
pub const TOTALS: [(&str, ManifestContentType); 2] =
    [("total-data-files", ManifestContentType::Data), ("total-delete-files", ManifestContentType::Deletes)];

const RECOUNT_HINT: &str = "Restore that file. If the program that wrote the snapshot has only miscounted, \
                            run coldfront-compactor run --recount for the table.";

/// Describes the files that the summary of a snapshot counts and its manifest list lacks, if there are any.
pub fn shortfall(snapshot: &Snapshot, manifests: &[ManifestFile]) -> Option<String> {
    // The counts are optional in format version 1.
    if manifests.iter().any(|manifest| manifest.added_files_count.and(manifest.existing_files_count).is_none()) {
        return None;
    }
    TOTALS.iter().find_map(|(field, kind)| {
        let total: u64 = snapshot.summary().additional_properties.get(*field)?.parse().ok()?;
        let listed: u64 = manifests.iter().filter(|manifest| manifest.content == *kind).map(file_count).sum();
        (listed < total).then(|| {
            let (id, list) = (snapshot.snapshot_id(), snapshot.manifest_list());
            format!("snapshot {id} has {total} as its {field}, but its manifest list {list} has only {listed}")
        })
    })
}

pub fn check_list(work: &Work<'_>, snapshot: &Snapshot, manifests: &[ManifestFile]) -> Result<()> {
    match shortfall(snapshot, manifests) {
        Some(problem) if !work.recounts => Err(unproven(work, problem, RECOUNT_HINT)),
        _ => Ok(()),
    }
}

/// `live` is the number of live files that the manifest was found to have.
pub fn check_manifest(work: &Work<'_>, manifest: &ManifestFile, live: usize) -> Result<()> {
    let (path, listed) = (&manifest.manifest_path, file_count(manifest));
    if (live as u64) < listed {
        let problem = format!("manifest {path} has {live} files, but its manifest list counts {listed}");
        return Err(unproven(work, problem, DAMAGE_HINT));
    }
    Ok(())
}

/// Checks the view of a table's current snapshot.
pub fn check_view(work: &Work<'_>, metadata: &TableMetadata, view: &View) -> Result<()> {
    let Some(snapshot) = metadata.current_snapshot() else { return Ok(()) };
    check_list(work, snapshot, &view.manifests)?;
    view.manifests.iter().try_for_each(|manifest| {
        check_manifest(work, manifest, view.by_manifest.get(&manifest.manifest_path).map_or(0, |files| files.len()))
    })
}
