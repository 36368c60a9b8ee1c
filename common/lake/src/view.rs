//! The live files of a snapshot, without their column statistics: about 300 bytes for each file.

use std::collections::HashMap;
use std::sync::Arc;

use futures::TryStreamExt;
use iceberg::spec::{
    DataContentType, DataFileFormat, ManifestEntry, ManifestFile, Snapshot, StructType, TableMetadata,
};

use crate::error::{LakeError, Result};
use crate::io::ObjectIo;
use crate::manifest::referenced_data_file;
use crate::metadata::summary::Totals;
use crate::metadata::{Loaded, defaults};
pub use crate::parquet::data_file::Partition;
use crate::parquet::source::Source;
use crate::partition_schema::present_type;
use crate::read::Reader;

/// A live file.
#[derive(Debug)]
pub struct File {
    pub path: String,
    pub partition: Arc<Partition>,
    pub content: DataContentType,
    pub format: DataFileFormat,
    /// Data sequence number.
    pub sequence: i64,
    /// The sequence number of the snapshot that has added the file.
    pub added_at: i64,
    pub records: u64,
    pub bytes: u64,
    pub equality_ids: Vec<i32>,
    /// The only data file that a position delete file refers to, if its manifest entry shows that.
    pub referenced_data_file: Option<String>,
    /// The lower bounds of the columns that the [`Viewer`] was created with.
    pub lower_bounds: Vec<Option<iceberg::spec::Datum>>,
    /// The columns with a [default](defaults) that a data file may lack. Only a [`Viewer`] looks for them.
    pub missing_defaults: Vec<i32>,
}

impl File {
    pub fn new(entry: &ManifestEntry, partition: Arc<Partition>) -> Self {
        let file = &entry.data_file;
        Self {
            path: file.file_path().to_owned(),
            partition,
            content: file.content_type(),
            format: file.file_format(),
            sequence: entry.sequence_number.unwrap_or_default(),
            added_at: entry.file_sequence_number.or(entry.sequence_number).unwrap_or_default(),
            records: file.record_count(),
            bytes: file.file_size_in_bytes(),
            equality_ids: file.equality_ids().unwrap_or_default(),
            referenced_data_file: referenced_data_file(file),
            lower_bounds: Vec::new(),
            missing_defaults: Vec::new(),
        }
    }

    pub async fn open(&self, io: &Arc<dyn ObjectIo>) -> Result<Source> {
        self.require_parquet()?;
        Source::open(io, &self.path, self.bytes).await
    }

    pub fn require_parquet(&self) -> Result<()> {
        match self.format {
            DataFileFormat::Parquet => Ok(()),
            format => Err(LakeError::Refused(format!(
                "{} has format {format}, but only Parquet files are supported: use the engine that wrote it",
                self.path
            ))),
        }
    }
}

#[derive(Default)]
pub struct View {
    /// The snapshot's sequence number. The view includes all deletes up to it.
    pub sequence: i64,
    pub data: Vec<Arc<File>>,
    pub deletes: Vec<Arc<File>>,
    pub totals: Totals,
    pub manifests: Vec<ManifestFile>,
    /// The live files of each manifest, by its path.
    pub by_manifest: HashMap<String, Arc<Vec<Arc<File>>>>,
}

/// Returns the current data files that lack the default of a column.
pub async fn lacking_defaults(reader: &Reader, metadata: &Arc<TableMetadata>) -> Result<Vec<Arc<File>>> {
    let head = Loaded { metadata: Arc::clone(metadata), refs: HashMap::new(), metadata_location: None };
    let files = Viewer::default().view(reader, &head).await?.data;
    Ok(files.into_iter().filter(|file| !file.missing_defaults.is_empty()).collect())
}

/// Creates views of successive snapshots of one table, and reads the manifests that they share only once.
#[derive(Clone, Default)]
pub struct Viewer {
    manifests: HashMap<String, Arc<Vec<Arc<File>>>>,
    partitions: HashMap<Arc<Partition>, ()>,
    /// Columns whose lower bounds are kept.
    bounds_of: Vec<i32>,
    /// The columns that have a default.
    defaults: Vec<(i32, i32)>,
}

impl Viewer {
    pub fn new(bounds_of: Vec<i32>) -> Self {
        Self { bounds_of, ..Self::default() }
    }

    pub async fn view(&mut self, reader: &Reader, head: &Loaded) -> Result<View> {
        self.view_of(reader, &head.metadata, head.metadata.current_snapshot().map(|snapshot| &**snapshot)).await
    }

    /// Like [`Self::view`], for a snapshot that need not be part of the metadata yet.
    pub async fn view_of(
        &mut self,
        reader: &Reader,
        metadata: &TableMetadata,
        snapshot: Option<&Snapshot>,
    ) -> Result<View> {
        let manifests = match snapshot {
            Some(snapshot) => reader.manifests(metadata, snapshot).await?,
            None => Vec::new(),
        };
        let defaults = defaults::counted_ids(metadata);
        if self.defaults != defaults {
            (self.defaults, self.manifests) = (defaults, HashMap::new());
        }
        let known = std::mem::take(&mut self.manifests);
        let present = metadata.partition_specs_iter();
        let present: HashMap<i32, StructType> =
            present.filter_map(|spec| Some((spec.spec_id(), present_type(metadata, spec)?))).collect();
        let missing = manifests.iter().filter(|m| !known.contains_key(&m.manifest_path)).cloned().collect();
        let mut reads = reader.each_manifest(missing);
        let mut found = HashMap::new();
        while let Some((manifest, content)) = reads.try_next().await? {
            let live = content.entries.iter().filter(|entry| entry.is_alive());
            let spec_id = content.spec.spec_id();
            let files: Vec<_> = live.map(|entry| Arc::new(self.file(entry, spec_id, present.get(&spec_id)))).collect();
            found.insert(manifest.manifest_path.clone(), Arc::new(files));
        }
        found.extend(known);
        // Forget the manifests that this snapshot no longer has.
        for manifest in &manifests {
            if let Some(files) = found.remove(&manifest.manifest_path) {
                self.manifests.insert(manifest.manifest_path.clone(), files);
            }
        }
        Ok(self.assemble(snapshot.map_or(0, Snapshot::sequence_number), manifests))
    }

    fn assemble(&self, sequence: i64, manifests: Vec<ManifestFile>) -> View {
        let mut view = View { sequence, by_manifest: self.manifests.clone(), ..View::default() };
        for file in manifests.iter().filter_map(|m| self.manifests.get(&m.manifest_path)).flat_map(|f| f.iter()) {
            view.totals.add(file.content, file.records, file.bytes);
            match file.content {
                DataContentType::Data => view.data.push(Arc::clone(file)),
                _ => view.deletes.push(Arc::clone(file)),
            }
        }
        view.manifests = manifests;
        view
    }

    fn file(&mut self, entry: &ManifestEntry, spec_id: i32, present: Option<&StructType>) -> File {
        let file = &entry.data_file;
        let partition = Arc::new(Partition::of(spec_id, file.partition(), present));
        let partition = match self.partitions.get_key_value(&partition) {
            Some((known, ())) => Arc::clone(known),
            None => {
                self.partitions.insert(Arc::clone(&partition), ());
                partition
            }
        };
        let bounds = self.bounds_of.iter().map(|id| file.lower_bounds().get(id).cloned());
        let missing_defaults = defaults::lacking(file, &self.defaults);
        File { lower_bounds: bounds.collect(), missing_defaults, ..File::new(entry, partition) }
    }
}
