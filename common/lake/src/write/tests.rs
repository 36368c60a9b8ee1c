//! Writes tables to memory, commits them, and reads them back through the manifests.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Mutex;

use arrow_array::builder::{Int16Builder, ListBuilder, MapBuilder, StringBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Float64Array, Int64Array, RecordBatch, StringArray, StructArray};
use arrow_schema::{DataType, Field};
use async_trait::async_trait;
use futures::TryStreamExt;
use iceberg::spec::{Literal, Manifest, Operation};
use serde_json::{Value, json};

use super::*;
use crate::catalog::TableId;
use crate::commit::{self, Change};
use crate::io::Upload;
use crate::metadata::Loaded;
use crate::parquet::source::Source;
use crate::read::Reader;
use crate::view::Viewer;

/// A store that is full when it holds `capacity` objects.
struct Memory {
    objects: Mutex<HashMap<String, Bytes>>,
    capacity: usize,
}

#[async_trait]
impl ObjectIo for Memory {
    async fn get(&self, url: &str) -> Result<Bytes> {
        Ok(self.objects.lock().unwrap()[url].clone())
    }

    async fn get_range(&self, url: &str, range: Range<u64>) -> Result<Bytes> {
        Ok(self.get(url).await?.slice(range.start as usize..range.end as usize))
    }

    async fn put(&self, url: &str, bytes: Bytes) -> Result<()> {
        let mut objects = self.objects.lock().unwrap();
        if objects.len() == self.capacity {
            return Err(LakeError::Refused("full".to_owned()));
        }
        objects.insert(url.to_owned(), bytes);
        Ok(())
    }

    async fn upload(&self, _: &str) -> Result<Box<dyn Upload>> {
        unreachable!("small files are written with one request")
    }

    async fn delete(&self, urls: &[String]) -> Result<()> {
        self.objects.lock().unwrap().retain(|url, _| !urls.contains(url));
        Ok(())
    }
}

struct Table {
    io: Arc<dyn ObjectIo>,
    head: Loaded,
}

impl Table {
    fn new(partition_by: Option<(i32, &str)>, sort_fields: Value) -> Self {
        let field = |id: i32, name: &str, kind: Value| json!({"id": id, "name": name, "required": false, "type": kind});
        let list = json!({"type": "list", "element-id": 7, "element-required": false, "element": "int"});
        let fields = [
            field(1, "id", "long".into()),
            field(
                2,
                "point",
                json!({"type": "struct", "fields": [field(4, "x", "double".into()), field(8, "label", "string".into())]}),
            ),
            field(
                3,
                "tags",
                json!({"type": "map", "key-id": 5, "key": "uuid", "value-id": 6, "value-required": false, "value": list}),
            ),
        ];
        let spec = partition_by
            .map(|(id, transform)| json!({"source-id": id, "field-id": 1000, "name": "p", "transform": transform}));
        let order_id = i32::from(sort_fields != json!([]));
        let metadata = json!({
            "format-version": 2, "table-uuid": uuid::Uuid::new_v4().to_string(), "location": "s3://lake/t",
            "last-sequence-number": 0, "last-updated-ms": 0, "last-column-id": 8, "last-partition-id": 1000,
            "current-schema-id": 0, "schemas": [{"type": "struct", "schema-id": 0, "fields": fields}],
            "default-spec-id": 0, "partition-specs": [{"spec-id": 0, "fields": spec.as_slice()}],
            "default-sort-order-id": order_id, "sort-orders": [{"order-id": order_id, "fields": sort_fields}],
        });
        let metadata = Arc::new(serde_json::from_value(metadata).unwrap());
        let io = Arc::new(Memory { objects: Mutex::default(), capacity: usize::MAX });
        Self { io, head: Loaded { metadata, refs: HashMap::new(), metadata_location: None } }
    }

    fn writer(&self, options: Options) -> TableWriter {
        TableWriter::new(self.io.clone(), self.head.metadata.clone(), options).unwrap()
    }

    async fn write(&self, ids: impl Iterator<Item = i64>, options: Options) -> Result<Vec<NewFile>> {
        let mut writer = self.writer(options);
        for ids in ids.collect::<Vec<_>>().chunks(500) {
            let ids: ArrayRef = Arc::new(Int64Array::from(ids.to_vec()));
            writer.write(&RecordBatch::try_from_iter([("id", ids)]).unwrap()).await?;
        }
        writer.finish().await
    }

    async fn read(&self, new: &NewFile) -> Vec<RecordBatch> {
        let source = Source::open_footer(&self.io, new.file.file_path(), new.file.file_size_in_bytes()).await.unwrap();
        source.into_batches().build().unwrap().try_collect().await.unwrap()
    }

    async fn ids(&self, new: &NewFile) -> Vec<i64> {
        self.read(new)
            .await
            .iter()
            .flat_map(|batch| batch["id"].as_primitive::<Int64Type>().values().to_vec())
            .collect()
    }

    /// Returns the operation, and the numbers of live data files and delete files.
    async fn commit(&mut self, change: Change) -> Result<(Operation, usize, usize)> {
        let reader = Reader::uncached(self.io.clone());
        let prepared = commit::build(&reader, &TableId::new("n", "t"), &self.head, change).await?;
        self.head = commit::advance(&self.head, &prepared.updates)?;
        let view = Viewer::default().view(&reader, &self.head).await?;
        for file in &view.manifests {
            let independent = Manifest::parse_avro(&self.io.get(&file.manifest_path).await?).unwrap();
            let ours = reader.manifest(file).await?.entries;
            assert!(
                independent
                    .entries()
                    .iter()
                    .map(|entry| &entry.data_file)
                    .eq(ours.iter().map(|entry| &entry.data_file))
            );
        }
        let summary = self.head.metadata.current_snapshot().unwrap().summary();
        assert_eq!(crate::metadata::summary::Totals::from_summary(summary), Some(view.totals));
        Ok((summary.operation.clone(), view.data.len(), view.deletes.len()))
    }
}

const ROWS: i64 = 20_000;

fn shuffled() -> impl Iterator<Item = i64> {
    (0..ROWS).map(|row| row * 7919 % ROWS)
}

fn little_memory() -> Options {
    Options { memory_bytes: 128 * 1024, ..Options::default() }
}

#[tokio::test]
async fn each_partition_gets_one_file_in_whatever_order_its_rows_arrive() {
    let (table, directory) = (Table::new(Some((1, "truncate[1000]")), json!([])), tempfile::tempdir().unwrap());
    let spilling = Options { spill_directory: Some(directory.path().to_owned()), ..little_memory() };
    let cases = [
        (shuffled().collect::<Vec<_>>(), spilling, true),
        ((0..ROWS).collect(), little_memory(), true),
        (shuffled().collect(), little_memory(), false),
    ];
    for (input, options, is_compact) in cases {
        let (files, mut all) = (table.write(input.into_iter(), options).await.unwrap(), Vec::new());
        assert_eq!(files.len() == 20, is_compact);
        for new in &files {
            let ids = table.ids(new).await;
            assert!(ids.iter().all(|id| new.file.partition()[0] == Some(Literal::long(id - id % 1000))));
            all.extend(ids);
        }
        all.sort_unstable();
        assert!(all.into_iter().eq(0..ROWS));
    }
}

#[tokio::test]
async fn the_sort_order_holds_throughout_each_file() {
    let table = Table::new(
        None,
        json!([{"source-id": 1, "transform": "identity", "direction": "desc", "null-order": "nulls-last"}]),
    );
    assert_eq!(table.write((0..ROWS).rev(), little_memory()).await.unwrap().len(), 1);
    let files = table.write(shuffled(), little_memory()).await.unwrap();
    assert!(files.len() > 1 && files.iter().map(|new| new.file.record_count()).sum::<u64>() == ROWS as u64);
    for new in &files {
        assert!(new.file.sort_order_id() == Some(1) && table.ids(new).await.iter().rev().is_sorted());
    }
}

#[tokio::test]
async fn nested_columns_are_converted_partitioned_and_counted() {
    let table = Table::new(Some((8, "identity")), json!([]));
    let members = vec![Field::new("label", DataType::Utf8, true), Field::new("x", DataType::Float64, true)];
    let values: Vec<ArrayRef> =
        vec![Arc::new(StringArray::from(vec!["a"; 3])), Arc::new(Float64Array::from(vec![1.0, f64::NAN, f64::NAN]))];
    let point: ArrayRef = Arc::new(StructArray::new(members.into(), values, Some(vec![true, true, false].into())));
    let mut tags = MapBuilder::new(None, StringBuilder::new(), ListBuilder::new(Int16Builder::new()));
    tags.keys().append_value(uuid::Uuid::max().to_string());
    tags.values().append_value([Some(7), None]);
    [true, false, true].into_iter().for_each(|is_valid| tags.append(is_valid).unwrap());
    let mut writer = table.writer(Options::default());
    writer
        .write(&RecordBatch::try_from_iter([("point", point), ("tags", Arc::new(tags.finish()) as ArrayRef)]).unwrap())
        .await
        .unwrap();
    let files = writer.finish().await.unwrap();
    let summary: Vec<_> =
        files.iter().map(|new| (new.file.partition()[0].clone(), new.file.nan_value_counts()[&4])).collect();
    assert_eq!(summary, [(Some(Literal::string("a")), 1), (None, 0)]);
    assert!(!files[0].file.upper_bounds().contains_key(&4));
    let tags = arrow_cast::display::array_value_to_string(&table.read(&files[0]).await[0]["tags"], 0).unwrap();
    assert_eq!(tags, format!("{{{}: [7, ]}}", "f".repeat(32)));
}

#[tokio::test]
async fn a_failed_write_leaves_no_file() {
    let store = Arc::new(Memory { objects: Mutex::default(), capacity: 5 });
    let table = Table { io: store.clone(), ..Table::new(Some((1, "identity")), json!([])) };
    assert!(table.write(0..40, Options::default()).await.is_err());
    assert!(store.objects.lock().unwrap().is_empty());
}

#[tokio::test]
async fn snapshots_are_chained_without_a_catalog() {
    let mut table = Table::new(Some((1, "truncate[10]")), json!([]));
    let files = table.write(0..30, Options::default()).await.unwrap();
    assert_eq!(
        table.commit(Change { added: files.clone(), ..Change::default() }).await.unwrap(),
        (Operation::Append, 3, 0)
    );

    let deleted = files.iter().map(|new| DeletedRows {
        path: new.file.file_path().to_owned(),
        partition: Partition { spec_id: new.spec_id, values: new.file.partition().clone() },
        positions: [1, 5].into(),
    });
    let added = position_deletes(&table.io, &table.head.metadata, deleted.collect()).await.unwrap();
    let read = positions::read(&Reader::uncached(table.io.clone()), &added[0].file).await.unwrap();
    assert_eq!(read, HashMap::from([(files[0].file.file_path().to_owned(), [1, 5].into())]));
    assert_eq!(table.commit(Change { added, ..Change::default() }).await.unwrap(), (Operation::Delete, 3, 3));

    let removal = Change { removed: HashSet::from([files[0].file.file_path().to_owned()]), ..Change::default() };
    assert_eq!(table.commit(removal.clone()).await.unwrap(), (Operation::Delete, 2, 2));
    assert!(matches!(table.commit(removal).await, Err(LakeError::Conflict { .. })));

    // The new store has none of the manifests.
    table.io = Table::new(None, json!([])).io;
    let added = table.write(0..1, Options::default()).await.unwrap();
    assert_eq!(
        table.commit(Change { added, truncate: true, ..Change::default() }).await.unwrap(),
        (Operation::Overwrite, 1, 0)
    );
}
