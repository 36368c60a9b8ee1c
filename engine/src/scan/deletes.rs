//! Turns position deletes, deletion vectors and equality deletes into one bitmap for each data file.
//! See "Scan Planning" in the table specification.

use std::any::Any;
use std::collections::HashMap;
use std::sync::{Arc, PoisonError};

use coldfront_lake::deletes::equality::Equality;
use coldfront_lake::deletes::positions;
use coldfront_lake::parquet::data_file::Partition;
use coldfront_lake::partition_schema::present_type;
use coldfront_lake::read::Reader;
use coldfront_lake::view::File;
use coldfront_lake::{LakeError, Result};
use futures::{FutureExt, StreamExt, TryStreamExt};
use iceberg::spec::{DataContentType, Struct};
use roaring::{MultiOps, RoaringTreemap};
use tokio::sync::OnceCell;

use super::data_file::DataFile;
use super::delete_files::{DeleteFile, DeleteIndex, Group};
use super::manifest::{DataFiles, DataManifest, hash_of};
use super::{REQUESTS_MAX, Scan};
use crate::cache::Key;

/// This many files of one group are read at a time.
const GROUP_REQUESTS: usize = 16;

/// For each data file, the positions that each delete file names, with its sequence number.
type Positions = HashMap<String, Vec<(i64, Arc<RoaringTreemap>)>>;

/// A group that a scan keeps, because many files need it and it may be too large for the cache.
pub type SharedGroup = Arc<OnceCell<Arc<dyn Any + Send + Sync>>>;

/// The rows of a data file that are not deleted.
pub struct LiveRows {
    pub path: String,
    pub partition: Partition,
    pub positions: RoaringTreemap,
    /// The manifests that list the file or its own delete files. A commit that removes it has to read no others.
    pub manifests: Vec<String>,
}

impl DataFile {
    pub fn live_rows(&self, deleted: &RoaringTreemap) -> u64 {
        self.rows - self.rows.checked_sub(1).map_or(0, |last| deleted.rank(last))
    }
}

impl Scan {
    /// Returns the live rows of each named file that the snapshot has.
    pub async fn live_rows_of(&self, named: &positions::Positions) -> Result<Vec<LiveRows>> {
        let (hashes, mut files) = (Vec::from_iter(named.keys().map(hash_of)), Vec::new());
        let may_list = |manifest: &DataManifest| {
            manifest.outline(&self.io).is_none_or(|outline| hashes.iter().any(|hash| outline.may_have(*hash)))
        };
        let add = |data: &DataManifest, listed: &DataFiles| {
            let found = listed.iter().filter(|file| named.contains_key(&*file.url));
            files.extend(found.map(|file| (data.manifest.file.manifest_path.clone(), file.clone())));
        };
        self.snapshot.visit(&self.io, may_list, add).await?;
        let describe = |(manifest, file): (String, Arc<DataFile>)| async move {
            let mut live = RoaringTreemap::new();
            live.insert_range(0..file.rows);
            live -= &*self.deleted_rows(&file).await?.unwrap_or_default();
            let spec = self.metadata.partition_spec_by_id(file.spec_id);
            let types = spec.and_then(|spec| present_type(&self.metadata, spec));
            let of_deletes = self.delete_index().await?.manifests_of(&file);
            let of_deletes = of_deletes.map(|at| self.snapshot.delete_manifests[at].file.manifest_path.clone());
            Ok(LiveRows {
                path: file.url.to_string(),
                partition: Partition::of(file.spec_id, &file.partition_values, types.as_ref()),
                positions: live,
                manifests: of_deletes.chain([manifest]).collect(),
            })
        };
        futures::stream::iter(files).map(describe).buffered(REQUESTS_MAX).try_collect().await
    }

    /// Returns the positions of a file's deleted rows, or None if it has none.
    pub async fn deleted_rows(&self, file: &DataFile) -> Result<Option<Arc<RoaringTreemap>>> {
        let mut bitmaps: Vec<_> = self.tombstones.get(&*file.url).cloned().into_iter().collect();
        if !self.ignores_delete_files && self.has_delete_files() {
            self.add_deletes(file, &mut bitmaps).boxed().await?;
        }
        Ok(bitmaps.into_iter().filter(|bitmap| !bitmap.is_empty()).reduce(|mut all, bitmap| {
            *Arc::make_mut(&mut all) |= &*bitmap;
            all
        }))
    }

    async fn add_deletes(&self, file: &DataFile, bitmaps: &mut Vec<Arc<RoaringTreemap>>) -> Result<()> {
        let cache = &self.io.objects.cache;
        let index = self.delete_index().await?;
        let reader = Reader::uncached(Arc::new(self.io.clone()));

        let (own, shared) = (index.own_positions(file), index.shared_positions(file));
        if !own.is_empty() || !shared.is_empty() {
            // A lookup of one row must not merge the bitmaps of all delete files again.
            let name = self.io.key.child(format!("deleted {} {}", file.sequence_number, file.url));
            let of_shared = shared.iter().fold(name, |key, group| key.plus(group.key));
            let key = own.iter().fold(of_shared, |key, delete| key.plus(delete.key));
            let merge = self.merge_positions(&reader, own, (&shared, of_shared), file);
            bitmaps.push(cache.get_or_parse(key, merge).await?);
        }
        for group in index.equality(file) {
            let key = group.key.child(format!("{} {}", file.sequence_number, file.url));
            bitmaps.push(cache.get_or_parse(key, self.apply_equality(&reader, group, file)).await?);
        }
        Ok(())
    }

    /// Each write adds a delete file, so this starts from the cached bitmap of an earlier state if there is one. Its key is that
    /// of the `shared` groups plus those of the older files among `own`.
    async fn merge_positions(
        &self,
        reader: &Reader,
        mut own: Vec<Arc<DeleteFile>>,
        (shared, of_shared): (&[&Group], Key),
        file: &DataFile,
    ) -> Result<(RoaringTreemap, usize)> {
        own.sort_by_key(|delete| delete.file.sequence);
        let (mut keys, mut key) = (Vec::new(), of_shared);
        for delete in &own {
            keys.push(key);
            key = key.plus(delete.key);
        }
        let cached = |count: usize| Some((count, self.io.objects.cache.parsed::<RoaringTreemap>(keys[count])?));
        let (count, earlier) = (0..own.len()).rev().find_map(cached).unzip();
        let mut loaded = vec![Arc::new(self.read_positions(reader, &own[count.unwrap_or(0)..]).await?.0)];
        if earlier.is_none() {
            for group in shared {
                loaded.push(self.shared_group(group, self.read_positions(reader, &group.files)).await?);
            }
        }
        let named = loaded.iter().filter_map(|positions| positions.get(&*file.url)).flatten();
        let applying = named.filter(|(number, _)| *number >= file.sequence_number).map(|(_, bitmap)| &**bitmap);
        let bitmaps: Vec<&RoaringTreemap> = applying.chain(earlier.as_deref()).collect();
        let deleted: RoaringTreemap = bitmaps.union();
        let bytes = deleted.serialized_size();
        Ok((deleted, bytes))
    }

    pub(super) async fn delete_index(&self) -> Result<&DeleteIndex> {
        self.delete_index.get_or_try_init(|| DeleteIndex::load(&self.io, &self.snapshot.delete_manifests)).await
    }

    async fn shared_group<T: Any + Send + Sync>(
        &self,
        group: &Group,
        load: impl Future<Output = Result<(T, usize)>>,
    ) -> Result<Arc<T>> {
        let cell =
            self.delete_groups.lock().unwrap_or_else(PoisonError::into_inner).entry(group.key).or_default().clone();
        let init = || async { Ok::<_, LakeError>(self.io.objects.cache.get_or_parse(group.key, load).await? as _) };
        Ok(cell.get_or_try_init(init).await?.clone().downcast().expect("a group has one kind of deletes"))
    }

    async fn read_positions(&self, reader: &Reader, files: &[Arc<DeleteFile>]) -> Result<(Positions, usize)> {
        let read = |position: usize| async move {
            let delete = &files[position];
            let named = match &delete.entry {
                Some(entry) => positions::read(reader, entry).await,
                None => positions::read_parquet(reader, &delete.file.path).await,
            };
            Ok::<_, LakeError>((delete.file.sequence, named.inspect_err(|_| self.evict(&delete.file))?))
        };
        let mut reads = futures::stream::iter(0..files.len()).map(read).buffer_unordered(GROUP_REQUESTS);
        let (mut positions, mut bytes) = (Positions::new(), 0);
        while let Some((sequence_number, named)) = reads.try_next().await? {
            for (path, bitmap) in named {
                bytes += 2 * path.len() + bitmap.serialized_size();
                positions.entry(path).or_default().push((sequence_number, Arc::new(bitmap)));
            }
        }
        Ok((positions, bytes))
    }

    async fn apply_equality(&self, reader: &Reader, group: &Group, file: &DataFile) -> Result<(RoaringTreemap, usize)> {
        let read_keys = async {
            let files: Vec<_> = group.files.iter().map(|delete| delete.file.clone()).collect();
            let keys = Equality::read(reader, &self.metadata, &files).await;
            let keys = keys.inspect_err(|_| files.iter().for_each(|file| self.evict(file)))?;
            let bytes = keys.bytes();
            Ok((keys, bytes))
        };
        let keys = self.shared_group(group, read_keys).await?;
        let data = File {
            path: file.url.to_string(),
            partition: Arc::new(Partition { spec_id: file.spec_id, values: Struct::empty() }),
            content: DataContentType::Data,
            format: file.format,
            sequence: file.sequence_number,
            records: file.rows,
            bytes: file.size,
            equality_ids: Vec::new(),
            referenced_data_file: None,
            lower_bounds: Vec::new(),
            missing_defaults: Vec::new(),
            added_at: 0,
        };
        let deleted = keys.positions(reader, &self.metadata, &data).await.inspect_err(|_| self.evict(&data))?;
        let bytes = deleted.serialized_size();
        Ok((deleted, bytes))
    }

    /// A file that could not be read may be damaged, and must not stay in the cache.
    fn evict(&self, file: &File) {
        self.io.object(file.path.as_str()).evict(file.bytes);
    }
}
