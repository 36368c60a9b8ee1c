//! Serves the row groups of a file from the cache of decoded columns, and adds those that it lacks. See
//! `docs/internals/decoded-columns.md`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_lake::metadata::FullSchema;
use coldfront_lake::parquet::source::Extent;
use coldfront_lake::{LakeError, Result};
use iceberg::spec::PrimitiveType;
use metrics::counter;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::file::metadata::ParquetMetaDataReader;
use tokio::sync::OnceCell;

use super::cursor::Execution;
use super::decoding;
use super::pruning::{self, Boundaries};
use super::statistics::ColumnStatistics;
use crate::cache::{Admission, Key};
use crate::duckdb::decoded::{Bounds, Column, RUN_ROWS, Run};
use crate::duckdb::table_scan::Scalar;
use crate::metrics as names;
use crate::storage::{Chunk, Footer, Object, RowGroup};

/// Values of this average size would soon fill the cache, and cost little to decode for what a query does with them.
const VALUE_BYTES_MAX: u64 = 256;
/// The bytes that a row takes with a dictionary, and a guess at those of an excerpt.
const CODE_BYTES: u64 = 2;
const EXCERPT_BYTES: u64 = 8;
/// Arrow's strings have offsets of 32 bits.
const CHUNK_BYTES_MAX: u64 = 1 << 30;

/// A column that the scan needs from the file.
struct Wanted {
    leaf: usize,
    kind: PrimitiveType,
    members: Option<Vec<String>>,
    /// The parent of the keys of its row groups.
    key: Key,
}

pub struct DecodedFile {
    object: Arc<Object>,
    footer: Arc<Footer>,
    size: u64,
    /// The row groups that the scan needs.
    pub groups: Vec<usize>,
    /// The ID of each wanted column.
    pub field_ids: Vec<i32>,
    columns: Vec<Wanted>,
    /// Whether the cache lacked each column of each of those row groups.
    is_missing: Vec<bool>,
    admission: Admission,
    /// Only a scan that decodes needs this.
    metadata: OnceCell<ArrowReaderMetadata>,
}

/// Returns the parent of the keys of a column's row groups.
pub fn column_key(footer: &Footer, leaf: usize, kind: &PrimitiveType, members: Option<&[String]>) -> Key {
    footer.version.child(format!("decoded {leaf} {kind} {members:?}"))
}

impl Wanted {
    fn is_decodable(&self, metadata: &ArrowReaderMetadata) -> bool {
        let root = metadata.parquet_schema().get_column_root_idx(self.leaf);
        decoding::is_decodable(metadata.schema().field(root).data_type(), &self.kind)
    }

    /// Estimates the memory that the column needs, or returns `None` if it must not be cached.
    fn bytes(&self, rows: u64, chunk: &Chunk) -> Option<u64> {
        let plain = rows * decoding::width(&self.kind)? as u64;
        let is_string = matches!(self.kind, PrimitiveType::String | PrimitiveType::Binary);
        match () {
            () if self.members.is_some() => Some(rows * EXCERPT_BYTES),
            () if chunk.expanded_bytes > rows * VALUE_BYTES_MAX => None,
            // The file has a dictionary for it.
            () if chunk.unpacked_bytes < chunk.expanded_bytes / 2 => Some(rows * CODE_BYTES + chunk.unpacked_bytes),
            () => Some(plain + if is_string { chunk.expanded_bytes } else { 0 }),
        }
    }
}

impl DecodedFile {
    /// Returns `None` if DuckDB should read the file itself. `fields` are those that the scan needs, under the same IDs in the
    /// table and in the file, which may lack some.
    pub async fn open(
        execution: &Execution,
        (object, footer, size): (&Arc<Object>, &Arc<Footer>, u64),
        groups: Vec<usize>,
        fields: &[i32],
    ) -> Option<Self> {
        let (cache, schema) = (&execution.scan.io.objects.cache, execution.scan.metadata.full_schema());
        let (mut field_ids, mut columns, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
        for id in fields {
            let leaf = footer.columns.iter().position(|(stored, _)| *stored == Some(*id));
            let Some(leaf) = leaf.filter(|_| !field_ids.contains(id)) else { continue };
            let kind = schema.field_by_id(*id)?.field_type.as_primitive_type()?.clone();
            let members = execution.members.get(id).cloned();
            let key = column_key(footer, leaf, &kind, members.as_deref());
            field_ids.push(*id);
            columns.push(Wanted { leaf, kind, members, key });
        }
        for (at, group) in groups.iter().map(|at| (*at as u64, &footer.row_groups[*at])) {
            for column in &columns {
                let chunk = &group.chunks[column.leaf];
                (chunk.expanded_bytes <= cache.held_bytes().min(CHUNK_BYTES_MAX)).then_some(())?;
                sizes.push((column.key.block(at), column.bytes(group.rows.end - group.rows.start, chunk)?));
            }
        }
        let (admission, is_missing) = cache.columns.admit(&sizes)?;
        let (object, footer, metadata) = (object.clone(), footer.clone(), OnceCell::new());
        let file = Self { object, footer, size, groups, field_ids, columns, is_missing, admission, metadata };
        if file.is_missing.contains(&true) {
            let metadata = file.metadata().await.ok()?;
            let unfit = Vec::from_iter(file.columns.iter().filter(|column| !column.is_decodable(metadata)));
            for (column, group) in unfit.iter().flat_map(|it| file.groups.iter().map(move |group| (it, *group))) {
                cache.columns.refuse(column.key.block(group as u64));
            }
            unfit.is_empty().then_some(())?;
        }
        Some(file)
    }

    async fn metadata(&self) -> Result<&ArrowReaderMetadata> {
        let load = async || {
            let (tail, mut reader) =
                (self.object.footer_bytes(self.size, &self.footer).await?, ParquetMetaDataReader::new());
            let parsed = reader.try_parse_sized(&tail, self.size).and_then(|()| reader.finish());
            let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
            parsed
                .and_then(|parsed| ArrowReaderMetadata::try_new(parsed.into(), options))
                .map_err(|it| self.damaged(it))
        };
        self.metadata.get_or_try_init(load).await
    }

    fn damaged(&self, cause: impl ToString) -> LakeError {
        LakeError::Damaged { url: self.object.url.to_string(), cause: cause.to_string() }
    }

    /// Returns the leaves that have to be read from the file for the row group with this index in [`Self::groups`].
    pub fn missing_leaves(&self, at: usize) -> Vec<usize> {
        let flags = &self.is_missing[at * self.columns.len()..];
        self.columns.iter().zip(flags).filter(|(_, is_missing)| **is_missing).map(|(column, _)| column.leaf).collect()
    }

    /// Returns the columns of a row group if the cache has all of them, which needs no runtime.
    pub fn cached(&self, execution: &Execution, group: usize) -> Option<Vec<Arc<Column>>> {
        let io = &execution.scan.io;
        let found = self.columns.iter().map(|column| io.objects.cache.columns.get(column.key.block(group as u64)));
        let found: Vec<_> = found.collect::<Option<_>>()?;
        io.counters.cache_hits.fetch_add(found.len() as u64, Relaxed);
        counter!(names::COLUMN_CACHE_HITS).increment(found.len() as u64);
        Some(found)
    }

    /// Returns the columns of a row group, and decodes those that the cache lacks. Concurrent scans share that work.
    pub async fn load(&self, execution: &Execution, group: usize) -> Result<Vec<Arc<Column>>> {
        let (cache, mut found) = (&execution.scan.io.objects.cache, Vec::new());
        for Wanted { leaf, kind, members, key } in &self.columns {
            let key = key.block(group as u64);
            let _loading = cache.load_lock(key).lock_owned().await;
            if let Some(column) = cache.columns.get(key) {
                found.push(column);
                continue;
            }
            let RowGroup { rows, chunks, .. } = &self.footer.row_groups[group];
            let range = chunks[*leaf].bytes.clone();
            let bytes = self.object.read_shared(range.clone(), self.footer.checksums.as_ref()).await?;
            let source = (self.metadata().await?, Extent { start: range.start, bytes });
            let _permit = cache.decoding_permit(chunks[*leaf].expanded_bytes).await;
            let decode = AssertUnwindSafe(|| decoding::decode(source, (group, *leaf), kind, members.as_deref()));
            let decoded = catch_unwind(decode).map_err(|_| self.damaged("a column chunk could not be decoded"))?;
            let column = Arc::new(decoded.map_err(|cause| self.damaged(cause))?);
            counter!(names::DECODED_COLUMNS).increment(1);
            // The size of excerpts is only known now.
            if members.is_some()
                && column.memory_bytes() > (rows.end - rows.start).max(RUN_ROWS as u64) * VALUE_BYTES_MAX
            {
                cache.columns.refuse(key);
            } else {
                cache.columns.add(&self.admission, key, &column);
            }
            found.push(column);
        }
        Ok(found)
    }

    /// Returns the runs of a row group that may have rows that pass the filters.
    pub fn runs(
        &self,
        execution: &Execution,
        rows: u32,
        columns: &[Arc<Column>],
        boundaries: Boundaries<'_>,
    ) -> Vec<Run> {
        let filters = execution.predicates.columns.iter().filter_map(|predicate| {
            let at = self.field_ids.iter().position(|id| *id == predicate.field_id)?;
            (!columns[at].bounds.is_empty()).then_some((&predicate.filter, at))
        });
        let filters = Vec::from_iter(filters);
        let run = |(number, first): (usize, u32)| {
            let (mut tested, mut doubtful) = (0, 0);
            for (filter, at) in &filters {
                let (values, bit) = (statistics(columns[*at].bounds[number]), 1_u64.unbounded_shl(*at as u32));
                pruning::may_match(filter, &values, boundaries).then_some(())?;
                tested |= bit;
                doubtful |= if pruning::all_match(filter, &values) { 0 } else { bit };
            }
            Some(Run { rows: first..rows.min(first + RUN_ROWS as u32), passed: tested & !doubtful })
        };
        (0..rows).step_by(RUN_ROWS).enumerate().filter_map(run).collect()
    }
}

fn statistics(Bounds { least, greatest, nulls }: Bounds) -> ColumnStatistics {
    let (is_all_null, nulls) = (least > greatest, Some(nulls.into()));
    let [lower, upper] = [least, greatest].map(|bound| (!is_all_null).then_some(Scalar::Integer(bound.into())));
    ColumnStatistics { lower, upper, nulls, is_all_null, is_constant: false }
}
