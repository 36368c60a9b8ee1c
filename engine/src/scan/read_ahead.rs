//! Fetches the column chunks of a scan's row groups before DuckDB reads them.
//!
//! The window is limited in bytes and in concurrent requests. It starts small and grows as DuckDB consumes row groups, so
//! that a query with a LIMIT does not download much more than it reads.
//!
//! Deferred columns may not be needed at all, so they are included only as far as a *credit* of bytes lasts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coldfront_lake::parquet::checksum::BLOCK_BYTES;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::REQUESTS_MAX;
use crate::storage::{Object, Objects, REQUEST_BLOCKS, blocks_of};

/// Downloading this much takes about as long as waiting for a small request. It is also the initial credit.
pub const ROUND_TRIP_BYTES: u64 = 1 << 20;
const INITIAL_BYTES: u64 = 4 << 20;
/// The window takes at most this part of the memory cache, so that blocks are not evicted before they are read.
const CACHE_SHARE: u64 = 4;
/// The position of the placeholder for a file whose footer has not arrived.
const PLACEHOLDER: usize = usize::MAX;

type Chunks = Vec<Range<u64>>;

struct Job {
    object: Arc<Object>,
    /// The ranges of blocks that have not been requested yet.
    runs: Vec<Range<u64>>,
    bytes: u64,
    /// Those of the deferred columns, until the credit has paid for them.
    deferred: Vec<Range<u64>>,
}

struct State {
    /// The row groups that DuckDB has not reached, by the positions of the file and of the row group.
    jobs: BTreeMap<(usize, usize), Option<Job>>,
    window_bytes: u64,
    credit_bytes: u64,
    /// Dropping this cancels the requests.
    tasks: JoinSet<()>,
}

pub struct ReadAhead {
    state: Mutex<State>,
    pub max_bytes: u64,
    requests: Arc<Semaphore>,
    runtime: Handle,
}

impl ReadAhead {
    pub fn new(objects: &Objects) -> Self {
        let max_bytes = objects.cache.block_capacity() / CACHE_SHARE;
        let (window_bytes, credit_bytes) = (INITIAL_BYTES.min(max_bytes), ROUND_TRIP_BYTES);
        let state = State { jobs: BTreeMap::new(), window_bytes, credit_bytes, tasks: JoinSet::new() };
        let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
        Self { state: Mutex::new(state), max_bytes, requests, runtime: objects.runtime.clone() }
    }

    /// Reserves a file's place, so that later files cannot fill the window before its footer has arrived.
    pub fn expect(&self, file: usize) {
        self.lock().jobs.insert((file, PLACEHOLDER), None);
    }

    /// Adds the byte ranges that are needed from the row groups of an expected file, and those of their deferred columns.
    pub fn add(&self, file: usize, object: &Arc<Object>, row_groups: impl Iterator<Item = (usize, Chunks, Chunks)>) {
        let mut state = self.lock();
        if state.jobs.remove(&(file, PLACEHOLDER)).is_none() {
            return;
        }
        for (position, chunks, deferred) in row_groups {
            let (runs, deferred) = (runs(chunks, self.max_bytes / 2), runs(deferred, self.max_bytes / 2));
            let job = Job { object: object.clone(), bytes: bytes_of(&runs), runs, deferred };
            state.jobs.insert((file, position), Some(job));
        }
        self.fill(&mut state);
    }

    /// Adds to the credit, and fetches up to `limit_bytes` of some deferred chunks of a row group that DuckDB has reached.
    pub fn widen(&self, credit_bytes: u64, object: &Arc<Object>, chunks: Chunks, limit_bytes: u64) {
        let runs = runs(chunks, limit_bytes.min(self.max_bytes / 2));
        let state = &mut *self.lock();
        state.credit_bytes += credit_bytes;
        state.window_bytes = (state.window_bytes + credit_bytes).min(self.max_bytes);
        let mut job = Job { object: object.clone(), runs, bytes: 0, deferred: Vec::new() };
        self.start(&mut job, &mut state.credit_bytes, &mut state.tasks);
        self.fill(state);
    }

    /// Moves the window past a row group that DuckDB has begun to read.
    pub fn reached(&self, file: usize, row_group: usize) {
        let state = &mut *self.lock();
        if let Some(Some(mut job)) = state.jobs.remove(&(file, row_group)) {
            state.window_bytes = (state.window_bytes + 2 * job.bytes).min(self.max_bytes);
            self.start(&mut job, &mut state.credit_bytes, &mut state.tasks);
        }
        state.jobs.extract_if((file, 0)..=(file, row_group), |_, _| true).for_each(drop);
        self.fill(state);
    }

    /// Moves the window past a file that was closed or pruned.
    pub fn finished(&self, file: usize) {
        self.reached(file, PLACEHOLDER);
    }

    fn fill(&self, state: &mut State) {
        while state.tasks.try_join_next().is_some() {}
        let mut ahead = 0;
        for job in state.jobs.values_mut().map_while(Option::as_mut) {
            if ahead >= state.window_bytes {
                break;
            }
            self.start(job, &mut state.credit_bytes, &mut state.tasks);
            ahead += job.bytes.max(BLOCK_BYTES);
        }
    }

    fn start(&self, job: &mut Job, credit_bytes: &mut u64, tasks: &mut JoinSet<()>) {
        if let Some(left) = credit_bytes.checked_sub(bytes_of(&job.deferred)) {
            job.bytes += std::mem::replace(credit_bytes, left) - left;
            job.runs.append(&mut job.deferred);
        }
        for run in job.runs.drain(..).filter(|run| !job.object.is_in_memory(run.clone())) {
            let (object, requests) = (job.object.clone(), self.requests.clone());
            let fetch = async move {
                let _permit = requests.acquire().await;
                // If DuckDB needs these blocks, its own read reports the error.
                let _ = object.prefetch(run).await;
            };
            tasks.spawn_on(fetch, &self.runtime);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn bytes_of(runs: &[Range<u64>]) -> u64 {
    runs.iter().map(|run| (run.end - run.start) * BLOCK_BYTES).sum()
}

/// Turns column chunks into one range of blocks for each request. If they exceed the limit, only their beginnings are used.
fn runs(chunks: Vec<Range<u64>>, limit_bytes: u64) -> Vec<Range<u64>> {
    let total: u64 = chunks.iter().map(|chunk| chunk.end - chunk.start).sum();
    let longest = if total > limit_bytes { limit_bytes / chunks.len() as u64 } else { total };
    let mut runs: Vec<Range<u64>> = Vec::new();
    for block in chunks.iter().flat_map(|chunk| blocks_of(&(chunk.start..chunk.end.min(chunk.start + longest)))) {
        match runs.last_mut() {
            Some(run) if run.contains(&block) => {}
            Some(run) if run.end == block && run.end - run.start < REQUEST_BLOCKS => run.end += 1,
            _ => runs.push(block..block + 1),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_chunks_share_requests_of_limited_size() {
        let chunks = || vec![10..20, 20..BLOCK_BYTES + 1, 5 * BLOCK_BYTES..25 * BLOCK_BYTES];
        assert_eq!(runs(chunks(), u64::MAX), [0..2, 5..21, 21..25]);
        assert_eq!(runs(chunks(), 6 * BLOCK_BYTES), [0..2, 5..7]);
    }
}
