//! Removes staged objects. An object that is not there counts as removed.

use std::time::Duration;

use coldfront_core::frame::Storage;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableId;
use metrics::counter;

use super::attribution::is_below;
use super::journal::Entries;
use crate::instance::Instance;
use crate::metrics as names;

/// The reason why staged objects could not be removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    #[error("staged objects could not be removed from the object store")]
    Lake(#[from] LakeError),
    #[error("{count} staged objects could not be removed in time")]
    Time { count: usize },
}

/// Removes a journal's objects and aborts its multipart uploads, within `limit`.
pub fn remove_staged(instance: &Instance, entries: &Entries, limit: Duration) -> Result<(), RemoveError> {
    let is_own = |object: &&String| !entries.shared.iter().any(|location| is_below(object, location));
    let objects: Vec<String> = entries.objects.iter().filter(is_own).cloned().collect();
    let opened: Vec<String> = entries.opened.iter().cloned().collect();
    if objects.is_empty() && opened.is_empty() {
        return Ok(());
    }
    let remove = async {
        if let (Some(Storage::Vended { .. }), Some(registration)) = (&instance.lake.storage, instance.registration()) {
            // After a restart, the stores have no credentials until the tables are loaded.
            for table in &entries.tables {
                match registration.catalog().load_response(&TableId::new(&table.namespace, &table.name)).await {
                    Ok(_) | Err(LakeError::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        instance.stores.remove_all(&objects).await?;
        instance.stores.abort_uploads(&opened).await
    };
    let removed = instance.runtime.block_on(async { tokio::time::timeout(limit, remove).await });
    removed.map_err(|_| RemoveError::Time { count: objects.len() })??;
    counter!(names::STAGED_REMOVED_TOTAL).increment(objects.len() as u64);
    Ok(())
}
