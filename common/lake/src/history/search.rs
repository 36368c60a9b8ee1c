//! Finds the history files that cover a point in time, without reading the others.
//!
//! The name of a history file has the time of its last entry, and each file names up to 32 earlier ones. A search
//! therefore reads one file in 32, and then the neighbors of the one that it is looking for.

use std::sync::Arc;

use iceberg::spec::TableMetadata;

use super::{History, Walk, complete, last_replaced_ms, newest_file};
use crate::error::Result;
use crate::io::ObjectIo;

/// Like [`complete`], but may omit the snapshots that are far from `time_ms`. If the result has a state for that time, it
/// is the right one. Otherwise only [`complete`] can tell whether there is one.
pub async fn around(io: &dyn ObjectIo, metadata: &Arc<TableMetadata>, time_ms: i64) -> Result<Arc<TableMetadata>> {
    if newest_file(metadata).is_some()
        && let Some(history) = read_around(io, metadata, time_ms).await?
    {
        return history.restore(metadata).map(Arc::new);
    }
    complete(io, metadata).await
}

/// Returns the URLs of the history files, newest first, at least as far as one that ends at or before `time_ms`.
async fn urls_back_to(io: &dyn ObjectIo, metadata: &TableMetadata, time_ms: i64) -> Result<Vec<String>> {
    let (mut walk, mut urls) = (Walk::new(metadata), Vec::new());
    while let Some(oldest) = walk.next.last().cloned() {
        urls.append(&mut walk.next);
        if last_replaced_ms(&oldest) > time_ms {
            walk.read(io, vec![oldest]).await?;
        }
    }
    Ok(urls)
}

/// Reads the newest file, which shows whether the metadata continues the history, and three files around the time.
/// Returns `None` if those do not reach the end of the state at that time, because a gap would then seem to prolong it.
async fn read_around(io: &dyn ObjectIo, metadata: &TableMetadata, time_ms: i64) -> Result<Option<History>> {
    let urls = urls_back_to(io, metadata, time_ms).await?;
    let earlier = urls.partition_point(|url| last_replaced_ms(url) > time_ms);
    let near = earlier.saturating_sub(2).max(1)..urls.len().min(earlier + 1);
    let mut walk = Walk::new(metadata);
    walk.read(io, urls[..1].to_vec()).await?;
    let (has_gap, newest_states) = (near.start > 1, walk.history.snapshot_log.len());
    walk.read(io, urls[near].to_vec()).await?;
    let reaches_end = walk.history.snapshot_log.get(newest_states).is_some_and(|last| last.timestamp_ms > time_ms);
    Ok((walk.history.lost.is_empty() && (reaches_end || !has_gap)).then(|| walk.finish(metadata)))
}
