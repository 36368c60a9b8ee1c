//! The live files of a snapshot. Manifests are loaded when a scan cannot prune them, and are cached in parsed form.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use coldfront_lake::io::ObjectIo;
use coldfront_lake::manifest::{self, ManifestContent};
use coldfront_lake::metadata::NewFile;
use coldfront_lake::{LakeError, Result};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{
    DataFileFormat, ManifestContentType, ManifestEntry, ManifestFile, PartitionSpec, Schema, Struct, TableMetadata,
    Transform,
};

use super::REQUESTS_MAX;
use super::pruning::Predicates;
use super::statistics::{Statistics, scalar};
use crate::cache::Key;
use crate::duckdb::table_scan::Scalar;
use crate::storage::TableIo;

pub struct DataFile {
    pub url: Arc<str>,
    pub size: u64,
    pub rows: u64,
    pub sequence_number: i64,
    pub format: DataFileFormat,
    pub spec_id: i32,
    pub partition: Key,
    pub partition_values: Struct,
    /// The values of identity partitions, by the ID of their source column.
    pub constants: Vec<(i32, Option<Scalar>)>,
    pub statistics: Statistics,
}

type DataFiles = Vec<Arc<DataFile>>;

struct DataManifest {
    statistics: Statistics,
    /// This saves a cache lookup for each manifest and query.
    files: Mutex<Weak<DataFiles>>,
    file: ManifestFile,
}

/// A parsed manifest list. The default is the state of a table without snapshots.
#[derive(Default)]
pub struct Snapshot {
    pub key: Key,
    data_manifests: Vec<DataManifest>,
    pub delete_manifests: Vec<ManifestFile>,
    /// These totals are only estimates in format version 1, and include deleted rows.
    pub rows: u64,
    pub files: u64,
}

impl Snapshot {
    pub async fn load(io: &TableIo, metadata: &TableMetadata, manifest_list: &str) -> Result<Arc<Self>> {
        let key = io.key.child(manifest_list);
        let load = async {
            let mut manifests = parse(io, manifest_list, |bytes| manifest::decode_list(manifest_list, bytes)).await?;
            let bytes = manifests.iter().map(|file| 2 * size_of::<DataManifest>() + file.manifest_path.len()).sum();
            // A scan returns older rows first, as a heap usually does.
            manifests.sort_by_key(|file| file.min_sequence_number);
            let mut snapshot = Self { key, ..Self::default() };
            manifests.into_iter().for_each(|file| snapshot.add(file, metadata));
            Ok((snapshot, bytes))
        };
        io.objects.cache.get_or_parse(key, load).await
    }

    fn add(&mut self, file: ManifestFile, metadata: &TableMetadata) {
        if file.content == ManifestContentType::Deletes {
            return self.delete_manifests.push(file);
        }
        self.rows += file.added_rows_count.unwrap_or(0) + file.existing_rows_count.unwrap_or(0);
        self.files += u64::from(file.added_files_count.unwrap_or(0) + file.existing_files_count.unwrap_or(0));
        let spec = metadata.partition_spec_by_id(file.partition_spec_id);
        let statistics = spec.map(|spec| Statistics::of_manifest(&file, metadata.current_schema(), spec));
        self.data_manifests.push(DataManifest {
            statistics: statistics.unwrap_or_default(),
            files: Mutex::default(),
            file,
        });
    }

    pub fn manifests(&self) -> impl Iterator<Item = &ManifestFile> {
        self.data_manifests.iter().map(|manifest| &manifest.file).chain(&self.delete_manifests)
    }

    /// Returns the data files that may contain rows that pass the predicates.
    pub async fn data_files(&self, io: &TableIo, predicates: &Predicates) -> Result<DataFiles> {
        let add_matching = |found: &mut Vec<_>, position: usize, files: &DataFiles| {
            let matching = files.iter().filter(|file| predicates.may_match_file(file, &[]));
            found.extend(matching.map(|file| (position, file.clone())));
        };
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for (position, manifest) in self.data_manifests.iter().enumerate() {
            if predicates.may_match(&manifest.statistics, &[]) {
                match manifest.files.lock().unwrap_or_else(PoisonError::into_inner).upgrade() {
                    Some(files) => add_matching(&mut found, position, &files),
                    None => missing.push(position),
                }
            }
        }
        let load = |position: usize| async move {
            Ok::<_, LakeError>((position, self.data_manifests[position].load(io).await?))
        };
        let mut loads = futures::stream::iter(missing).map(load).buffer_unordered(REQUESTS_MAX);
        while let Some((position, files)) = loads.try_next().await? {
            add_matching(&mut found, position, &files);
        }
        found.sort_by_key(|(position, _)| *position);
        Ok(found.into_iter().map(|(_, file)| file).collect())
    }
}

impl DataManifest {
    async fn load(&self, io: &TableIo) -> Result<Arc<DataFiles>> {
        let files = load_entries(io, &self.file, |content, entry| {
            let file =
                DataFile::new(&content.schema, &content.spec, entry.data_file(), entry.sequence_number().unwrap_or(0));
            let bytes = size_of::<DataFile>() + file.url.len() + file.statistics.memory_bytes();
            (file, bytes)
        });
        files.await.inspect(|files| *self.files.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(files))
    }
}

impl DataFile {
    /// Describes a file that is newer than all delete files.
    pub fn staged(metadata: &TableMetadata, new: &NewFile) -> Self {
        let unknown = PartitionSpec::unpartition_spec();
        let spec = metadata.partition_spec_by_id(new.spec_id).map_or(&unknown, |spec| spec);
        Self::new(metadata.current_schema(), spec, &new.file, metadata.last_sequence_number() + 1)
    }

    /// Describes a Parquet file whose partition and statistics are unknown.
    pub fn unlisted(url: &str, size: u64, rows: u64, sequence_number: i64) -> Self {
        let (url, format, partition_values) = (url.into(), DataFileFormat::Parquet, Struct::empty());
        let (spec_id, partition, constants, statistics) = Default::default();
        Self { url, size, rows, sequence_number, format, spec_id, partition, partition_values, constants, statistics }
    }

    fn new(schema: &Schema, spec: &PartitionSpec, file: &iceberg::spec::DataFile, sequence_number: i64) -> Self {
        let (partition, values) = partition_of(spec, file);
        let statistics = Statistics::of_file(file, schema, spec, &values);
        let identities = spec.fields().iter().zip(values).filter(|(field, _)| field.transform == Transform::Identity);
        Self {
            url: file.file_path().into(),
            size: file.file_size_in_bytes(),
            rows: file.record_count(),
            sequence_number,
            format: file.file_format(),
            spec_id: spec.spec_id(),
            partition,
            partition_values: file.partition().clone(),
            constants: identities.map(|(field, value)| (field.source_id, value)).collect(),
            statistics,
        }
    }
}

/// Returns a key for an entry's partition, and its values. The key does not change when a type is promoted, and all
/// unpartitioned specs share the default key.
pub fn partition_of(spec: &PartitionSpec, file: &iceberg::spec::DataFile) -> (Key, Vec<Option<Scalar>>) {
    let values = file.partition().iter();
    let values: Vec<_> = values.map(|value| scalar(&value?.as_primitive_literal()?)).collect();
    match spec.is_unpartitioned() {
        true => (Key::default(), values),
        false => (Key::default().child(format!("{} {values:?}", spec.spec_id())), values),
    }
}

/// Returns the live entries of a manifest. `convert` returns the form in which an entry is cached, and its size.
pub async fn load_entries<T: Send + Sync + 'static>(
    io: &TableIo,
    file: &ManifestFile,
    convert: impl Fn(&ManifestContent, &ManifestEntry) -> (T, usize),
) -> Result<Arc<Vec<Arc<T>>>> {
    let load = async {
        let content = parse(io, &file.manifest_path, |bytes| manifest::decode(file, bytes)).await?;
        let (mut entries, mut total) = (Vec::new(), 0);
        for entry in content.entries.iter().filter(|entry| entry.is_alive()) {
            let (entry, bytes) = convert(&content, entry);
            entries.push(Arc::new(entry));
            total += bytes;
        }
        Ok((entries, total))
    };
    // Entries inherit the sequence number, which changes if a commit is retried with the same manifest.
    let key = io.key.child(format!("{} {}", file.sequence_number, file.manifest_path));
    io.objects.cache.get_or_parse(key, load).await
}

async fn parse<T>(io: &TableIo, url: &str, decode: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
    let bytes = io.get(url).await?;
    decode(&bytes).inspect_err(|_| io.object(url).evict(bytes.len() as u64))
}
