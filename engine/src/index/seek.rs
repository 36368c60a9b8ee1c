//! Answers a `Seek`. Rows are ordered by key, by the ID of their data file and by position, none of which depends on runs.
//!
//! An abridged row takes part in a search with the earliest key that it could have. If the search meets such rows, they are
//! read, and it is repeated with their whole keys. A reply has only what a search found before it met the first one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_core::frame::{BATCH_TARGET_BYTES, FRAME_MAX_BYTES, Failure};
use coldfront_core::index::positions::Positions;
use coldfront_core::index::seek::{self, CacheReport, Part, Range, Reply, Seek, Task};
use coldfront_core::index::{Column, Definition};
use coldfront_core::types::ColumnType;
use metrics::counter;

use super::abridged::{KeyReader, ReadRows};
use super::base::{self, Error, Id, Result, now_ms};
use super::bitmap::Bitmaps;
use super::build::{self, SMALL_ROWS};
use super::chains;
use super::fetch::{Hit, Hits, IMMEDIATE_ROWS_MAX, Origin, Projection};
use super::files::cursor::{Cursor, Input, Merged, Recall};
use super::files::run::CHECK_ROWS;
use super::matches::Matches;
use super::prewarm;
use super::registry::View;
use super::source::files::{Bounds, LiveFile};
use super::source::state::{State, Version};
use super::target::{Owner, Target};
use crate::metrics as names;
use crate::request::IsCanceled;

/// A request is repeated this often if runs vanish while it reads them.
const ATTEMPTS: usize = 16;
/// A thread that cannot be canceled visits at most this many ranges and entries.
const IMMEDIATE_STEPS: u64 = 8 * CHECK_ROWS;
/// A longer list of files would cost a scan more than it saves.
const LISTED_FILES_MAX: usize = 1000;
/// A search ends when it has met this many abridged rows.
const UNREAD_ROWS_MAX: usize = 8192;

/// A file is named by its ID, which gives the order, and by its number in the state.
type File = (Id, usize);

/// An index and the columns to return, resolved once for many requests.
pub struct Lookup {
    /// This is `None` if the index cannot serve these columns.
    plan: Option<(Target, Projection, KeyReader)>,
    types: Vec<ColumnType>,
    pub snapshot: Option<i64>,
    pub sequence: i64,
}

impl Lookup {
    /// `sequence` is only passed on to the replies.
    pub fn new(owner: Owner<'_>, version: &Version, sequence: i64, index: &Definition, columns: &[Column]) -> Self {
        let target = Target::new(owner.store, owner.table(&version.metadata), &version.metadata, index);
        let plan = target.and_then(|target| {
            let (projection, keys) = (Projection::new(&target, columns)?, KeyReader::new(&target, columns)?);
            Ok((target, projection, keys))
        });
        let types = columns.iter().map(|column| column.ty).collect();
        Self { plan: plan.ok(), types, snapshot: version.snapshot_id(), sequence }
    }

    /// Returns `None` if the lookup has to be [declined](Self::decline).
    pub fn state(&self, version: &Version, is_canceled: IsCanceled<'_>) -> Result<Option<Arc<State>>, Failure> {
        self.plan.as_ref().map(|(target, ..)| target.table.state(version, is_canceled)).transpose()
    }

    fn head(&self) -> Reply {
        Reply { snapshot: self.snapshot, sequence: self.sequence, ..Reply::default() }
    }

    /// Returns the reply that makes the client scan.
    pub fn decline(&self, uncovered: usize) -> Vec<u8> {
        self.leave_to_scan(uncovered, Vec::new())
    }

    fn leave_to_scan(&self, uncovered: usize, files: Vec<String>) -> Vec<u8> {
        counter!(names::INDEX_DECLINED_TOTAL).increment(1);
        seek::encode(&Reply { uncovered_files: uncovered.max(1) as u32, files, ..self.head() })
    }

    /// Answers a request if that takes only a little work on the cache and on local files.
    pub fn seek_now(&self, state: &State, seek: &Seek) -> Option<Vec<u8>> {
        Some(self.follow(state, seek, self.search_now(state, seek)?))
    }

    /// Extends a reply if its request asks for a chain of rows.
    fn follow(&self, state: &State, seek: &Seek, reply: Vec<u8>) -> Vec<u8> {
        let key_of = |column: usize, value: &[u8]| self.plan.as_ref()?.0.layout.prefix(*self.types.get(column)?, value);
        chains::follow((seek, reply), self.types.len(), key_of, |step| self.search_now(state, step))
    }

    fn search_now(&self, state: &State, seek: &Seek) -> Option<Vec<u8>> {
        let (target, columns, keys) = self.plan.as_ref()?;
        let view = target.cached_view(state)?;
        let is_short = (seek.ranges.len() * view.uncovered.len().max(1)) as u64 <= IMMEDIATE_STEPS;
        if !is_short || !needed_files(state, &view, seek).is_empty() {
            return None;
        }
        Search { target, columns, keys, state, view: &view, seek, is_canceled: None }.run(self.head()).ok()
    }

    pub fn seek(&self, state: &Arc<State>, seek: &Seek, is_canceled: IsCanceled<'_>) -> Result<Vec<u8>, Failure> {
        let Some((target, columns, keys)) = &self.plan else { return Ok(self.decline(state.files.len())) };
        target.note_use();
        let attempt = || {
            let view = cover(target, state, seek, is_canceled)?;
            let search = Search { target, columns, keys, state, view: &view, seek, is_canceled: Some(is_canceled) };
            match &needed_files(state, &view, seek)[..] {
                [] => search.run(self.head()),
                // The backend can use the positions in the other files, and scan only these.
                uncovered
                    if matches!(seek.task, Task::Count | Task::List { .. }) && uncovered.len() <= LISTED_FILES_MAX =>
                {
                    counter!(names::INDEX_DECLINED_TOTAL).increment(1);
                    let files = uncovered.iter().map(|file| file.data.url.to_string()).collect();
                    search.run(Reply { uncovered_files: uncovered.len() as u32, files, ..self.head() })
                }
                uncovered => Ok(self.leave_to_scan(uncovered.len(), search.files_to_scan(uncovered)?)),
            }
        };
        for _ in 0..ATTEMPTS {
            match attempt() {
                Ok(reply) => return Ok(self.follow(state, seek, reply)),
                Err(Error::Lost) => _ = target.index.remove_damaged(),
                Err(error) => return error.tolerate(&state.io.objects).map(|()| self.decline(1)),
            }
        }
        Ok(self.decline(1))
    }
}

/// Returns the uncovered files that may have rows for a request.
fn needed_files<'a>(state: &'a State, view: &View, seek: &Seek) -> Vec<&'a LiveFile> {
    let is_read = |(low, high): &Bounds| seek.ranges.iter().any(|range| low.max(&range.low) < high.min(&range.high));
    let needed = view.uncovered.iter().filter(|(_, bounds)| bounds.iter().flatten().any(is_read));
    needed.map(|(number, _)| &state.files[*number]).collect()
}

/// Indexes the files that a request needs if that is worth waiting for, and all others in the background.
fn cover(target: &Target, state: &Arc<State>, seek: &Seek, is_canceled: IsCanceled<'_>) -> Result<Arc<View>> {
    let view = target.view(state, is_canceled)?;
    let files = needed_files(state, &view, seek);
    let is_cheap = build::rows_of(&files) <= SMALL_ROWS || build::cost_us(state, &files) <= seek.scanned_us;
    if is_cheap && files.iter().all(|file| target.can_build(file)) {
        // Otherwise a short statement timeout could keep the index from ever being built.
        target.build(state, files, is_canceled).inspect_err(|_| target.build_later(state, &view))?;
    }
    target.view(state, is_canceled).inspect(|view| target.build_later(state, view))
}

struct Search<'a> {
    target: &'a Target,
    columns: &'a Projection,
    keys: &'a KeyReader,
    state: &'a State,
    view: &'a View,
    seek: &'a Seek,
    /// Without this, the search fails instead of doing anything slow.
    is_canceled: Option<IsCanceled<'a>>,
}

#[derive(Default)]
struct Found {
    hits: Hits,
    /// For each range, the number of its hits and whether it may have more.
    parts: Vec<(usize, bool)>,
    /// The files whose deletes are not loaded. Their rows were counted as live, so the search has to be repeated.
    unknown: BTreeSet<usize>,
    /// The abridged rows whose keys have yet to be read. Their hits have no values, and those that follow may be wrong.
    unread: Vec<(usize, u64)>,
    steps: u64,
}

impl<'a> Search<'a> {
    fn run(&self, mut head: Reply) -> Result<Vec<u8>> {
        let now_ms = now_ms();
        self.state.used_ms.store(now_ms, Relaxed);
        self.target.index.used_ms.store(now_ms, Relaxed);
        let &Self { state, view, is_canceled, seek: Seek { ranges, rows_max, task, .. }, .. } = self;
        let bitmaps = Bitmaps { state, view, is_canceled, entries: 0.into(), doubtful: Vec::new().into() };
        head.is_abridged = view.is_abridged();
        match task {
            Task::Fetch | Task::Follow { .. } => return self.fetch(head),
            Task::Count => head.counts = ranges.iter().map(|range| bitmaps.count(range)).collect::<Result<_>>()?,
            Task::List { within } => head.positions = bitmaps.list(ranges, within.as_ref(), (*rows_max).into())?,
            Task::Match { below } => {
                head.positions = self.matches(&bitmaps, below.as_ref())?;
                let numbers =
                    head.positions.iter().flat_map(Positions::files).filter_map(|(id, _)| state.number_of(id));
                head.files = numbers.map(|number| state.files[number].data.url.to_string()).collect();
            }
        }
        self.target.store.seeks.increment(1);
        Ok(seek::encode(&head))
    }

    fn matches(&self, bitmaps: &Bitmaps<'_>, below: Option<&(Column, Vec<u8>)>) -> Result<Option<Positions>> {
        let &Self { target, keys, state, is_canceled, seek: Seek { ranges, rows_max, .. }, .. } = self;
        let Some(mut rows) = bitmaps.list(ranges, None, (*rows_max).into())? else { return Ok(None) };
        let matches = Matches { target, keys, state, is_canceled };
        matches.remove_deleted(&mut rows)?;
        matches.remove_outside(&mut rows, &bitmaps.doubtful.take(), ranges)?;
        Ok(below.is_none_or(|bound| matches.are_below(&rows, bound)).then_some(rows))
    }

    fn fetch(&self, mut head: Reply) -> Result<Vec<u8>> {
        let requests = || self.state.io.counters.requests.load(Relaxed);
        let (mut read, mut requests_before) = (ReadRows::default(), requests());
        let mut found = self.find(&read)?;
        loop {
            let has_enough = read.is_full() && found.hits.rows.first().is_some_and(|hit| hit.origin != Origin::Unread);
            if !found.unknown.is_empty() {
                self.state.load_deletes(found.unknown.into_iter(), self.may_wait()?)?;
                requests_before = requests();
            } else if found.unread.is_empty() || has_enough {
                break;
            } else {
                self.keys.read(self.target, self.state, &found.unread, &mut read, self.is_canceled)?;
            }
            found = self.find(&read)?;
        }
        let needs_pages = found.hits.rows.iter().any(Hit::awaits_pages);
        if needs_pages {
            self.columns.decode(self.target, self.state, &mut found.hits, self.is_canceled)?;
        }
        if needs_pages || !read.is_empty() {
            head.cache = Some(CacheReport {
                fitting_percent: prewarm::fitting_percent(self.state),
                latency_us: if requests() > requests_before { self.state.io.objects.latency_us() as u32 } else { 0 },
            });
        }
        self.reply(head, &found).inspect(|_| self.target.store.seeks.increment(1))
    }

    /// Returns the uncovered files and those in which the runs have matches, or nothing if that takes long to find out.
    fn files_to_scan(&self, uncovered: &[&LiveFile]) -> Result<Vec<String>> {
        let (mut matching, mut steps) = (BTreeSet::new(), self.seek.ranges.len() as u64);
        for range in self.seek.ranges.iter().filter(|range| range.low < range.high) {
            let mut rows = self.open(range, &|_, _| None)?;
            while let Some(row) = rows.current().filter(|row| !self.is_past(range, row)) {
                matching.extend(row.place().1.map(|(_, number)| number));
                steps += 1;
                if steps > IMMEDIATE_STEPS {
                    return Ok(Vec::new());
                }
                rows.step()?;
            }
        }
        matching.retain(|number| uncovered.iter().all(|file| file.id != self.state.files[*number].id));
        if self.view.runs.is_empty() || uncovered.len() + matching.len() > LISTED_FILES_MAX {
            return Ok(Vec::new());
        }
        let covered = matching.into_iter().map(|number| self.state.files[number].data.url.to_string());
        Ok(uncovered.iter().map(|file| file.data.url.to_string()).chain(covered).collect())
    }

    fn may_wait(&self) -> Result<IsCanceled<'a>> {
        self.is_canceled.ok_or(Error::Slow)
    }

    fn count_step(&self, found: &mut Found) -> Result<()> {
        found.steps += 1;
        if found.steps >= IMMEDIATE_STEPS && found.steps.is_multiple_of(CHECK_ROWS) {
            base::check(self.may_wait()?)?;
        }
        Ok(())
    }

    fn is_full(&self, Found { hits, unread, .. }: &Found) -> bool {
        hits.rows.len() >= self.seek.rows_max as usize
            || hits.bytes.len() + hits.rows.len() >= BATCH_TARGET_BYTES
            || unread.len() >= UNREAD_ROWS_MAX
    }

    fn find(&self, read: &ReadRows) -> Result<Found> {
        let mut found = Found::default();
        found.hits.bytes.reserve(256);
        for range in &self.seek.ranges {
            let before = found.hits.rows.len();
            let has_more = match &range.positions {
                Some((file, positions)) => self.read_positions(range, *file, positions, &mut found)?,
                None => range.low < range.high && self.read(range, read, &mut found)?,
            };
            found.parts.push((found.hits.rows.len() - before, has_more));
            if self.is_full(&found) {
                break;
            }
        }
        Ok(found)
    }

    /// Returns whether the range may have more rows.
    fn read(&self, range: &Range, read: &ReadRows, found: &mut Found) -> Result<bool> {
        self.count_step(found)?;
        let recall = |(_, file): File, position| read.key((file, position));
        let end = found.hits.rows.len() + self.seek.rows_per_range_max as usize;
        let mut rows = self.open(range, &recall)?;
        while let Some(row) = rows.current().filter(|row| !self.is_past(range, row)) {
            if found.hits.rows.len() >= end || self.is_full(found) {
                return Ok(true);
            }
            match row.place() {
                (_, Some((_, file)), position) if row.cursor.kept_bits().is_none() => {
                    self.add_unless_deleted((file, position), Some(&row.cursor), found)?
                }
                (_, Some((_, file)), position) if !self.is_before(range, row) => {
                    self.add_abridged((file, position), read, found)?
                }
                _ => {}
            }
            self.count_step(found)?;
            rows.step()?;
        }
        Ok(false)
    }

    /// Like [`Self::read`], for a range that names its rows.
    fn read_positions(&self, range: &Range, file: Id, positions: &[u32], found: &mut Found) -> Result<bool> {
        let file = self.state.number_of(file).ok_or_else(|| Error::Declined("the state lacks a data file".into()))?;
        let last_returned = range.resume.as_deref().and_then(parse_resume).map(|(_, _, position)| position);
        for position in positions.iter().map(|at| u64::from(*at)).filter(|at| Some(*at) > last_returned) {
            if self.is_full(found) {
                return Ok(true);
            }
            self.add_unless_deleted((file, position), None, found)?;
            self.count_step(found)?;
        }
        Ok(false)
    }

    fn add_unless_deleted(&self, row: (usize, u64), entry: Option<&Cursor<'_>>, found: &mut Found) -> Result<()> {
        let is_deleted = self.state.is_deleted(row.0, row.1);
        if is_deleted != Some(true) {
            found.unknown.extend(is_deleted.is_none().then_some(row.0));
            self.columns.add(self.target, row, entry, &mut found.hits);
            let rows = &found.hits.rows;
            if is_deleted.is_none() || (rows.len() > IMMEDIATE_ROWS_MAX && rows.last().is_some_and(Hit::awaits_pages)) {
                self.may_wait()?;
            }
        }
        Ok(())
    }

    fn add_abridged(&self, (file, position): (usize, u64), read: &ReadRows, found: &mut Found) -> Result<()> {
        let is_deleted = self.state.is_deleted(file, position);
        found.unknown.extend(is_deleted.is_none().then_some(file));
        if is_deleted != Some(true) && !read.add((file, position), &mut found.hits) {
            found.unread.push((file, position));
            found.hits.rows.push(Hit { file, position, key: 0..0, values: None, origin: Origin::Unread });
        }
        if found.unread.len() > IMMEDIATE_ROWS_MAX { self.may_wait().map(drop) } else { Ok(()) }
    }

    /// Whether an abridged row is known to lie before the place at which a range begins or resumes.
    fn is_before(&self, range: &Range, row: &Input<'_, File>) -> bool {
        let (key, Some((file, _)), position) = row.place() else { return false };
        let (place, resume) = ((key, file, position), range.resume.as_deref().and_then(parse_resume));
        match self.seek.is_backward {
            _ if !row.is_certain() => resume.is_some_and(|last| (last.1, last.2) == (file, position)),
            true => key >= &range.high[..] || resume.is_some_and(|last| place >= last),
            false => key < &range.low[..] || resume.is_some_and(|last| place <= last),
        }
    }

    /// Whether a row lies beyond the end of a range, and with it all that follow.
    fn is_past(&self, range: &Range, row: &Input<'_, File>) -> bool {
        if self.seek.is_backward { row.place().0 < &range.low[..] } else { row.place().0 >= &range.high[..] }
    }

    fn open<'r>(&self, range: &Range, recall: Recall<'r, File>) -> Result<Merged<'r, File>>
    where
        'a: 'r,
    {
        let (is_backward, resume) = (self.seek.is_backward, range.resume.as_deref().and_then(parse_resume));
        let edge = (if is_backward { &range.high[..] } else { &range.low[..] }, 0, 0);
        let mut rows = Merged::new(is_backward);
        for run in self.view.runs.iter().filter(|run| run.overlaps(&range.low, &range.high)) {
            let resumed = resume.map_or(edge, |(key, file, position)| {
                match run.members.binary_search_by_key(&file, |member| member.id) {
                    Ok(number) => (key, number as u32, position.saturating_add((!is_backward).into())),
                    Err(number) => (key, number as u32, 0),
                }
            });
            let start = if is_backward { resumed.min(edge) } else { resumed.max(edge) };
            if let Some(cursor) = Cursor::open(&run.segments, start, is_backward, true)? {
                let state = self.state;
                let name = move |member: u32| {
                    let member = Some(&run.members[member as usize]).filter(|member| !member.is_void)?;
                    Some((member.id, state.number_of(member.id)?))
                };
                let input = Input::recalling(cursor, Box::new(name), recall, is_backward);
                if !self.is_past(range, &input) {
                    rows.add(input);
                }
            }
        }
        Ok(rows)
    }

    /// The reply ends before the first row that has no values, or that does not fit.
    fn reply(&self, mut reply: Reply, Found { hits, parts, .. }: &Found) -> Result<Vec<u8>> {
        let (mut numbers, mut bytes) = (BTreeMap::new(), 0);
        for hit in &hits.rows {
            let Some(values) = hit.values.as_ref().filter(|_| bytes < BATCH_TARGET_BYTES) else { break };
            let number = numbers.entry(hit.file).or_insert_with(|| {
                reply.files.push(String::from(&*self.state.files[hit.file].data.url));
                reply.file_ids.push(self.state.files[hit.file].id);
                reply.files.len() as u32 - 1
            });
            reply.rows.push((*number, hit.position));
            reply.keys.extend(self.seek.lists_keys.then(|| hits.bytes[hit.key.clone()].to_vec()));
            reply.rows_from_pages += u32::from(hit.origin == Origin::Pages);
            bytes += values.len();
        }
        if bytes > FRAME_MAX_BYTES / 2 {
            return Err(Error::Declined("a row is too large".to_owned()));
        }
        let resume = |hit: &Hit| {
            let file = self.state.files[hit.file].id;
            [&hits.bytes[hit.key.clone()], &file.to_le_bytes(), &hit.position.to_le_bytes()].concat()
        };
        let mut rest = &hits.rows[..reply.rows.len()];
        for (&(count, has_more), range) in parts.iter().zip(&self.seek.ranges) {
            let own = rest.split_off(..count.min(rest.len())).unwrap_or_default();
            let (is_cut, unchanged) = (own.len() < count, || range.resume.clone().unwrap_or_default());
            if !is_cut || !own.is_empty() {
                let resume = (has_more || is_cut).then(|| own.last().map_or_else(unchanged, resume));
                reply.ranges.push(Part { rows: own.len() as u32, resume });
            }
            if is_cut {
                break;
            }
        }
        let mut out = seek::encode(&reply);
        out.reserve(bytes);
        for values in hits.rows[..reply.rows.len()].iter().filter_map(|hit| hit.values.clone()) {
            out.extend_from_slice(&hits.bytes[values]);
        }
        Ok(out)
    }
}

/// Returns the key, the file and the position of the last row that was returned, if there was one.
fn parse_resume(bytes: &[u8]) -> Option<(&[u8], Id, u64)> {
    let (rest, position) = bytes.split_last_chunk()?;
    let (key, file) = rest.split_last_chunk()?;
    Some((key, Id::from_le_bytes(*file), u64::from_le_bytes(*position)))
}
