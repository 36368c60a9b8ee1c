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

use super::pruning::Predicates;
use super::snapshot::{DataFile, load_entries, partition_of};
use super::{REQUESTS_MAX, Scan};
use crate::cache::Key;

/// The approximate memory of a parsed manifest entry.
const ENTRY_BYTES: usize = 2048;
/// This many files of one group are read at a time.
const GROUP_REQUESTS: usize = 16;

struct DeleteFile {
    entry: iceberg::spec::DataFile,
    file: Arc<File>,
    partition: Key,
}

/// Delete files that are read and cached together.
#[derive(Default)]
struct Group {
    /// This is derived from all members.
    key: Key,
    files: Vec<Arc<DeleteFile>>,
    newest_sequence_number: i64,
}

/// The delete files of a snapshot. Those of the default partition apply to all data files.
#[derive(Default)]
pub struct DeleteIndex {
    positions_by_file: HashMap<String, Group>,
    positions_by_partition: HashMap<Key, Group>,
    equality_by_partition: HashMap<Key, Group>,
}

/// For each data file, the positions that each delete file names, with its sequence number.
type Positions = HashMap<String, Vec<(i64, Arc<RoaringTreemap>)>>;

/// A group that a scan keeps, because many files need it and it may be too large for the cache.
pub type SharedGroup = Arc<OnceCell<Arc<dyn Any + Send + Sync>>>;

impl DeleteIndex {
    fn add(&mut self, table: Key, delete: &Arc<DeleteFile>) {
        // Truncated bounds of the path can be equal without being a whole path.
        let is_whole = |path: &&String| path.ends_with(".parquet") || delete.entry.referenced_data_file().is_some();
        let group = match (delete.file.content, delete.file.referenced_data_file.as_ref().filter(is_whole)) {
            (DataContentType::EqualityDeletes, _) => self.equality_by_partition.entry(delete.partition).or_default(),
            (_, Some(path)) => self.positions_by_file.entry(path.clone()).or_default(),
            (_, None) => self.positions_by_partition.entry(delete.partition).or_default(),
        };
        let name = format!("{} {:?} {}", delete.file.sequence, delete.entry.content_offset(), delete.file.path);
        group.key = if group.files.is_empty() { table } else { group.key }.child(name);
        group.newest_sequence_number = group.newest_sequence_number.max(delete.file.sequence);
        group.files.push(delete.clone());
    }
}

fn groups_of<'a>(groups: &'a HashMap<Key, Group>, file: &DataFile, oldest: i64) -> Vec<&'a Group> {
    let own = groups.get(&file.partition).filter(|_| file.partition != Key::default());
    own.into_iter().chain(groups.get(&Key::default())).filter(|group| group.newest_sequence_number >= oldest).collect()
}

impl DataFile {
    pub fn live_rows(&self, deleted: &RoaringTreemap) -> u64 {
        self.rows - self.rows.checked_sub(1).map_or(0, |last| deleted.rank(last))
    }
}

impl Scan {
    /// Returns the path, the partition and the positions of the live rows of each named file that the snapshot has.
    pub async fn live_rows_of(&self, named: &positions::Positions) -> Result<Vec<(String, Partition, RoaringTreemap)>> {
        let mut files = self.snapshot.data_files(&self.io, &Predicates::default()).await?;
        files.retain(|file| named.contains_key(&*file.url));
        let describe = |file: Arc<DataFile>| async move {
            let mut live = RoaringTreemap::new();
            live.insert_range(0..file.rows);
            live -= &*self.deleted_rows(&file).await?.unwrap_or_default();
            let spec = self.metadata.partition_spec_by_id(file.spec_id);
            let types = spec.and_then(|spec| present_type(&self.metadata, spec));
            Ok((file.url.to_string(), Partition::of(file.spec_id, &file.partition_values, types.as_ref()), live))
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

        let own = index.positions_by_file.get(&*file.url);
        let shared = groups_of(&index.positions_by_partition, file, file.sequence_number);
        if own.is_some() || !shared.is_empty() {
            // A lookup of one row must not merge the bitmaps of all delete files again.
            let name = self.io.key.child(format!("deleted {} {}", file.sequence_number, file.url));
            let key = own.iter().chain(&shared).fold(name, |key, group| key.combined(group.key));
            bitmaps.push(cache.get_or_parse(key, self.merge_positions(&reader, own, &shared, file)).await?);
        }
        for group in groups_of(&index.equality_by_partition, file, file.sequence_number + 1) {
            let key = group.key.child(format!("{} {}", file.sequence_number, file.url));
            bitmaps.push(cache.get_or_parse(key, self.apply_equality(&reader, group, file)).await?);
        }
        Ok(())
    }

    async fn merge_positions(
        &self,
        reader: &Reader,
        own: Option<&Group>,
        shared: &[&Group],
        file: &DataFile,
    ) -> Result<(RoaringTreemap, usize)> {
        let mut loaded = Vec::new();
        if let Some(group) = own {
            loaded.push(Arc::new(self.read_positions(reader, group).await?.0));
        }
        for group in shared {
            loaded.push(self.shared_group(group, self.read_positions(reader, group)).await?);
        }
        let named = loaded.iter().filter_map(|positions| positions.get(&*file.url)).flatten();
        let deleted = named.filter(|(number, _)| *number >= file.sequence_number).map(|(_, bitmap)| &**bitmap).union();
        let bytes = deleted.serialized_size();
        Ok((deleted, bytes))
    }

    pub(super) async fn delete_index(&self) -> Result<&Arc<DeleteIndex>> {
        let load = || self.io.objects.cache.get_or_parse(self.snapshot.key.child("deletes"), self.read_index());
        self.delete_index.get_or_try_init(load).await
    }

    async fn read_index(&self) -> Result<(DeleteIndex, usize)> {
        let manifests = &self.snapshot.delete_manifests;
        let load = |position: usize| {
            load_entries(&self.io, &manifests[position], |content, entry| {
                let partition = Partition::of(content.spec.spec_id(), entry.data_file().partition(), None);
                let file = Arc::new(File::new(entry, Arc::new(partition)));
                let partition = partition_of(&content.spec, entry.data_file()).0;
                (DeleteFile { entry: entry.data_file().clone(), file, partition }, ENTRY_BYTES)
            })
        };
        let mut loads = futures::stream::iter(0..manifests.len()).map(load).buffered(REQUESTS_MAX);
        let (mut index, mut bytes) = (DeleteIndex::default(), 0);
        while let Some(files) = loads.try_next().await? {
            files.iter().for_each(|file| index.add(self.io.key, file));
            bytes += files.len() * ENTRY_BYTES;
        }
        Ok((index, bytes))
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

    async fn read_positions(&self, reader: &Reader, group: &Group) -> Result<(Positions, usize)> {
        let read = |position: usize| async move {
            let delete = &group.files[position];
            let named = positions::read(reader, &delete.entry).await.inspect_err(|_| self.evict(&delete.file))?;
            Ok::<_, LakeError>((delete.file.sequence, named))
        };
        let mut reads = futures::stream::iter(0..group.files.len()).map(read).buffer_unordered(GROUP_REQUESTS);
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
