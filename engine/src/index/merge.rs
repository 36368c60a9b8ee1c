//! Merges runs, so that their number grows only with the logarithm of the rows, and drops the entries of old files.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::base::{Error, Id, MINUTE_MS, Result, lock, now_ms};
use super::files::disk::Destination;
use super::files::run::{Member, Run};
use super::files::sort::{Form, Sorter};
use super::jobs::Lane;
use super::registry::{Index, Table};
use super::reread::Sources;
use super::store::{Purpose, Store};

/// A file stays in its run for this long after it has left the table, for the sake of older snapshots.
pub const GRACE_MS: u64 = 10 * MINUTE_MS;
/// Each run has more than this many times the rows of all smaller ones.
const RATIO: u64 = 3;
const RUNS_MAX: usize = 8;
/// Smaller runs count as having this size.
const LEAST_ROWS: u64 = 2048;
const SHORT_ROWS: u64 = 500_000;
/// The pause after a merge of abridged runs has failed. Each attempt may read much of the table.
const REREAD_RETRY_MS: u64 = 30 * MINUTE_MS;

/// Returns the files whose grace period has ended.
pub fn expired_files(table: &Table, now_ms: u64) -> HashSet<Id> {
    let history = lock(&table.history);
    history.absent_ms.iter().filter(|(_, since_ms)| **since_ms + GRACE_MS <= now_ms).map(|(id, _)| *id).collect()
}

/// Chooses among runs that are sorted by descending size.
fn choose<'a>(
    runs: &'a [Arc<Run>],
    expired: &HashSet<Id>,
    fits: impl Fn(&[Arc<Run>]) -> bool,
) -> Option<&'a [Arc<Run>]> {
    let size = |run: &Arc<Run>| run.rows().max(LEAST_ROWS);
    let is_due =
        |at: &usize| at + 1 >= RUNS_MAX || size(&runs[*at]) <= RATIO * runs[at + 1..].iter().map(size).sum::<u64>();
    let is_wasteful = |run: &&Arc<Run>| {
        let (gone, kept): (Vec<_>, Vec<_>) = run.members.iter().partition(|member| expired.contains(&member.id));
        let rows = |members: Vec<&Member>| members.iter().map(|member| member.rows).sum::<u64>();
        RATIO * rows(gone) > rows(kept)
    };
    let tails = (0..runs.len().saturating_sub(1)).filter(is_due).map(|at| &runs[at..]);
    tails.chain(runs.iter().filter(is_wasteful).map(std::slice::from_ref)).find(|runs| fits(runs))
}

/// Returns the disk space that a merge needs for a run. The keys of an abridged one are first sorted in temporary files.
fn space_to_merge(run: &Run) -> u64 {
    let whole_keys: u64 = run.segments.iter().map(|segment| segment.outline.savings.unabridged_bytes).sum();
    if run.is_abridged() { 2 * run.bytes() + whole_keys } else { run.bytes() }
}

/// Starts a merge in the background, if one is due.
pub fn start(store: &Arc<Store>, table: &Arc<Table>, index: &Arc<Index>, now_ms: u64) {
    let (mut runs, expired) = (index.runs(), expired_files(table, now_ms));
    {
        // A run of replaced files costs current lookups nothing, and will be removed as a whole.
        let history = lock(&table.history);
        runs.retain(|run| !run.is_merging.load(Relaxed) && run.members.iter().any(|file| history.is_current(file.id)));
    }
    let is_short = |runs: &[Arc<Run>]| {
        runs.iter().map(|run| run.rows()).sum::<u64>() <= SHORT_ROWS && !runs.iter().any(|run| run.is_abridged())
    };
    let sources = LazyCell::new(|| Sources::find(table, index, now_ms));
    // The large runs of a build are merged only once, at its end.
    let is_building = index.is_building.load(Relaxed) || index.turns[1].try_lock().is_err();
    let fits = |runs: &[Arc<Run>]| {
        (is_short(runs) || !is_building)
            && runs.iter().map(|run| space_to_merge(run)).sum::<u64>() <= store.room_for_runs()
            && runs.iter().all(|run| !run.is_abridged() || sources.can_replace(table, run))
    };
    let Some(chosen) = choose(&runs, &expired, fits) else { return };
    let sources = chosen.iter().any(|run| run.is_abridged()).then(|| (*sources).clone());
    let contents = lock(&index.contents);
    if contents.retry_ms > now_ms || chosen.iter().any(|run| run.is_merging.load(Relaxed)) {
        return;
    }
    chosen.iter().for_each(|run| run.is_merging.store(true, Relaxed));
    drop(contents);
    let (table, index) = (table.clone(), index.clone());
    let merge = Merge { store: store.clone(), table, index, runs: chosen.to_vec(), expired, sources };
    store.jobs.add(if is_short(chosen) { Lane::Short } else { Lane::Long }, move || merge.run());
}

struct Merge {
    store: Arc<Store>,
    table: Arc<Table>,
    index: Arc<Index>,
    runs: Vec<Arc<Run>>,
    expired: HashSet<Id>,
    /// Set if a run is abridged.
    sources: Option<Sources>,
}

impl Merge {
    fn run(self) {
        match self.write() {
            Ok(merged) => {
                let is_input = |run: &Arc<Run>| self.runs.iter().any(|input| Arc::ptr_eq(input, run));
                let mut contents = lock(&self.index.contents);
                let replaced = contents.take(is_input);
                // Otherwise the index was dropped or evicted meanwhile.
                if !replaced.is_empty() {
                    contents.add(merged);
                    metrics::counter!(crate::metrics::INDEX_MERGES_TOTAL).increment(1);
                }
                drop(contents);
                replaced.iter().for_each(|run| run.remove());
                start(&self.store, &self.table, &self.index, now_ms());
            }
            Err(Error::Lost) => _ = self.index.remove_damaged(),
            Err(error) => {
                tracing::debug!(%error, "could not merge the runs of an index");
                let mut contents = lock(&self.index.contents);
                match self.sources {
                    // The runs with whole keys can still be merged meanwhile.
                    Some(_) => contents.reread_retry_ms = now_ms() + REREAD_RETRY_MS,
                    None => contents.retry_ms = now_ms() + MINUTE_MS,
                }
            }
        }
    }

    fn write(&self) -> Result<Run> {
        let mut chosen = BTreeMap::<Id, &Member>::new();
        let (abridged, whole): (Vec<_>, Vec<_>) = self.runs.iter().partition(|run| run.is_abridged());
        let is_readable = |member: &&Member| self.sources.as_ref().is_some_and(|sources| sources.has(member.id));
        let unread = abridged.iter().flat_map(|run| &run.members).filter(is_readable);
        let all = whole.iter().flat_map(|run| &run.members).chain(unread.clone());
        for member in all.filter(|member| !member.is_void && !self.expired.contains(&member.id)) {
            let best = chosen.entry(member.id).or_insert(member);
            if member.omitted.len() < best.omitted.len() {
                *best = member;
            }
        }
        let members: Vec<&Member> = chosen.into_values().collect();
        let number = |member: &Member| match members.binary_search_by_key(&member.id, |chosen| chosen.id) {
            Ok(number) if std::ptr::eq(members[number], member) => Some(number as u32),
            _ => None,
        };
        let numbers: Vec<Vec<_>> = whole.iter().map(|run| run.members.iter().map(number).collect()).collect();
        let (prefix, reserve) = (self.table.prefix(self.index.id), |bytes| self.store.reserve(bytes, Purpose::Merge));
        let destination = Destination { disk: &self.store.disk, prefix: &prefix, reserve: &reserve };
        let is_canceled = &|| self.sources.is_some() && !self.index.is_wanted();
        let mut sorter = Sorter::new(destination, is_canceled);
        if let Some(sources) = &self.sources {
            for (file, number) in unread.filter_map(|member| Some((member.id, number(member)?))) {
                sources.read(file, is_canceled, |key, position| sorter.push((key, number, position), &[]))?;
            }
        }
        let members: Vec<_> = members.into_iter().cloned().collect();
        let has_filters = self.runs.iter().any(|run| run.segments[0].outline.has_filters());
        let form = Form { has_filters, may_abridge: self.index.may_abridge(&members) };
        let whole = Vec::from_iter(whole.iter().zip(&numbers).map(|(run, numbers)| (&***run, &numbers[..])));
        sorter.finish(members, form, &whole)
    }
}

impl Drop for Merge {
    fn drop(&mut self) {
        self.runs.iter().for_each(|run| run.is_merging.store(false, Relaxed));
    }
}
