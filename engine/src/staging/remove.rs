//! Removes staged objects. An object that is not there counts as removed.

use std::time::Duration;

use coldfront_core::frame::Storage;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableId;
use coldfront_lake::store::{self, ErrorKind};
use metrics::counter;

use crate::instance::Instance;
use crate::journal::{Entries, is_below};
use crate::metrics as names;
use crate::runtime;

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
        if let (Some(Storage::Vended { .. }), Some(lake)) = (&instance.lake.storage, instance.catalog()) {
            // After a restart, the stores have no credentials until the tables are loaded.
            for table in &entries.tables {
                match lake.catalog().load_response(&TableId::new(&table.namespace, &table.name)).await {
                    Ok(_) | Err(LakeError::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        for (url, id) in &entries.uploads {
            abort_upload(instance, url, id).await?;
        }
        instance.stores.remove_all(&objects).await?;
        instance.stores.abort_uploads(&opened).await
    };
    let removed = runtime::handle().block_on(async { tokio::time::timeout(limit, remove).await });
    removed.map_err(|_| RemoveError::Time { count: objects.len() })??;
    counter!(names::STAGED_REMOVED_TOTAL).increment(objects.len() as u64);
    Ok(())
}

async fn abort_upload(instance: &Instance, url: &str, id: &String) -> Result<(), LakeError> {
    let Some((client, path)) = instance.stores.multipart(url)? else { return Ok(()) };
    let Err(error) = client.abort_multipart(&path, id).await else { return Ok(()) };
    match store::classify(&error) {
        // The upload was completed or aborted before.
        ErrorKind::NotFound | ErrorKind::NoBucket => {}
        ErrorKind::Forbidden => {
            tracing::warn!(url, "the storage credentials may not abort an upload; a lifecycle rule must remove it")
        }
        _ => return Err(LakeError::Store { action: "abort the upload of", what: url.to_owned(), error }),
    }
    Ok(())
}
