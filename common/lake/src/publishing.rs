//! Writes, lists and removes the objects below the location of published tables. See `docs/internals/publishing.md`.
//!
//! Nothing here reads a table back. Any reader may have changed or deleted its objects, so all that a new snapshot needs comes
//! from the database.

use std::collections::HashMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use coldfront_core::publishing::rows::Bitmap;
use coldfront_core::publishing::{FILES, INDEX, Listed, Table, Written};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{
    DataContentType, DataFile, FormatVersion, ManifestContentType, ManifestEntry, ManifestStatus, NestedField,
    Operation, PrimitiveType, Schema, Snapshot, Struct, StructType, Summary, TableMetadata, Type,
    deserialize_data_file_from_json, serialize_data_file_to_json,
};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::error::{InIceberg, LakeError, Result};
use crate::io::ObjectIo;
use crate::manifest::{self, Layout, field};
use crate::metadata::{NewFile, writable};
use crate::offload::layout;
use crate::store::{Stores, object_url};
use crate::write::{self, DeletedRows, Options, Partition, TableWriter, floor};

/// A file with many deleted rows is exported again as a whole, so it is smaller than those of the lake.
const DATA_FILE_BYTES: u64 = 64 << 20;
const MANIFEST_ENTRIES_MAX: usize = 1024;
const CONCURRENT_REQUESTS: usize = 16;
const ENTRY: &str = "the manifest entry of a published file";

#[derive(Clone)]
pub struct Location {
    stores: Arc<Stores>,
    io: Arc<dyn ObjectIo>,
    root: String,
}

impl Location {
    /// Writes to a directory leave `kept_bytes` free.
    pub fn new(stores: &Arc<Stores>, url: &str, kept_bytes: Option<u64>) -> Self {
        Self { stores: stores.clone(), io: floor::above(stores.clone(), kept_bytes), root: stores.standard_url(url) }
    }

    fn url(&self, name: &str) -> String {
        object_url::join(&self.root, name)
    }

    fn name(&self, url: &str) -> Result<String> {
        let outside = || LakeError::Refused(format!("{url} is not below {}", self.root));
        object_url::below(url, &self.root).map(str::to_owned).ok_or_else(outside)
    }

    fn is_directory(&self) -> bool {
        self.root.starts_with('/')
    }

    pub async fn survey(&self, directories: Vec<String>) -> Result<Value> {
        let index = match self.stores.get(&self.url(INDEX)).await {
            Err(error) if error.is_missing() => None,
            // PostgreSQL's strings have no zero bytes.
            found => Some(String::from_utf8_lossy(&found?).replace('\0', " ")),
        };
        let listings = futures::stream::iter(directories).map(|directory| self.list(directory));
        let objects: Vec<Value> = listings.buffer_unordered(CONCURRENT_REQUESTS).try_concat().await?;
        Ok(json!({"root": self.root, "index": index, "objects": objects}))
    }

    async fn list(&self, directory: String) -> Result<Vec<Value>> {
        let url = self.url(&directory);
        if self.is_directory() {
            remove_unfinished_files(&Path::new(&url).join(FILES));
        }
        let found: Vec<_> = self.stores.list_plain(&url)?.try_collect().await?;
        let describe = |(url, object): (String, object_store::ObjectMeta)| {
            Ok(json!({"name": self.name(&url)?, "bytes": object.size, "tag": object.e_tag.unwrap_or_default()}))
        };
        found.into_iter().map(describe).collect()
    }

    pub async fn put(&self, objects: Vec<(String, String)>) -> Result<()> {
        let puts = futures::stream::iter(objects).map(|(name, text)| self.put_one(name, text.into()));
        puts.buffer_unordered(CONCURRENT_REQUESTS).try_for_each(|_| std::future::ready(Ok(()))).await
    }

    async fn put_one(&self, name: String, content: bytes::Bytes) -> Result<Written> {
        let bytes = content.len() as u64;
        self.io.put(&self.url(&name), content).await?;
        self.open_to_readers(&name);
        Ok(Written { name, bytes, rows: 0, entry: None })
    }

    pub async fn remove(&self, names: &[String]) -> Result<()> {
        self.stores.remove_all(&Vec::from_iter(names.iter().map(|name| self.url(name)))).await
    }

    /// Returns the marks of a database, after replacing them with `text`.
    pub async fn marks(&self, uuid: &str, text: Option<String>) -> Result<Option<String>> {
        let url = layout::run_marks(&self.root, uuid);
        let url = url.ok_or_else(|| LakeError::Refused(format!("{uuid} does not name marks")))?;
        match text {
            Some(text) => self.stores.write_mark(&url, &text).await.map(|()| Some(text)),
            None => self.stores.read_mark(&url).await,
        }
    }

    /// The permissions of the location itself decide who can read a directory. Some file systems have no modes.
    fn open_to_readers(&self, name: &str) {
        let parts = Path::new(name).ancestors().filter(|part| self.is_directory() && *part != Path::new(""));
        for (part, mode) in parts.zip(std::iter::once(0o644).chain(std::iter::repeat(0o755))) {
            let _ = fs::set_permissions(Path::new(&self.root).join(part), Permissions::from_mode(mode));
        }
    }

    /// Returns metadata that makes the writers put their files into the table's directory, unsorted and unpartitioned.
    fn metadata(&self, table: &Table) -> Result<TableMetadata> {
        let location = self.url(&table.directory);
        let metadata = json!({
            "format-version": 2, "table-uuid": Uuid::nil().to_string(), "location": location, "last-sequence-number": 0,
            "last-updated-ms": 0, "last-column-id": i32::MAX, "schemas": [table.schema],
            "current-schema-id": table.schema["schema-id"], "partition-specs": [{"spec-id": 0, "fields": []}],
            "default-spec-id": 0, "last-partition-id": 999, "sort-orders": [{"order-id": 0, "fields": []}],
            "default-sort-order-id": 0,
            "properties": {
                "write.data.path": object_url::join(&location, FILES),
                "write.target-file-size-bytes": DATA_FILE_BYTES.to_string(),
            },
        });
        let invalid = |error| LakeError::Refused(format!("the columns are not a valid Iceberg schema: {error}"));
        serde_json::from_value(metadata).map_err(invalid)
    }

    /// Returns a writer that keeps the order of its rows, within its files and among them.
    pub fn writer(&self, table: &Table) -> Result<TableWriter> {
        TableWriter::new(self.io.clone(), Arc::new(self.metadata(table)?), Options::default())
    }

    pub fn describe(&self, files: Vec<NewFile>) -> Result<Vec<Written>> {
        let describe = |NewFile { file, .. }| {
            let (name, bytes, rows) = (self.name(file.file_path())?, file.file_size_in_bytes(), file.record_count());
            self.open_to_readers(&name);
            let entry = serialize_data_file_to_json(file, &StructType::default(), FormatVersion::V2);
            Ok(Written { name, bytes, rows, entry: Some(entry.in_iceberg(ENTRY)?) })
        };
        files.into_iter().map(describe).collect()
    }

    pub async fn deletes(&self, table: &Table, files: Vec<(String, Bitmap)>) -> Result<Vec<Written>> {
        let partition = Partition { spec_id: 0, values: Struct::empty() };
        let rows = |(name, Bitmap(positions)): (String, Bitmap)| DeletedRows {
            path: self.url(&name),
            partition: partition.clone(),
            positions,
        };
        let (metadata, deleted) = (self.metadata(table)?, files.into_iter().map(rows).collect());
        self.describe(write::position_deletes(&self.io, &metadata, deleted).await?)
    }

    /// The manifests list only live files. The entry of a removed one would keep its bounds, which can be erased values.
    pub async fn manifests(
        &self,
        table: &Table,
        id: i64,
        parent: Option<i64>,
        files: Vec<Listed>,
    ) -> Result<Vec<Written>> {
        let (metadata, prefix) = (self.metadata(table)?, Uuid::new_v4());
        let url = |name: String| object_url::join(&writable::data_dir(&metadata), &name);
        let snapshot = Snapshot::builder()
            .with_snapshot_id(id)
            .with_parent_snapshot_id(parent)
            .with_sequence_number(id)
            .with_timestamp_ms(0)
            .with_manifest_list(url(format!("snap-{id}-0-{prefix}.avro")))
            .with_summary(Summary { operation: Operation::Overwrite, additional_properties: HashMap::new() })
            .build();
        let (data, deletes) = entries(metadata.current_schema(), id, files)?;
        let (mut objects, mut listed) = (Vec::new(), Vec::new());
        for (content, entries) in [(ManifestContentType::Data, data), (ManifestContentType::Deletes, deletes)] {
            let layout = Layout {
                content,
                schema: metadata.current_schema().clone(),
                spec: metadata.default_partition_spec().as_ref().clone(),
                partition_type: StructType::default(),
                has_sort_orders: true,
            };
            for chunk in entries.chunks(MANIFEST_ENTRIES_MAX) {
                let url = url(format!("{prefix}-m{}.avro", listed.len()));
                let (bytes, manifest) = manifest::encode(&url, &snapshot, &layout, chunk)?;
                objects.push((self.name(&url)?, bytes));
                listed.push(manifest);
            }
        }
        objects.push((self.name(snapshot.manifest_list())?, manifest::encode_list(&snapshot, &listed)?));
        let puts = futures::stream::iter(objects).map(|(name, bytes)| self.put_one(name, bytes));
        puts.buffered(CONCURRENT_REQUESTS).try_collect().await
    }
}

/// Returns the entries of a snapshot's data files and those of its delete files.
fn entries(schema: &Schema, snapshot: i64, files: Vec<Listed>) -> Result<(Vec<ManifestEntry>, Vec<ManifestEntry>)> {
    // A bound is decoded by the type of its field, and those of delete files have reserved fields.
    let reserved = [(field::DELETE_FILE_PATH, PrimitiveType::String), (field::DELETE_POSITION, PrimitiveType::Long)]
        .map(|(id, kind)| NestedField::optional(id, Uuid::new_v4(), Type::Primitive(kind)).into());
    let fields = schema.as_struct().fields().iter().cloned().chain(reserved);
    let schema = Schema::builder().with_fields(fields).build().in_iceberg(ENTRY)?;
    let (mut data, mut deletes) = (Vec::new(), Vec::new());
    for Listed { entry, added_in } in files {
        let data_file: DataFile =
            deserialize_data_file_from_json(&entry, 0, &StructType::default(), &schema).in_iceberg(ENTRY)?;
        let list = if data_file.content_type() == DataContentType::Data { &mut data } else { &mut deletes };
        let status = if added_in == snapshot { ManifestStatus::Added } else { ManifestStatus::Existing };
        let number = Some(added_in);
        list.push(ManifestEntry {
            status,
            snapshot_id: number,
            sequence_number: number,
            file_sequence_number: number,
            data_file,
        });
    }
    Ok((data, deletes))
}

/// A local file has `#` and a number after its name until it is complete, and no listing shows it. One that a crash has left
/// could keep erased rows. Only one worker writes to a location, and it does not list it meanwhile.
fn remove_unfinished_files(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().to_string_lossy().contains('#')) {
        let _ = fs::remove_file(entry.path());
    }
}
