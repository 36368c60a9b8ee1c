//! Corrects the range of row IDs that a snapshot of format version 3 claims.
//!
//! The first snapshot after an upgrade gives IDs to the existing rows too. DuckDB assigns them in the manifest list, but
//! counts only the added rows. The table's `next-row-id` would stay too low, and later rows would get the same IDs.

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use iceberg::TableUpdate;
use iceberg::spec::{ManifestContentType, ManifestFile, Snapshot};
use serde_json::json;

use crate::publish::change::{invalid, parse};

/// Returns the snapshot with a range that includes every ID of its manifests.
pub fn with_all_assigned_ids(
    table: &TableRef,
    snapshot: &Snapshot,
    manifests: &[ManifestFile],
) -> Result<Snapshot, Failure> {
    let end_of = |manifest: &ManifestFile| {
        let rows = manifest.added_rows_count.unwrap_or(0) + manifest.existing_rows_count.unwrap_or(0);
        Some(manifest.first_row_id? + rows)
    };
    let end =
        manifests.iter().filter(|manifest| manifest.content == ManifestContentType::Data).filter_map(end_of).max();
    let Some((first, claimed)) = snapshot.row_range() else { return Ok(snapshot.clone()) };
    let mut update = json!(TableUpdate::AddSnapshot { snapshot: snapshot.clone() });
    update["snapshot"]["added-rows"] = end.unwrap_or(0).saturating_sub(first).max(claimed).into();
    match parse(table, update)? {
        TableUpdate::AddSnapshot { snapshot } => Ok(snapshot),
        _ => Err(invalid(table, "the update is not a snapshot")),
    }
}
