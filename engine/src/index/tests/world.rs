//! A table `(k bigint, v text, p bigint, s text)` of staged files, with a unique index on `k`. The files lack `p`,
//! whose partition value is the number of the file.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use coldfront_core::frame::{EMBEDDED, Lake};
use coldfront_core::index::key::{self, Order, Value};
use coldfront_core::index::requests::{Build, Coverage};
use coldfront_core::index::seek::{self, Range, Reply, Seek, Values};
use coldfront_core::index::{Column, Definition, Keys};
use coldfront_core::types::ColumnType;
use coldfront_lake::Profile;
use coldfront_lake::io::ObjectIo;
use coldfront_lake::metadata::{FullSchema, NewFile};
use coldfront_lake::parquet::adapt;
use coldfront_lake::parquet::source::Source;
use coldfront_lake::parquet::writer::{FileWriter, Format, zstd};
use coldfront_lake::store::Stores;
use iceberg::spec::{DataContentType, DataFileBuilder, DataFileFormat, Literal};
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use serde_json::json;

use crate::cache::{Cache, CacheSettings};
use crate::index::source::files::LiveFile;
use crate::index::target::Target;
use crate::index::{Lookup, Owner, Store, Version};
use crate::runtime;
use crate::scan::DataFile;
use crate::storage::Objects;

/// The values of `k` and `s`.
pub type Row = (i64, Option<String>);

pub struct World {
    directory: tempfile::TempDir,
    pub store: Arc<Store>,
    pub version: Version,
    pub index: Definition,
    pub properties: WriterProperties,
    pub has_field_ids: bool,
    pub is_compacted: bool,
    /// The rows of all files ever written, by key, file ID and position, with the number of their file.
    rows: BTreeMap<(Vec<u8>, u128, u64), usize>,
    numbers: HashMap<String, usize>,
}

pub fn key_of(number: i64) -> Vec<u8> {
    let mut key = Vec::new();
    key::push(&mut key, Value::Integer(number), Order::default());
    key
}

pub fn range(low: i64, high: i64) -> Range {
    Range { low: key_of(low), high: key_of(high), ..Range::default() }
}

fn objects(directory: &Path) -> Arc<Objects> {
    let lake = Lake { warehouse: directory.display().to_string(), catalog_uri: EMBEDDED.into(), ..Lake::default() };
    let cache = Cache::new(&CacheSettings {
        memory_mb: 16,
        directory: directory.join("cache"),
        disk_mb: 0,
        columns: Default::default(),
    });
    let stores = Arc::new(Stores::new(&lake, Profile::Interactive));
    Objects::new(&lake, stores, Arc::new(cache), runtime::handle().clone())
}

impl World {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let warehouse = directory.path().display().to_string();
        let field = |id, name, kind| json!({"id": id, "name": name, "type": kind, "required": false});
        let metadata = json!({
            "format-version": 1, "table-uuid": uuid::Uuid::new_v4(), "location": warehouse, "last-updated-ms": 1,
            "last-column-id": 4, "partition-spec": [{"source-id": 3, "field-id": 1000, "name": "p", "transform": "identity"}],
            "schema": {"type": "struct", "fields": [field(1, "k", "long"), field(2, "v", "string"), field(3, "p", "long"), field(4, "s", "string")]},
        });
        let metadata = Arc::new(serde_json::from_value(metadata).unwrap());
        let objects = objects(directory.path());
        let keys = Keys::Stored(vec![(Column { name: "k".into(), ty: ColumnType::Int8 }, Order::default())]);
        Self {
            store: Store::new(directory.path().join("index"), 1),
            directory,
            version: Version { objects, metadata, snapshot: None, staged: Vec::new(), is_committed: true },
            index: Definition { keys, included: Vec::new(), is_unique: true },
            properties: WriterProperties::default(),
            has_field_ids: true,
            is_compacted: false,
            rows: BTreeMap::new(),
            numbers: HashMap::new(),
        }
    }

    pub fn add(&mut self, keys: impl IntoIterator<Item = i64>) {
        self.add_rows(&Vec::from_iter(keys.into_iter().map(|key| (key, None))));
    }

    /// Returns the key of a row in an index on `k`, on `s` or on both.
    pub fn key(&self, (k, s): &Row) -> Vec<u8> {
        let (Keys::Stored(columns), mut key) = (&self.index.keys, Vec::new()) else { panic!("keys are stored") };
        let s = s.as_ref().map_or(Value::Null, |text| Value::Bytes(text.as_bytes()));
        for (column, order) in columns {
            key::push(&mut key, if column.name == "k" { Value::Integer(*k) } else { s }, *order);
        }
        key
    }

    /// Returns the key, the file and the position of the table's rows, in the order of the index.
    pub fn places(&self) -> Vec<&(Vec<u8>, u128, u64)> {
        let live: Vec<_> = self.version.staged.iter().map(|new| self.numbers[new.file.file_path()]).collect();
        self.rows.iter().filter(|(_, file)| live.contains(file)).map(|(place, _)| place).collect()
    }

    pub fn add_rows(&mut self, rows: &[Row]) {
        let (keys, number) = (Int64Array::from_iter_values(rows.iter().map(|row| row.0)), self.numbers.len());
        let texts = StringArray::from_iter(rows.iter().map(|row| row.1.as_deref()));
        let values = StringArray::from_iter_values((0..keys.len()).map(|row| format!("{number} {row}")));
        let columns: [(_, ArrayRef); 3] =
            [("k", Arc::new(keys.clone())), ("v", Arc::new(values)), ("s", Arc::new(texts))];
        let mut batch = RecordBatch::try_from_iter(columns).unwrap();
        if self.has_field_ids {
            batch =
                adapt::batch(&batch, &adapt::arrow_schema(&self.version.metadata.full_schema()).unwrap(), "").unwrap();
        }
        let batch = batch.project(&[0, 1, batch.num_columns() - 1]).unwrap();
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(self.properties.clone())).unwrap();
        writer.write(&batch).unwrap();
        let (bytes, path) =
            (writer.into_inner().unwrap(), format!("{}/{number}.parquet", self.directory.path().display()));
        std::fs::write(&path, &bytes).unwrap();
        let (path, size) = match self.is_compacted {
            true => runtime::handle().block_on(self.compact(&path)),
            false => (path, bytes.len() as u64),
        };
        let mut file = DataFileBuilder::default();
        file.content(DataContentType::Data).file_format(DataFileFormat::Parquet).file_path(path.clone());
        file.record_count(keys.len() as u64).file_size_in_bytes(size).partition_spec_id(0);
        file.partition([Some(Literal::long(number as i64))].into_iter().collect());
        let new = NewFile { file: file.build().unwrap(), spec_id: 0 };
        let id = LiveFile::new(Arc::new(DataFile::staged(&self.version.metadata, &new))).id;
        let places = Vec::from_iter(rows.iter().zip(0..).map(|(row, at)| ((self.key(row), id, at), number)));
        self.rows.extend(places);
        self.numbers.insert(path, number);
        self.version.staged.push(new);
    }

    /// Copies the row groups of a file, as the compactor does.
    async fn compact(&self, path: &str) -> (String, u64) {
        let io: Arc<dyn ObjectIo> = Arc::new(self.version.objects.table(&self.version.metadata));
        let source = Source::open_whole(&io, path).await.unwrap();
        let mut format = Format::new(&self.version.metadata, source.footer.schema().clone(), zstd(), true);
        format.parquet = Some(source.footer.parquet_schema().clone());
        let mut writer = FileWriter::create(&io, format!("{path}.compacted"), format).unwrap();
        for (at, group) in source.metadata().row_groups().iter().enumerate() {
            let (chunks, filters) = source.row_group(at).await.unwrap();
            writer.copy(group, &Arc::new(chunks), filters).await.unwrap();
        }
        let written = writer.finish().await.unwrap();
        assert!(written.metadata.offset_index().unwrap()[0][1].page_locations().len() > 1);
        (written.url, written.bytes)
    }

    pub fn owner(&self) -> Owner<'_> {
        Owner { store: &self.store, database: "", warehouse: "" }
    }

    pub fn target(&self) -> Target {
        Target::new(&self.store, self.owner().table(&self.version.metadata), &self.version.metadata, &self.index)
            .unwrap()
    }

    pub fn cover(&self, build: Build) -> Coverage {
        self.owner().cover(&self.version, &self.index, build, &|| false).unwrap()
    }

    /// Waits for the background jobs, each of which has a reference to the store.
    pub fn settle(&self) {
        while Arc::strong_count(&self.store) > 1 {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }

    pub fn restart(&mut self) {
        self.settle();
        self.store = Store::new(self.store.disk.directory.clone(), 1);
    }

    pub fn empty_cache(&mut self) {
        self.version.objects = objects(self.directory.path());
        self.restart();
    }

    pub fn local_files(&self) -> Vec<PathBuf> {
        std::fs::read_dir(&self.store.disk.directory).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    pub fn seek(&self, seek: &Seek) -> (Reply, Vec<u8>) {
        let columns = [Column { name: "v".into(), ty: ColumnType::Text }];
        let lookup = Lookup::new(self.owner(), &self.version, 0, &self.index, &columns);
        let state = lookup.state(&self.version, &|| false).unwrap().unwrap();
        let bytes = lookup.seek_now(&state, seek).unwrap_or_else(|| lookup.seek(&state, seek, &|| false).unwrap());
        seek::decode(&bytes).map(|(reply, values)| (reply, values.to_vec())).unwrap()
    }

    /// Reads the ranges to their ends, and compares the rows with the map. Returns how many came from pages.
    pub fn check(&self, mut seek: Seek, between_requests: impl Fn(&Self)) -> u32 {
        let live: Vec<_> = self.version.staged.iter().map(|new| self.numbers[new.file.file_path()]).collect();
        let stack = |Range { low, high, .. }: &Range| {
            let rows = self.rows.range((low.clone(), 0, 0)..(low.max(high).clone(), 0, 0));
            let rows = rows.map(|(place, file)| (*file, place.2)).filter(|(file, _)| live.contains(file));
            if seek.is_backward { Vec::from_iter(rows) } else { rows.rev().collect() }
        };
        let (mut expected, mut from_pages) = (Vec::from_iter(seek.ranges.iter().map(stack)), 0);
        while !seek.ranges.is_empty() {
            let (reply, values) = self.seek(&seek);
            assert!(reply.uncovered_files == 0 && reply.rows.len() <= seek.rows_max as usize);
            let (mut rows, mut at) = (reply.rows.iter().zip(Values(&values)), 0);
            for part in reply.ranges {
                assert!(part.rows <= seek.rows_per_range_max);
                for (&(file, position), value) in rows.by_ref().take(part.rows as usize) {
                    let file = self.numbers[&reply.files[file as usize]];
                    assert_eq!(Some((file, position)), expected[at].pop());
                    assert_eq!(value.unwrap(), format!("{file} {position}").as_bytes());
                }
                if part.resume.is_some() {
                    seek.ranges[at].resume = part.resume;
                    at += 1;
                } else {
                    seek.ranges.remove(at);
                    assert_eq!(expected.remove(at), []);
                }
            }
            from_pages += reply.rows_from_pages;
            between_requests(self);
        }
        from_pages
    }

    pub fn check_all(&self) {
        for is_backward in [false, true] {
            let (ranges, all) = (vec![Range { high: vec![u8::MAX], ..Range::default() }], u32::MAX);
            self.check(Seek { ranges, is_backward, rows_max: all, rows_per_range_max: all, ..Seek::default() }, |_| {});
        }
    }
}
