//! Finds the delete files that may apply to a data file.
//!
//! Each manifest is indexed once, and the snapshots that list it share that work. A drain therefore costs the next scan one
//! small manifest, however many delete files the table has.

use std::collections::HashMap;
use std::sync::Arc;

use coldfront_lake::Result;
use coldfront_lake::manifest::ManifestContent;
use coldfront_lake::parquet::data_file::Partition;
use coldfront_lake::view::File;
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{DataContentType, DataFileFormat};

use super::REQUESTS_MAX;
use super::data_file::{DataFile, partition_of};
use super::manifest::{Manifest, hash_of};
use crate::cache::Key;
use crate::storage::TableIo;

/// The approximate memory of a delete file without its path, and of a whole manifest entry.
const FILE_BYTES: usize = 480;
const ENTRY_BYTES: usize = 2048;

pub struct DeleteFile {
    pub file: Arc<File>,
    /// Only a format other than Parquet needs the whole entry.
    pub entry: Option<Box<iceberg::spec::DataFile>>,
    partition: Key,
    pub key: Key,
}

/// The delete files of one manifest.
#[derive(Default)]
pub struct DeleteFiles {
    /// The position deletes of single data files, sorted by the hash of that file's path. A collision only costs a read,
    /// because a delete file has the path too.
    of_one_file: Vec<(u64, Arc<DeleteFile>)>,
    /// Other programs write delete files that apply to a whole partition.
    shared: Vec<Arc<DeleteFile>>,
}

impl DeleteFiles {
    fn of(table: Key, content: ManifestContent) -> (Self, usize) {
        let (mut all, mut bytes) = (Self::default(), 0);
        for entry in &content.entries {
            let stored = entry.data_file();
            let file = File::new(entry, Arc::new(Partition::of(content.spec.spec_id(), stored.partition(), None)));
            // Truncated bounds of the path can be equal without being a whole path.
            let is_whole = |path: &&String| path.ends_with(".parquet") || stored.referenced_data_file().is_some();
            let target = file.referenced_data_file.as_ref().filter(is_whole).map(hash_of);
            let target = target.filter(|_| file.content != DataContentType::EqualityDeletes);
            let delete = Arc::new(DeleteFile {
                key: table.child(format!("{} {:?} {}", file.sequence, stored.content_offset(), file.path)),
                entry: (file.format != DataFileFormat::Parquet).then(|| stored.clone().into()),
                partition: partition_of(&content.spec, stored).0,
                file: Arc::new(File { referenced_data_file: None, ..file }),
            });
            bytes += FILE_BYTES + delete.file.path.len() + delete.entry.as_ref().map_or(0, |_| ENTRY_BYTES);
            match target {
                Some(target) => all.of_one_file.push((target, delete)),
                None => all.shared.push(delete),
            }
        }
        all.of_one_file.sort_unstable_by_key(|(target, _)| *target);
        (all, bytes)
    }

    fn of_path(&self, hash: u64) -> impl Iterator<Item = &Arc<DeleteFile>> {
        let rest = &self.of_one_file[self.of_one_file.partition_point(|(target, _)| *target < hash)..];
        rest.iter().take_while(move |(target, _)| *target == hash).map(|(_, delete)| delete)
    }
}

/// Delete files that are read and cached together.
#[derive(Default)]
pub struct Group {
    /// This is derived from all members.
    pub key: Key,
    pub files: Vec<Arc<DeleteFile>>,
    newest_sequence_number: i64,
}

impl Group {
    fn add(&mut self, delete: &Arc<DeleteFile>) {
        self.key = self.key.plus(delete.key);
        self.newest_sequence_number = self.newest_sequence_number.max(delete.file.sequence);
        self.files.push(delete.clone());
    }
}

/// The delete files of a snapshot. Those of the default partition apply to all data files.
#[derive(Default)]
pub struct DeleteIndex {
    /// These are in the order of the snapshot's delete manifests.
    manifests: Vec<Arc<DeleteFiles>>,
    positions_by_partition: HashMap<Key, Group>,
    equality_by_partition: HashMap<Key, Group>,
}

impl DeleteIndex {
    pub async fn load(io: &TableIo, manifests: &[Manifest<DeleteFiles>]) -> Result<Self> {
        let load = |at: usize| manifests[at].load(io, |content| DeleteFiles::of(io.key, content));
        let loaded: Vec<_> = match manifests.iter().map(Manifest::in_memory).collect() {
            Some(all) => all,
            None => futures::stream::iter(0..manifests.len()).map(load).buffered(REQUESTS_MAX).try_collect().await?,
        };
        let mut index = Self::default();
        for delete in loaded.iter().flat_map(|files| &files.shared) {
            let groups = match delete.file.content {
                DataContentType::EqualityDeletes => &mut index.equality_by_partition,
                _ => &mut index.positions_by_partition,
            };
            groups.entry(delete.partition).or_default().add(delete);
        }
        Ok(Self { manifests: loaded, ..index })
    }

    /// Returns the position delete files that name only this data file.
    pub fn own_positions(&self, file: &DataFile) -> Vec<Arc<DeleteFile>> {
        let hash = hash_of(&*file.url);
        self.manifests.iter().flat_map(|files| files.of_path(hash)).cloned().collect()
    }

    /// Returns the numbers of the manifests that have [`Self::own_positions`].
    pub fn manifests_of(&self, file: &DataFile) -> impl Iterator<Item = usize> {
        let hash = hash_of(&*file.url);
        (0..self.manifests.len()).filter(move |at| self.manifests[*at].of_path(hash).next().is_some())
    }

    pub fn shared_positions(&self, file: &DataFile) -> Vec<&Group> {
        groups_of(&self.positions_by_partition, file, file.sequence_number)
    }

    pub fn equality(&self, file: &DataFile) -> Vec<&Group> {
        groups_of(&self.equality_by_partition, file, file.sequence_number + 1)
    }
}

fn groups_of<'a>(groups: &'a HashMap<Key, Group>, file: &DataFile, oldest: i64) -> Vec<&'a Group> {
    let own = groups.get(&file.partition).filter(|_| file.partition != Key::default());
    own.into_iter().chain(groups.get(&Key::default())).filter(|group| group.newest_sequence_number >= oldest).collect()
}
