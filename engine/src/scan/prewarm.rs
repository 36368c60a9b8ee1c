//! Loads a snapshot into the cache ahead of its use.

use std::cmp::Reverse;
use std::sync::Arc;

use coldfront_lake::io::ObjectIo;
use coldfront_lake::parquet::checksum::BLOCK_BYTES;
use coldfront_lake::{LakeError, Result};
use futures::{StreamExt, TryStreamExt, stream};

use super::data_file::DataFile;
use super::pruning::Predicates;
use super::{REQUESTS_MAX, Scan};
use crate::storage::{self, REQUEST_BLOCKS};

const REQUEST_BYTES: u64 = REQUEST_BLOCKS * BLOCK_BYTES;
/// The disk tier catches up after each batch of this size, so that it does not have to drop blocks.
const BATCH_BYTES: u64 = 32 << 20;

impl Scan {
    /// Loads the newest data files that fit in the cache, with their deletes. Returns the number of their bytes.
    pub async fn prewarm(&self) -> Result<u64> {
        let cache = &self.io.objects.cache;
        let mut files = self.snapshot.data_files(&self.io, &Predicates::default()).await?;
        let is_local = files.iter().all(|file| storage::is_on_disk(&self.io.objects.stores.lake, &file.url));
        let disk = if is_local { 0 } else { cache.disk.usable_bytes().await };
        // The rest is left for manifests and delete files, and in memory also for unpacked pages.
        let room = (disk - disk / 64).max(cache.block_capacity() / 4 * 3);
        files.sort_by_key(|file| Reverse(file.sequence_number));
        let (mut total, mut loaded, mut batch) = (0, 0, Vec::new());
        for file in files {
            if total + file.size > room {
                continue;
            }
            for start in (0..file.size).step_by(REQUEST_BYTES as usize) {
                total += REQUEST_BYTES.min(file.size - start);
                batch.push((file.clone(), start));
                if total - loaded >= BATCH_BYTES {
                    self.load_parts(std::mem::take(&mut batch)).await?;
                    loaded = total;
                }
            }
        }
        self.load_parts(batch).await.map(|()| total)
    }

    async fn load_parts(&self, parts: Vec<(Arc<DataFile>, u64)>) -> Result<()> {
        let load = |(file, start): (Arc<DataFile>, u64)| async move {
            let object = self.io.object(file.url.clone());
            let range = start..file.size.min(start + REQUEST_BYTES);
            object.keep_on_disk(storage::blocks_of(&range)).await;
            let footer = object.footer(file.size).await?;
            self.deleted_rows(&file).await?;
            object.read(range, footer.checksums.as_ref(), |_| {}).await
        };
        stream::iter(parts).map(Ok::<_, LakeError>).try_for_each_concurrent(REQUESTS_MAX, load).await?;
        self.io.objects.cache.disk.flush().await;
        Ok(())
    }

    /// Prepares the table for raw SQL. DuckDB's Iceberg reader aborts the process if it cannot read a manifest, so all of them
    /// are fetched and checked first.
    pub async fn prepare_raw(&self) -> Result<()> {
        self.io.objects.stores.require_client_planning(self.metadata.location())?;
        self.io.objects.register_location(&self.metadata);
        let fetches = stream::iter(self.snapshot.manifests()).map(Ok);
        fetches
            .try_for_each_concurrent(REQUESTS_MAX, |file| async { self.io.get(&file.manifest_path).await.map(drop) })
            .await?;
        self.snapshot.data_files(&self.io, &Predicates::default()).await?;
        self.delete_index().await.map(drop)
    }
}
