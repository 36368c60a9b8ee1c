//! A data file that a scan has opened: its footer, its deleted rows, and the row groups that are worth reading.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use coldfront_core::conversion::Conversion;
use coldfront_core::frame::Failure;
use coldfront_core::sqlstate;
use coldfront_lake::metadata::conversions;
use coldfront_lake::parquet::direct;
use coldfront_lake::{LakeError, Result};
use futures::future::{try_join, try_join_all};
use iceberg::spec::DataFileFormat;
use parquet::basic::Type;
use parquet::bloom_filter::Sbbf;
use roaring::RoaringTreemap;

use super::cursor::Execution;
use super::data_file::DataFile;
use super::decoded::DecodedFile;
use super::deferral::{self, Passing};
use super::fetcher::Source;
use super::pruning::{self, Boundaries, Predicate};
use super::statistics::ColumnStatistics;
use super::steps::{self, Steps};
use crate::duckdb::decoded::Selection;
use crate::duckdb::file_system::{Caller, FileReader};
use crate::duckdb::table_scan::{Scalar, ScanFile};
use crate::duckdb::{Error, Kind};
use crate::error;
use crate::storage::{Chunk, Footer, Object, REQUEST_BLOCKS, RowGroup, blocks_of};

/// With more values than this, a Bloom filter rarely excludes a row group.
const BLOOM_VALUES_MAX: usize = 100;

pub struct OpenFile {
    execution: Arc<Execution>,
    /// The file's position in the execution.
    position: usize,
    file: Arc<DataFile>,
    object: Arc<Object>,
    footer: Arc<Footer>,
    skipped: Option<Arc<RoaringTreemap>>,
    /// The number of row groups that DuckDB has reached.
    progress: AtomicUsize,
    /// The rows of the row groups that could not be pruned.
    pub needed_rows: u64,
    /// The row groups whose rows are too large for full chunks.
    steps: BTreeMap<usize, Steps>,
    /// The place of the first row and the deferred fields, if there are any.
    deferred: Option<(u64, Vec<i32>)>,
    /// This replaces DuckDB's reader.
    decoded: Option<DecodedFile>,
}

impl OpenFile {
    /// Returns None if no row of the file is needed.
    pub async fn open(execution: Arc<Execution>, position: usize, file: Arc<DataFile>) -> Result<Option<Self>> {
        if file.format != DataFileFormat::Parquet {
            let message = format!("cannot read {}: data files in {} format are not supported", file.url, file.format);
            return Err(LakeError::Refused(message));
        }
        // A file that the transaction deletes entirely is not read at all.
        if execution.scan.tombstones.contains_key(&*file.url)
            && execution.scan.deleted_rows(&file).await?.is_some_and(|deleted| file.live_rows(&deleted) == 0)
        {
            return Ok(None);
        }
        let object = Arc::new(execution.scan.io.object(file.url.clone()));
        let (footer, skipped) = try_join(object.footer(file.size), execution.scan.deleted_rows(&file)).await?;
        let (progress, needed_rows, steps, deferred, decoded) = Default::default();
        let mut opened = Self {
            execution,
            position,
            file,
            object,
            footer,
            skipped,
            progress,
            needed_rows,
            steps,
            deferred,
            decoded,
        };
        opened.plan_row_groups().await?;
        let is_empty = opened.skipped.as_ref().is_some_and(|skipped| opened.file.live_rows(skipped) == 0);
        Ok((!is_empty).then_some(opened))
    }

    /// Skips the row groups that a probe, a sample or Bloom filters exclude, and reads ahead in those that DuckDB is not going to prune.
    async fn plan_row_groups(&mut self) -> Result<()> {
        let (execution, footer) = (self.execution.clone(), self.footer.clone());
        let ids = execution.scan.leaf_ids(&footer);
        let predicates: Vec<(&Predicate, usize)> = (execution.predicates.columns.iter())
            .filter_map(|predicate| Some((predicate, ids.iter().position(|id| *id == Some(predicate.field_id))?)))
            .collect();
        let mut groups: Vec<(usize, &RowGroup)> = footer.row_groups.iter().enumerate().collect();
        groups.retain(|(_, group)| {
            predicates.iter().all(|(predicate, leaf)| may_match(predicate, &group.chunks[*leaf], &[]))
        });

        let is_left_out = |group: &RowGroup| {
            execution.scan.probe.as_ref().is_some_and(|probe| !probe.needs_row_group(group, &ids))
                || execution.scan.sample.as_ref().is_some_and(|sample| !sample.has(&self.file, &group.rows))
        };
        for (_, group) in groups.extract_if(.., |(_, group)| is_left_out(group)) {
            Arc::make_mut(self.skipped.get_or_insert_default()).insert_range(group.rows.clone());
        }

        // Only our own Bloom filters are trusted. The only candidate of a lookup almost certainly has the row.
        let uses_bloom_filters = footer.is_own && (groups.len() > 1 || execution.file_count > 1);
        for (predicate, leaf) in predicates.iter().filter(|_| uses_bloom_filters).copied().collect::<Vec<_>>() {
            let Some(values) = predicate.values.as_ref().filter(|values| values.len() <= BLOOM_VALUES_MAX) else {
                continue;
            };
            let checks: Vec<_> =
                groups.iter().map(|(_, group)| self.may_contain(&group.chunks[leaf], values)).collect();
            let mut answers = try_join_all(checks).await?.into_iter();
            for (_, group) in groups.extract_if(.., |_| answers.next() == Some(false)) {
                Arc::make_mut(self.skipped.get_or_insert_default()).insert_range(group.rows.clone());
            }
        }

        self.needed_rows = groups.iter().map(|(_, group)| group.rows.end - group.rows.start).sum();
        let deferred = self.defer(&groups, &predicates).await;
        let read: Vec<i32> =
            execution.field_ids.iter().filter(|id| !self.defers(**id)).map(|id| self.stored_id(*id)).collect();
        let leaves = Vec::from_iter((0..ids.len()).filter(|leaf| ids[*leaf].is_some_and(|id| read.contains(&id))));
        for (at, group) in &groups {
            let steps = self.plan_steps(group, &leaves).await?;
            self.steps.extend(steps.map(|steps| (*at, steps)));
        }
        let chunks =
            |group: &RowGroup, leaves: &[usize]| leaves.iter().map(|leaf| group.chunks[*leaf].bytes.clone()).collect();
        self.decoded = self.open_decoded(&groups).await;
        let needed = groups.into_iter().enumerate().map(|(number, (at, group))| {
            let missing = self.decoded.as_ref().map(|decoded| decoded.missing_leaves(number));
            (at, chunks(group, missing.as_ref().unwrap_or(&leaves)), chunks(group, &deferred))
        });
        execution.read_ahead.add(self.position, &self.object, needed);
        Ok(())
    }

    /// Only the columns of our own files are cached, because other writers differ in how they store a type.
    async fn open_decoded(&self, groups: &[(usize, &RowGroup)]) -> Option<DecodedFile> {
        let fields = Vec::from_iter(self.execution.field_ids.iter().copied().filter(|id| !self.defers(*id)));
        let is_plain = self.footer.is_own
            && self.footer.row_groups.last().is_some_and(|group| group.rows.end == self.file.rows)
            && self.execution.scan.sample.is_none()
            && self.steps.is_empty()
            && self.footer.columns.iter().all(|(id, _)| id.is_some())
            && fields.iter().all(|id| self.stored_id(*id) == *id);
        let (source, groups) = ((&self.object, &self.footer, self.file.size), groups.iter().map(|(at, _)| *at));
        DecodedFile::open(&self.execution, source, is_plain.then(|| groups.collect())?, &fields).await
    }

    /// Leaves some columns to the scan's fetcher if that is likely to save work, and returns their leaves.
    async fn defer(&mut self, groups: &[(usize, &RowGroup)], predicates: &[(&Predicate, usize)]) -> Vec<usize> {
        let execution = self.execution.clone();
        let Some(candidates) = execution.candidates.as_ref().filter(|_| self.footer.is_own) else { return Vec::new() };
        let (io, passing) = (&execution.scan.io, self.passing(groups, predicates));
        let leaf_of = |id: i32| {
            let leaf = self.footer.columns.iter().position(|(stored, _)| *stored == Some(id));
            leaf.filter(|_| self.stored_id(id) == id)
        };
        let chosen = candidates.choose(io, &self.file, groups, passing, leaf_of).await;
        let (columns, mut leaves): (Vec<_>, Vec<_>) = chosen.into_iter().unzip();
        if !columns.is_empty() {
            let ids = columns.iter().map(|column| column.field_id).collect();
            let (file, object, reader) = (self.file.clone(), self.object.clone(), candidates.reader.clone());
            let read_ahead = Arc::downgrade(&execution.read_ahead);
            let source = Source { io: io.clone(), file, object, reader, read_ahead, columns };
            self.deferred = Some((candidates.fetcher.add(source, &self.footer.row_groups, &leaves), ids));
        }
        leaves.sort_unstable();
        leaves
    }

    fn passing(&self, groups: &[(usize, &RowGroup)], predicates: &[(&Predicate, usize)]) -> Passing {
        let is_selective = |(predicate, leaf): &(&Predicate, usize)| {
            groups.iter().all(|(_, group)| deferral::is_selective(predicate, &group.chunks[*leaf]))
        };
        if self.execution.predicates.all_match(&self.file.statistics) {
            Passing::All
        } else if predicates.iter().any(is_selective) {
            Passing::Few
        } else {
            Passing::Unknown
        }
    }

    async fn plan_steps(&self, group: &RowGroup, leaves: &[usize]) -> Result<Option<Steps>> {
        let chunks = Vec::from_iter(leaves.iter().map(|leaf| &group.chunks[*leaf]));
        let ranges = steps::needed_indexes(&chunks, self.execution.scan.io.objects.cache.held_bytes());
        let reads = ranges.into_iter().map(|range| self.object.read_bytes(range, self.footer.checksums.as_ref()));
        let page_starts = try_join_all(reads).await?.iter().flat_map(|index| direct::page_starts(index)).collect();
        Ok(Steps::new(group.rows.end - group.rows.start, &chunks, page_starts))
    }

    async fn may_contain(&self, chunk: &Chunk, values: &[Scalar]) -> Result<bool> {
        let Some(range) = chunk.bloom_filter.clone() else { return Ok(true) };
        let bytes = self.object.read_bytes(range, self.footer.checksums.as_ref()).await?;
        let Ok(filter) = Sbbf::from_bytes(&bytes) else { return Ok(true) };
        Ok(values.iter().any(|value| match (chunk.physical_type, value) {
            (Type::INT32, Scalar::Integer(number)) => filter.check(&(*number as i32)),
            (Type::INT64, Scalar::Integer(number)) => filter.check(&(*number as i64)),
            (Type::FIXED_LEN_BYTE_ARRAY, Scalar::Integer(uuid)) => filter.check(&Scalar::uuid_bytes(*uuid)[..]),
            (Type::BYTE_ARRAY, Scalar::Bytes(bytes)) => filter.check(&bytes[..]),
            _ => true,
        }))
    }

    fn reach(&self, group: usize) {
        if self.progress.fetch_max(group + 1, Relaxed) <= group {
            self.execution.read_ahead.reached(self.position, group);
        }
    }

    /// Advances the read-ahead window. If a read misses the cache nevertheless, this fetches more of its column chunk.
    async fn prepare_remote_read(&self, offset: u64, length: u64) -> Result<()> {
        let Some(position) = self.footer.row_group_at(offset) else { return Ok(()) };
        self.reach(position);
        let wanted = blocks_of(&(offset..offset + length));
        if !self.object.is_in_memory(wanted.clone())
            && let Some(chunk) =
                self.footer.row_groups[position].chunks.iter().find(|chunk| chunk.bytes.contains(&offset))
        {
            self.object.prefetch(wanted.start..blocks_of(&chunk.bytes).end.min(wanted.start + REQUEST_BLOCKS)).await?;
        }
        Ok(())
    }

    fn unsupported(&self, feature: &str) -> String {
        let message = format!("cannot scan {} because it uses {feature}", self.file.url);
        let hint = "Rewrite the table's files with coldfront-compactor run --table <table> --rewrite-all, or with the \
                    program that wrote them.";
        error::embed(&Failure {
            hint: Some(hint.to_owned()),
            ..error::failure(sqlstate::FEATURE_NOT_SUPPORTED, message)
        })
    }

    fn damaged(&self, cause: &str) -> String {
        self.object.evict(self.file.size);
        let damaged = LakeError::Damaged { url: self.file.url.to_string(), cause: cause.to_owned() };
        error::embed(&self.execution.scan.io.objects.failure(&damaged))
    }
}

fn may_match(predicate: &Predicate, chunk: &Chunk, boundaries: Boundaries<'_>) -> bool {
    let (lower, upper) = chunk.bounds.clone().unzip();
    let column = ColumnStatistics { lower, upper, nulls: chunk.nulls, ..ColumnStatistics::default() };
    pruning::may_match(&predicate.filter, &column, boundaries)
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.execution.read_ahead.finished(self.position);
    }
}

impl FileReader for OpenFile {
    fn size(&self) -> u64 {
        self.file.size
    }

    fn read(&self, caller: Caller<'_>, offset: u64, length: u64, output: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        if offset.saturating_add(length) > self.file.size {
            return Err(self.damaged("it refers to bytes beyond its end"));
        }
        // DuckDB reads each page and its header separately, so small pages make this path frequent. The first read of a
        // remote row group has to advance the read-ahead.
        let is_begun = |group| group < self.progress.load(Relaxed);
        if (self.object.is_local() || self.footer.row_group_at(offset).is_some_and(is_begun))
            && let Some(bytes) = self.object.read_at_once(offset..offset + length)
        {
            output(&bytes);
            return Ok(());
        }
        self.execution.scan.io.objects.wait_for(caller, async {
            if !self.object.is_local() {
                self.prepare_remote_read(offset, length).await?;
            }
            self.object.read(offset..offset + length, self.footer.checksums.as_ref(), output).await
        })
    }
}

impl ScanFile for OpenFile {
    fn url(&self) -> &str {
        &self.file.url
    }

    fn constant(&self, field_id: i32) -> Option<&Option<Scalar>> {
        self.file.constants.iter().find(|(id, _)| *id == field_id).map(|(_, value)| value)
    }

    fn stored_id(&self, field_id: i32) -> i32 {
        let is_in_file = |id| self.footer.columns.iter().any(|(stored, _)| *stored == Some(id));
        conversions::stored_id(&self.execution.scan.metadata, field_id, is_in_file).unwrap_or(field_id)
    }

    fn conversions(&self, field_id: i32) -> Vec<Conversion> {
        conversions::steps(&self.execution.scan.metadata, field_id, self.stored_id(field_id))
    }

    fn defers(&self, field_id: i32) -> bool {
        self.deferred.as_ref().is_some_and(|(_, ids)| ids.contains(&field_id))
    }

    fn first_place(&self) -> Option<u64> {
        self.deferred.as_ref().map(|(place, _)| *place)
    }

    fn skipped_rows(&self) -> Option<&RoaringTreemap> {
        self.skipped.as_deref()
    }

    fn deferred_rows(&self, group: usize, first: u64) -> u64 {
        self.steps.get(&group).map_or(0, |steps| steps.deferred_rows(first))
    }

    fn decoded(&self) -> Option<(usize, &[i32])> {
        self.decoded.as_ref().map(|decoded| (decoded.groups.len(), &decoded.field_ids[..]))
    }

    fn select(&self, caller: Caller<'_>, at: usize, boundaries: Boundaries<'_>) -> Result<Option<Selection>, String> {
        let Some(decoded) = &self.decoded else { return Ok(None) };
        let (execution, position) = (&*self.execution, decoded.groups[at]);
        let RowGroup { rows, chunks, .. } = &self.footer.row_groups[position];
        self.reach(position);
        let may_pass = |predicate: &Predicate| {
            let leaf = self.footer.columns.iter().position(|(id, _)| *id == Some(predicate.field_id));
            leaf.is_none_or(|leaf| may_match(predicate, &chunks[leaf], boundaries))
        };
        let count = rows.end - rows.start;
        if self.skipped.as_ref().is_some_and(|skipped| skipped.range_cardinality(rows.clone()) == count)
            || !execution.predicates.columns.iter().all(may_pass)
        {
            return Ok(None);
        }
        let columns = match decoded.cached(execution, position) {
            Some(columns) => columns,
            None => execution.scan.io.objects.wait_for(caller, decoded.load(execution, position))?,
        };
        let runs = decoded.runs(execution, count as u32, &columns, boundaries);
        Ok((!runs.is_empty()).then(|| Selection::new(columns, rows.start, self.skipped.clone(), runs)))
    }

    /// In a file without checksums, damage shows only as an error of the decoder, which often does not name the file.
    fn explain(&self, cause: &Error) -> Option<String> {
        let is_of_decoder = match cause.kind {
            Kind::Other | Kind::Io | Kind::Internal => error::extract(&cause.message).is_none(),
            // Filters run inside the scan, and raise errors of this kind too.
            Kind::InvalidInput => {
                cause.message.contains(self.url()) || cause.message.to_lowercase().contains("parquet")
            }
            _ => false,
        };
        let first_line = cause.message.lines().next().unwrap_or_default();
        match self.footer.unsupported {
            Some(feature) if is_of_decoder || cause.message.contains("codec") => Some(self.unsupported(feature)),
            _ => (is_of_decoder && self.footer.checksums.is_none()).then(|| self.damaged(first_line)),
        }
    }
}
