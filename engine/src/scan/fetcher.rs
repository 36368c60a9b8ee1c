//! Fetches the values that scans have [deferred](super::deferral), from the pages that have the remaining rows.
//!
//! A row is known by its *place*. The rows of the files that defer columns are numbered from 1, in the order in which those
//! files are opened, so that one number also names the table in a union.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use coldfront_core::frame::Failure;
use coldfront_core::index::seek::Values;
use coldfront_lake::parquet::checksum::BLOCK_BYTES;
use futures::future::{BoxFuture, LocalBoxFuture};
use futures::{StreamExt, stream};

use super::REQUESTS_MAX;
use super::data_file::DataFile;
use super::read_ahead::{ROUND_TRIP_BYTES, ReadAhead};
use crate::duckdb::file_system::Caller;
use crate::duckdb::portions::PORTION_BYTES;
use crate::duckdb::table_scan::{Deferral, Fetched, FetchedValue, Reduction};
use crate::error;
use crate::storage::{Object, Objects, RowGroup, TableIo};

/// A batch is planned to take a portion. If its values take more than this, it starts again with that part of its rows.
const BATCH_MAX_BYTES: usize = 4 * PORTION_BYTES as usize;
const RETRY_DIVISOR: usize = 8;
/// The pages that are being requested for a batch take about this much at most.
const REQUESTED_BYTES: u64 = 32 << 20;
/// Without a limit, only the pages of the first rows are cached, so that a large result does not evict all others.
const CACHED_ROWS: usize = 64;
/// Each second fetch from a store makes another megabyte worth downloading to avoid the next, up to this many. A small result
/// thus costs few bytes, and a larger one few waits.
const GAP_STEPS_MAX: u64 = 4;

#[derive(Clone, Copy)]
pub struct Column {
    pub field_id: i32,
    /// The position among the outputs of the fetch.
    pub output: usize,
    pub is_text: bool,
    pub is_list: bool,
}

/// Some rows of one row group.
pub struct PageRequest<'a> {
    pub io: &'a TableIo,
    pub file: &'a DataFile,
    pub group: usize,
    pub columns: &'a [Column],
    /// These are distinct and ascending.
    pub positions: Vec<u64>,
    pub caches_pages: bool,
}

/// For each column, the [`Values`] of the rows in the form of a [`FetchedValue`]. It is `None` if they are too large together.
pub type Decoded = Option<Vec<Vec<u8>>>;

/// Reads single rows of one table without DuckDB.
pub trait PageReader: Send + Sync {
    /// Returns those of the fields that it reads from this file exactly as DuckDB does.
    fn readable<'a>(&'a self, io: &'a TableIo, file: &'a DataFile, field_ids: Vec<i32>) -> BoxFuture<'a, Vec<i32>>;
    fn read<'a>(&'a self, request: PageRequest<'a>) -> LocalBoxFuture<'a, Result<Decoded, Failure>>;
}

/// A file with deferred columns.
pub struct Source {
    pub io: TableIo,
    pub file: Arc<DataFile>,
    pub object: Arc<Object>,
    pub reader: Arc<dyn PageReader>,
    pub read_ahead: Weak<ReadAhead>,
    pub columns: Vec<Column>,
}

struct Group {
    source: Arc<Source>,
    number: usize,
    first_place: u64,
    /// The positions of the rows in the file.
    rows: Range<u64>,
    row_bytes: u64,
    /// Where the deferred columns are stored.
    chunks: Vec<Range<u64>>,
    /// The rows from the start of the group to the last one that was fetched.
    passed: AtomicU64,
}

impl Group {
    fn stored_bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.end - chunk.start).sum()
    }
}

/// The rows of a batch that one row group has: their ascending positions in the file, and their numbers in the batch.
type Wanted = (Arc<Group>, Vec<(u64, usize)>);

#[derive(Default)]
struct Groups {
    /// They are in the order of their places.
    all: Vec<Arc<Group>>,
    last_place: u64,
}

pub struct Fetcher {
    objects: Arc<Objects>,
    pub reduction: Reduction,
    groups: Mutex<Groups>,
    /// How many rows to fetch at a time. It is lower after rows that were much larger than estimated.
    rows_max: AtomicUsize,
    fetched_rows: AtomicUsize,
    remote_fetches: AtomicU64,
    /// The stored bytes that the latest fetches from a store have passed, as long as each of them skipped little.
    dense_bytes: AtomicU64,
}

impl Fetcher {
    pub fn new(objects: Arc<Objects>, reduction: Reduction) -> Self {
        let (groups, fetched_rows, remote_fetches, dense_bytes) = Default::default();
        Self { objects, reduction, groups, rows_max: usize::MAX.into(), fetched_rows, remote_fetches, dense_bytes }
    }

    /// Adds all row groups of a file, because DuckDB may not prune the same ones. Returns the place of the first row.
    pub fn add(&self, source: Source, row_groups: &[RowGroup], leaves: &[usize]) -> u64 {
        let (source, mut groups) = (Arc::new(source), self.groups());
        let first = groups.last_place + 1;
        groups.last_place += source.file.rows;
        for (number, group) in row_groups.iter().enumerate() {
            let chunks = leaves.iter().map(|leaf| &group.chunks[*leaf]);
            let bytes = chunks.clone().map(|chunk| chunk.expanded_bytes).fold(0, u64::saturating_add);
            groups.all.push(Arc::new(Group {
                source: source.clone(),
                number,
                first_place: first + group.rows.start,
                rows: group.rows.clone(),
                row_bytes: bytes / (group.rows.end - group.rows.start).max(1),
                chunks: chunks.map(|chunk| chunk.bytes.clone()).collect(),
                passed: 0.into(),
            }));
        }
        first
    }

    /// Returns how many of the first rows make a batch, and where they are.
    fn plan(&self, places: &[u64]) -> Result<(usize, Vec<Wanted>), String> {
        let (groups, mut wanted, mut rows, mut bytes) = (self.groups(), BTreeMap::<usize, Wanted>::new(), 0, 0u64);
        while rows < places.len() && bytes < PORTION_BYTES {
            if let place @ 1.. = places[rows] {
                let at = groups.all.partition_point(|group| group.first_place <= place).saturating_sub(1);
                let found = groups.all.get(at).and_then(|group| {
                    let position = group.rows.start + place.checked_sub(group.first_place)?;
                    group.rows.contains(&position).then_some((group, position))
                });
                let (group, position) = found.ok_or("a scan has returned an unknown place")?;
                wanted.entry(at).or_insert_with(|| (group.clone(), Vec::new())).1.push((position, rows));
                bytes = bytes.saturating_add(group.row_bytes);
            }
            rows += 1;
        }
        drop(groups);
        wanted.values_mut().for_each(|(_, found)| found.sort_unstable());
        Ok((rows, wanted.into_values().collect()))
    }

    /// Returns `None` if the values are too large for that many rows.
    async fn read(&self, caller: Caller<'_>, rows: usize, wanted: &[Wanted]) -> Result<Option<Fetched>, Failure> {
        let count = wanted.iter().map(|(_, found)| found.len()).sum();
        let caches_pages =
            self.reduction.limit > 0 || self.fetched_rows.fetch_add(count, Relaxed) + count <= CACHED_ROWS;
        let page_bytes =
            |(group, found): &Wanted| group.stored_bytes().min((found.len() * group.chunks.len()) as u64 * BLOCK_BYTES);
        let concurrent = REQUESTED_BYTES / wanted.iter().map(page_bytes).fold(1, u64::max);
        let reads = wanted.iter().map(|(group, found)| async move {
            let Source { io, file, reader, columns, .. } = &*group.source;
            let positions = found.chunk_by(|a, b| a.0 == b.0).map(|same| same[0].0).collect();
            let request = PageRequest { io, file, group: group.number, columns, positions, caches_pages };
            (columns, found, reader.read(request).await)
        });
        let mut reads = stream::iter(reads).buffer_unordered((concurrent as usize).clamp(1, REQUESTS_MAX));
        let (mut fetched, mut bytes) = (Fetched { rows, buffers: Vec::new(), values: Vec::new() }, 0);
        while let Some((columns, found, decoded)) = reads.next().await {
            // Reading local files never waits, so nothing else would notice this.
            if caller.is_interrupted() {
                return Err(error::canceled());
            }
            let Some(buffers) = decoded? else { return Ok(None) };
            for (column, buffer) in columns.iter().zip(buffers) {
                bytes += add_column(&mut fetched, column.output, buffer, found);
            }
            if bytes > BATCH_MAX_BYTES && rows > 1 {
                return Ok(None);
            }
        }
        Ok(Some(fetched))
    }

    /// A filter's rows arrive chunk by chunk, and each fetch waits for the store. If downloading the bytes between them would
    /// have been faster twice in a row, the scan reads the deferred columns ahead, in proportion to what it has passed.
    fn read_ahead(&self, (group, found): &Wanted) {
        let Source { object, read_ahead, .. } = &*group.source;
        let (Some(read_ahead), Some((last, _))) = (read_ahead.upgrade(), found.last()) else { return };
        let (rows, passed) = (group.rows.end - group.rows.start, last + 1 - group.rows.start);
        let share = |bytes: u64, part: u64| (u128::from(bytes) * u128::from(part) / u128::from(rows)) as u64;
        let bytes = share(group.stored_bytes(), passed.saturating_sub(group.passed.swap(passed, Relaxed)));
        let gap = ROUND_TRIP_BYTES * (self.remote_fetches.fetch_add(1, Relaxed) / 2).clamp(1, GAP_STEPS_MAX);
        if bytes > found.len() as u64 * BLOCK_BYTES + gap {
            self.dense_bytes.store(0, Relaxed);
        } else if let before @ 1.. = self.dense_bytes.fetch_add(bytes, Relaxed) {
            let rest = |chunk: &Range<u64>| chunk.start + share(chunk.end - chunk.start, passed)..chunk.end;
            read_ahead.widen(2 * bytes, object, group.chunks.iter().map(rest).collect(), before + bytes);
        }
    }

    fn groups(&self) -> MutexGuard<'_, Groups> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Gives the rows of a row group their values of one column. Returns their size, in which a row that a join has repeated
/// counts each time, because later operators copy each of its values.
fn add_column(fetched: &mut Fetched, output: usize, buffer: Vec<u8>, found: &[(u64, usize)]) -> usize {
    let (mut values, number, mut bytes) = (Values(&buffer), fetched.buffers.len(), 0);
    for same in found.chunk_by(|a, b| a.0 == b.0) {
        let Some(value) = values.next().expect("each row was decoded") else { continue };
        let end = buffer.len() - values.0.len();
        let of_row =
            |&(_, row): &(u64, usize)| FetchedValue { output, row, buffer: number, bytes: end - value.len()..end };
        fetched.values.extend(same.iter().map(of_row));
        bytes += value.len() * same.len();
    }
    fetched.buffers.push(buffer);
    bytes
}

impl Deferral for Fetcher {
    fn fetch(&self, caller: Caller<'_>, places: &[u64]) -> Result<Fetched, String> {
        let usual = self.rows_max.load(Relaxed);
        let mut rows_max = usual;
        loop {
            let (rows, wanted) = self.plan(&places[..places.len().min(rows_max)])?;
            if self.reduction.limit == 0 && rows_max == usual {
                wanted.iter().filter(|(group, _)| !group.source.object.is_local()).for_each(|it| self.read_ahead(it));
            }
            let outcome = self.objects.wait_for(caller, async { Ok(self.read(caller, rows, &wanted).await) })?;
            match outcome.map_err(|failure| error::embed(&failure))? {
                Some(fetched) => {
                    self.rows_max.store(if rows_max < usual { rows } else { usual.max(2 * rows) }, Relaxed);
                    return Ok(fetched);
                }
                None => rows_max = rows.div_ceil(RETRY_DIVISOR),
            }
        }
    }
}
