//! One execution of a scan: orders the files, opens them ahead of DuckDB, and prunes each one again when its turn comes.

use std::any::Any;
use std::cmp::Ordering;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_lake::metadata::FullSchema;
use coldfront_lake::parquet::checksum::BLOCK_BYTES;
use coldfront_lake::{LakeError, Result};
use tokio::task::JoinHandle;

use super::data_file::DataFile;
use super::deferral::Candidates;
use super::fetcher::{Column, Fetcher};
use super::file::OpenFile;
use super::pruning::{Boundaries, Predicates, comparable_field};
use super::read_ahead::ReadAhead;
use super::{REQUESTS_MAX, Scan};
use crate::duckdb::file_system::Caller;
use crate::duckdb::table_scan::{Deferral, DeferredColumn, FileCursor, Scalar, ScanFile};
use crate::storage;

/// A top-N usually ends within this many files, so no more are opened until they have been read.
const TOP_N_FILES: usize = 2;
/// The number of files that are opened ahead grows by this much with each file that is read.
const WINDOW_GROWTH: usize = 8;
/// A file is worth one more thread for each so many rows.
const THREAD_ROWS: u64 = 50_000;

/// What the files of an execution share.
pub struct Execution {
    pub scan: Arc<Scan>,
    pub predicates: Predicates,
    /// The columns that DuckDB reads.
    pub field_ids: Vec<i32>,
    pub file_count: usize,
    pub read_ahead: Arc<ReadAhead>,
    /// Those of the columns that a file may defer.
    pub candidates: Option<Candidates>,
    /// The sorted keys of the members that are needed from the JSON objects in some of the columns.
    pub members: HashMap<i32, Vec<String>>,
}

/// A file in the window. A local file has no task, because it is opened when it is needed.
struct Opening {
    position: usize,
    file: Arc<DataFile>,
    task: Option<JoinHandle<Result<Option<OpenFile>>>>,
}

impl Drop for Opening {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

pub struct Cursor {
    execution: Arc<Execution>,
    waiting: VecDeque<(usize, Arc<DataFile>)>,
    window: VecDeque<Opening>,
    opened: usize,
    is_top_n: bool,
    /// The meter of the scan has been told about all files already.
    is_metered: bool,
    threads: u64,
    /// After an error, no other thread may continue with the next file.
    error: Option<String>,
}

impl Cursor {
    pub fn new(
        scan: Arc<Scan>,
        predicates: Predicates,
        field_ids: Vec<i32>,
        mut files: Vec<Arc<DataFile>>,
        is_metered: bool,
    ) -> Self {
        scan.io.counters.files_pruned.fetch_add(scan.snapshot.files.saturating_sub(files.len() as u64), Relaxed);
        let top_n = predicates.top_n();
        let mut expected = files.len();
        if let Some((field_id, is_descending)) = top_n {
            let overlapping = sort_for_top_n(&mut files, field_id, is_descending);
            // With filters on other columns, the first files may not have enough rows.
            if predicates.columns.len() == 1 {
                expected = overlapping.max(TOP_N_FILES);
            }
        }
        let threads = files.iter().take(expected).map(|file| 1 + file.rows / THREAD_ROWS).sum();
        let read_ahead = Arc::new(ReadAhead::new(&scan.io.objects));
        let file_count = files.len();
        let (candidates, members) = Default::default();
        let execution =
            Arc::new(Execution { scan, predicates, field_ids, file_count, read_ahead, candidates, members });
        let waiting = files.into_iter().enumerate().collect();
        let is_top_n = top_n.is_some();
        Self { execution, waiting, window: VecDeque::new(), opened: 0, is_top_n, is_metered, threads, error: None }
    }

    async fn advance(&mut self, boundaries: Boundaries<'_>) -> Result<Option<OpenFile>> {
        let execution = self.execution.clone();
        let counters = &execution.scan.io.counters;
        loop {
            self.fill_window(boundaries);
            let Some(mut next) = self.window.pop_front() else { return Ok(None) };
            if execution.predicates.may_match_file(&next.file, boundaries) {
                self.opened += 1;
                let opened = match &mut next.task {
                    Some(task) => task.await.map_err(LakeError::Task)?,
                    None => OpenFile::open(execution.clone(), next.position, next.file.clone()).await,
                };
                if let Some(file) = opened? {
                    counters.files.fetch_add(1, Relaxed);
                    return Ok(Some(file));
                }
            }
            counters.files_pruned.fetch_add(1, Relaxed);
            execution.read_ahead.finished(next.position);
        }
    }

    /// Tells the statement's meter about a file. A top-N that ends within its first files has skipped most of their rows.
    fn report(&self, file: Option<OpenFile>) -> Result<Option<OpenFile>, String> {
        let is_short_top_n = self.is_top_n && self.opened <= TOP_N_FILES;
        match (&self.execution.scan.meter, &file) {
            (Some(meter), Some(opened)) if !self.is_metered && !is_short_top_n => {
                meter.add(opened.needed_rows).map(|()| file)
            }
            _ => Ok(file),
        }
    }

    fn fill_window(&mut self, boundaries: Boundaries<'_>) {
        let execution = &self.execution;
        let wanted = match self.is_top_n && self.opened <= TOP_N_FILES {
            true => TOP_N_FILES - self.opened,
            false => WINDOW_GROWTH * (self.opened + 1),
        };
        // A footer occupies up to two blocks.
        let fitting = (execution.read_ahead.max_bytes / (2 * BLOCK_BYTES)) as usize;
        while self.window.len() < wanted.min(fitting).clamp(1, REQUESTS_MAX)
            && let Some((position, file)) = self.waiting.pop_front()
        {
            if !execution.predicates.may_match_file(&file, boundaries) {
                execution.scan.io.counters.files_pruned.fetch_add(1, Relaxed);
                continue;
            }
            let task = (!storage::is_on_disk(&execution.scan.io.objects.stores.lake, &file.url)).then(|| {
                execution.read_ahead.expect(position);
                tokio::spawn(OpenFile::open(execution.clone(), position, file.clone()))
            });
            self.window.push_back(Opening { position, file, task });
        }
    }
}

/// Puts the most promising files first. Returns how many of them may have better values than some row of the first.
fn sort_for_top_n(files: &mut Vec<Arc<DataFile>>, field_id: i32, is_descending: bool) -> usize {
    let bound = |file: &DataFile, is_upper: bool| {
        let column = file.statistics.column(field_id)?;
        if is_upper { column.upper } else { column.lower }
    };
    // Files without bounds come last. They cannot be pruned, but may be read with a good boundary.
    let order = |left: Option<&Scalar>, right: Option<&Scalar>| match left.zip(right) {
        Some((left, right)) if is_descending => right.partial_cmp(left).unwrap_or(Ordering::Equal),
        Some((left, right)) => left.partial_cmp(right).unwrap_or(Ordering::Equal),
        None => left.is_none().cmp(&right.is_none()),
    };
    let mut ranked: Vec<_> = files.drain(..).map(|file| (bound(&file, is_descending), file)).collect();
    ranked.sort_by(|(left, _), (right, _)| order(left.as_ref(), right.as_ref()));
    let worst = ranked.first().and_then(|(_, first)| bound(first, !is_descending));
    let overlapping = ranked.iter().filter(|(best, _)| best.is_none() || order(best.as_ref(), worst.as_ref()).is_le());
    let count = overlapping.count();
    files.extend(ranked.into_iter().map(|(_, file)| file));
    count
}

impl FileCursor for Cursor {
    fn threads(&self) -> u64 {
        self.threads
    }

    fn omit_filter_column(&mut self, column: usize) -> bool {
        let Some(execution) = Arc::get_mut(&mut self.execution) else { return false };
        let Some((field_id, _)) = comparable_field(&execution.scan.metadata, column) else { return false };
        let all_rows_pass = self.waiting.len() == execution.file_count
            && self.waiting.iter().all(|(_, file)| execution.predicates.all_match_on(field_id, &file.statistics));
        if all_rows_pass {
            let omitted = execution.scan.metadata.full_schema().as_struct().fields()[column].id;
            execution.field_ids.retain(|id| *id != omitted);
        }
        all_rows_pass
    }

    fn defer(&mut self, deferral: Arc<dyn Deferral>, columns: &[DeferredColumn]) {
        let Some(execution) = Arc::get_mut(&mut self.execution) else { return };
        let deferral: Arc<dyn Any + Send + Sync> = deferral;
        let (Ok(fetcher), Some(reader)) = (deferral.downcast::<Fetcher>(), execution.scan.page_reader.clone()) else {
            return;
        };
        let schema = execution.scan.metadata.full_schema();
        let describe = |&DeferredColumn { column, output, is_text }: &DeferredColumn| {
            let field = &schema.as_struct().fields()[column];
            Column { field_id: field.id, output, is_text, is_list: field.field_type.is_nested() }
        };
        let columns = columns.iter().map(describe).collect();
        let rows = self.waiting.iter().map(|(_, file)| file.rows).sum();
        execution.candidates = Some(Candidates { fetcher, reader, columns, rows });
    }

    fn need_only_members(&mut self, column: usize, mut keys: Vec<String>) {
        let Some(execution) = Arc::get_mut(&mut self.execution) else { return };
        keys.sort_unstable();
        keys.dedup();
        execution.members.insert(execution.scan.metadata.full_schema().as_struct().fields()[column].id, keys);
    }

    fn next(&mut self, caller: Caller<'_>, boundaries: Boundaries<'_>) -> Result<Option<Arc<dyn ScanFile>>, String> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        let objects = self.execution.scan.io.objects.clone();
        let file = objects.wait_for(caller, self.advance(boundaries)).and_then(|file| self.report(file));
        let file = file.inspect_err(|error| self.error = Some(error.clone()))?;
        Ok(file.map(|file| Arc::new(file) as Arc<dyn ScanFile>))
    }
}
