//! Fetches single rows of a data file from their pages.
//!
//! The flat columns of our own files go through the [direct reader](direct), and their unpacked pages and dictionaries are
//! cached. All other columns are decoded by Arrow, and cached in [windows](super::windows).

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use coldfront_core::index::seek::{Values, push_value};
use coldfront_lake::parquet::direct::{self, Column, Page};
use coldfront_lake::parquet::pages::Pages;
use metrics::counter;
use parquet::basic::Encoding;
use parquet::file::page_index::offset_index::PageLocation;

use super::data_file::{Locations, OpenFile, declined};
use super::decoded::DecodedColumn;
use super::plain::Conversion;
use super::room::{self, Room};
use super::schema::Field;
use super::windows::{Grid, Windows};
use crate::index::base::{self, Error, Result};
use crate::metrics as names;
use crate::request::IsCanceled;

/// A page beyond this size would become much smaller if its file were rewritten.
const LARGE_PAGE_BYTES: usize = 64 << 10;

/// Many rows are decoded in batches of about this size.
const BATCH_BYTES: u64 = 1 << 20;

/// The ranges that one round of requests reads.
type Wanted = Vec<Range<u64>>;

enum Source {
    Cached(Arc<Page>),
    /// The position of the page in [`Wanted`].
    Read(usize),
}

/// A data page with some of the rows.
struct Part {
    source: Source,
    /// The page's rows within their group, and the number of those that are wanted.
    rows: Range<u64>,
    wanted: usize,
}

enum Plan {
    Direct {
        column: Column,
        conversion: Conversion,
        parts: Vec<Part>,
        dictionary_bytes: Range<u64>,
        dictionary: Option<Source>,
    },
    Arrow(Windows, Stored),
    Decoded(DecodedColumn),
    /// The file lacks the column.
    Constant,
}

/// What Arrow needs for the windows that are not cached.
enum Stored {
    Nothing,
    /// The positions in [`Wanted`] of the dictionary and the pages of one leaf, and those of the rows within the pages.
    SomePages {
        read: Range<usize>,
        rows: Vec<usize>,
    },
    /// The position of each leaf's chunk.
    WholeChunks {
        read: Range<usize>,
    },
}

/// The values of some rows of one row group.
pub struct Decoded {
    columns: Vec<Vec<u8>>,
    /// For each row, whether the cache had all its pages.
    pub were_cached: Vec<bool>,
}

impl Decoded {
    pub fn columns(&self) -> Vec<Values<'_>> {
        self.columns.iter().map(|column| Values(column)).collect()
    }

    pub fn into_columns(self) -> Vec<Vec<u8>> {
        self.columns
    }
}

/// The pages that have some rows of one row group.
pub struct ReadPages<'a> {
    file: &'a OpenFile<'a>,
    group: usize,
    fields: &'a [Field],
    plans: Vec<Plan>,
    /// The rows within their group.
    rows: Vec<usize>,
    wanted: Wanted,
    read: Vec<Bytes>,
    cache_hits: u64,
}

fn bytes_of(page: &PageLocation) -> Range<u64> {
    page.offset as u64..page.offset as u64 + page.compressed_page_size as u64
}

fn page_of(pages: &[PageLocation], row: usize) -> usize {
    pages.partition_point(|page| page.first_row_index as usize <= row) - 1
}

/// Returns each page that has some of these ascending rows, with all its rows and the number of the wanted ones.
fn pages_with<'a>(
    pages: &'a [PageLocation],
    group_rows: u64,
    mut rows: &'a [usize],
) -> impl Iterator<Item = (&'a PageLocation, Range<u64>, usize)> {
    std::iter::from_fn(move || {
        let next = page_of(pages, *rows.first()?) + 1;
        let (page, end) = (&pages[next - 1], pages.get(next).map_or(group_rows, |page| page.first_row_index as u64));
        let count = rows.partition_point(|row| (*row as u64) < end).max(1);
        rows = &rows[count..];
        Some((page, page.first_row_index as u64..end, count))
    })
}

impl OpenFile<'_> {
    /// Requests the pages of the rows at some ascending positions within one row group, all at once. Any thread can then
    /// decode them.
    pub async fn read_pages<'s>(
        &'s self,
        group: usize,
        fields: &'s [Field],
        positions: &[u64],
    ) -> Result<ReadPages<'s>> {
        let first = self.footer.row_groups[group].rows.start;
        let rows = positions.iter().map(|position| (position - first) as usize).collect();
        let (plans, wanted, read) = (Vec::with_capacity(fields.len()), Vec::new(), Vec::new());
        let mut pages = ReadPages { file: self, group, fields, plans, rows, wanted, read, cache_hits: 0 };
        for (field, locations) in fields.iter().zip(self.locations(group, fields).await?) {
            let plan = pages.plan(field, locations);
            pages.plans.push(plan);
        }
        pages.read_wanted().await?;
        pages.want_dictionaries();
        pages.read_wanted().await?;
        self.object.count_part_hits("memory", pages.cache_hits);
        Ok(pages)
    }

    /// Decodes the rows at some ascending positions within one row group, and passes them on in batches.
    pub fn each_batch(
        &self,
        group: usize,
        fields: &[Field],
        mut positions: &[u64],
        is_canceled: IsCanceled<'_>,
        mut consume: impl FnMut(&[u64], Decoded) -> Result<()>,
    ) -> Result<()> {
        let usual_rows = BATCH_BYTES.div_ceil(self.reply_bytes(group, fields)) as usize;
        let mut rows = usual_rows;
        while !positions.is_empty() {
            base::check(is_canceled)?;
            let done = room::fitting(&positions[..rows.min(positions.len())], |batch| {
                let pages = base::wait(&self.io.objects, is_canceled, self.read_pages(group, fields, batch))?;
                consume(batch, pages.decode(&Room::for_rows(batch.len()))?).map(|()| batch.len())
            })?;
            (positions, rows) = (&positions[done..], usual_rows.min(2 * done));
        }
        Ok(())
    }

    /// Whether the cache has the pages of a row, which is counted from the start of its group. That does not count as a use.
    pub fn has_cached(&self, group: usize, fields: &[Field], row: usize) -> bool {
        let key_of = |field: &Field| match self.direct_column(group, field).and(self.known_locations(group, field)) {
            Some(pages) => self.page_key(pages[page_of(&pages, row)].offset as u64),
            None => Grid::of(self, group, field).key_of(row),
        };
        let mut stored = fields.iter().filter(|field| !self.leaves(field).is_empty());
        stored.all(|field| self.io.objects.cache.has_unpacked(key_of(field)))
    }

    fn source(&self, range: Range<u64>, wanted: &mut Wanted, cache_hits: &mut u64) -> Source {
        let cached = self.io.objects.cache.unpacked(self.page_key(range.start));
        cached.inspect(|_| *cache_hits += 1).map(Source::Cached).unwrap_or_else(|| {
            wanted.push(range);
            Source::Read(wanted.len() - 1)
        })
    }
}

impl ReadPages<'_> {
    fn plan(&mut self, field: &Field, locations: Option<Locations>) -> Plan {
        let (file, leaves) = (self.file, self.file.leaves(field));
        if leaves.is_empty() {
            return Plan::Constant;
        }
        if let Some(column) = DecodedColumn::find(file, self.group, field, self.rows.len()) {
            self.cache_hits += 1;
            return Plan::Decoded(column);
        }
        let Some((locations, (column, conversion))) = locations.as_ref().zip(file.direct_column(self.group, field))
        else {
            let windows = Windows::find(file, Grid::of(file, self.group, field), &self.rows);
            self.cache_hits += windows.cache_hits();
            let stored = self.want_for_arrow(leaves, locations, &windows.missing_rows);
            return Plan::Arrow(windows, stored);
        };
        let stored = &file.footer.row_groups[self.group];
        let dictionary_bytes = stored.chunks[leaves.start].bytes.start..locations[0].offset as u64;
        let mut source = |range| file.source(range, &mut self.wanted, &mut self.cache_hits);
        let pages = pages_with(locations, stored.rows.end - stored.rows.start, &self.rows);
        let parts = pages.map(|(page, rows, wanted)| Part { source: source(bytes_of(page)), rows, wanted }).collect();
        // After a dictionary has overflowed, most pages do without it. Their headers then decide.
        let encodings = file.metadata().row_group(self.group).column(leaves.start).page_encoding_stats_mask();
        let is_needed = !dictionary_bytes.is_empty() && encodings.is_none_or(|it| it.is_only(Encoding::RLE_DICTIONARY));
        let dictionary = is_needed.then(|| source(dictionary_bytes.clone()));
        Plan::Direct { column, conversion, parts, dictionary_bytes, dictionary }
    }

    fn want_for_arrow(&mut self, leaves: Range<usize>, locations: Option<Locations>, wanted: &[usize]) -> Stored {
        let (stored, first) = (&self.file.footer.row_groups[self.group], self.wanted.len());
        if wanted.is_empty() {
            return Stored::Nothing;
        }
        let Some(locations) = locations else {
            self.wanted.extend(stored.chunks[leaves].iter().map(|chunk| chunk.bytes.clone()));
            return Stored::WholeChunks { read: first..self.wanted.len() };
        };
        let dictionary_bytes = stored.chunks[leaves.start].bytes.start..locations[0].offset as u64;
        self.wanted.extend(Some(dictionary_bytes).filter(|range| !range.is_empty()));
        let (mut rows, mut before) = (Vec::with_capacity(wanted.len()), 0);
        for (page, all, count) in pages_with(&locations, stored.rows.end - stored.rows.start, wanted) {
            self.wanted.push(bytes_of(page));
            rows.extend(wanted[rows.len()..][..count].iter().map(|row| before + row - all.start as usize));
            before += (all.end - all.start) as usize;
        }
        Stored::SomePages { read: first..self.wanted.len(), rows }
    }

    fn want_dictionaries(&mut self) {
        let needs_one = |part: &Part| match &part.source {
            Source::Cached(page) => page.needs_dictionary(),
            Source::Read(at) => direct::needs_dictionary(&self.read[*at]),
        };
        for plan in &mut self.plans {
            if let Plan::Direct { parts, dictionary_bytes, dictionary: dictionary @ None, .. } = plan
                && !dictionary_bytes.is_empty()
                && parts.iter().any(needs_one)
            {
                *dictionary = Some(self.file.source(dictionary_bytes.clone(), &mut self.wanted, &mut self.cache_hits));
            }
        }
    }

    async fn read_wanted(&mut self) -> Result<()> {
        let missing = &self.wanted[self.read.len()..];
        if !missing.is_empty() {
            self.read.extend(self.file.read_ranges(missing).await?);
        }
        Ok(())
    }

    /// Returns the size of the pages that have yet to be unpacked.
    pub fn bytes(&self) -> usize {
        self.read.iter().map(Bytes::len).sum()
    }

    pub fn decode(&self, room: &Room) -> Result<Decoded> {
        let (mut columns, mut were_cached) = (Vec::with_capacity(self.plans.len()), vec![true; self.rows.len()]);
        for (plan, field) in self.plans.iter().zip(self.fields) {
            let (mut values, mut scratch) = (Vec::with_capacity(16 * self.rows.len()), Vec::new());
            match plan {
                Plan::Direct { column, conversion, parts, dictionary, .. } => {
                    self.decode_directly(column, *conversion, parts, dictionary.as_ref(), &mut values, room)?;
                    let is_cached =
                        |part: &Part| std::iter::repeat_n(matches!(part.source, Source::Cached(_)), part.wanted);
                    were_cached.iter_mut().zip(parts.iter().flat_map(is_cached)).for_each(|(all, one)| *all &= one);
                }
                Plan::Arrow(windows, stored) => {
                    // The missing rows include the neighbors of the wanted ones, and are dropped before the next column.
                    let own_room = Room::for_rows(self.rows.len());
                    let missing = self.decode_with_arrow(field, stored, &windows.missing_rows, &own_room)?;
                    let cached = windows.select(self.file, &self.rows, Values(&missing), &mut values, room)?;
                    were_cached.iter_mut().zip(cached).for_each(|(all, one)| *all &= one);
                }
                Plan::Decoded(column) => {
                    for row in &self.rows {
                        let before = values.len();
                        column.push(*row, &mut values);
                        room.take(values.len() - before)?;
                    }
                }
                Plan::Constant => {
                    room.take(field.default_bytes() as usize * self.rows.len())?;
                    let cells = self.file.cells(&mut None, field, self.rows.len())?;
                    (0..self.rows.len()).for_each(|row| push_value(&mut values, cells.get(row, &mut scratch)));
                }
            }
            columns.push(values);
        }
        Ok(Decoded { columns, were_cached })
    }

    fn note_unpacked(&self, bytes: usize, is_large: bool) {
        counter!(names::INDEX_UNPACKED_BYTES_TOTAL).increment(bytes as u64);
        if is_large && self.file.footer.pieces.is_none() {
            self.file.large_page_bytes.fetch_add(bytes as u64, Relaxed);
        }
    }

    fn unpack(&self, column: &Column, source: &Source, is_dictionary: bool, is_last: bool) -> Result<Arc<Page>> {
        let at = match source {
            Source::Cached(page) => return Ok(page.clone()),
            Source::Read(at) => *at,
        };
        let page = Arc::new(column.unpack(&self.read[at]).map_err(|cause| declined(self.file.file, cause))?);
        let bytes = page.memory_bytes();
        self.note_unpacked(bytes, bytes > LARGE_PAGE_BYTES && !is_dictionary);
        if self.file.caches_pages || is_dictionary || is_last {
            self.file.io.objects.cache.add_unpacked(self.file.page_key(self.wanted[at].start), page.clone(), bytes);
        }
        Ok(page)
    }

    fn decode_directly(
        &self,
        column: &Column,
        conversion: Conversion,
        parts: &[Part],
        dictionary: Option<&Source>,
        values: &mut Vec<u8>,
        room: &Room,
    ) -> Result<()> {
        let dictionary = dictionary.map(|source| self.unpack(column, source, true, false)).transpose()?;
        let mut places = self.rows.iter();
        for (at, part) in parts.iter().enumerate() {
            let page = self.unpack(column, &part.source, false, at + 1 == parts.len())?;
            if page.rows() as u64 != part.rows.end - part.rows.start {
                return Err(declined(self.file.file, "a page does not match the offset index"));
            }
            let wanted = places.by_ref().take(part.wanted).map(|row| row - part.rows.start as usize);
            // Once the values exceed the room, the rest is skipped and taking it fails.
            let (before, left) = (values.len(), room.left());
            let push = |value: Option<&[u8]>| match values.len() - before <= left {
                true => conversion.push(values, value),
                false => Some(()),
            };
            page.select(dictionary.as_deref(), wanted, push).map_err(|cause| declined(self.file.file, cause))?;
            room.take(values.len() - before)?;
        }
        Ok(())
    }

    /// Returns the values of the rows, as [`push_value`] writes them.
    fn decode_with_arrow(&self, field: &Field, stored: &Stored, rows: &[usize], room: &Room) -> Result<Vec<u8>> {
        let (pages, wanted) = match stored {
            Stored::Nothing => return Ok(Vec::new()),
            Stored::SomePages { read, rows } => {
                let bytes = match &self.read[read.clone()] {
                    [only] => only.clone(),
                    parts => parts.concat().into(),
                };
                let leaves = vec![(self.file.leaves(field).start, bytes)];
                (Pages { metadata: self.file.metadata(), group: self.group, leaves }, &rows[..])
            }
            Stored::WholeChunks { read } => {
                (self.file.walk(self.group, field, self.read[read.clone()].to_vec())?, rows)
            }
        };
        let bytes = pages.leaves.iter().map(|(_, bytes)| bytes.len()).sum();
        self.note_unpacked(bytes, bytes > LARGE_PAGE_BYTES * self.rows.len());
        let batch_rows = self.file.batch_rows(self.group, std::slice::from_ref(field));
        let decode = |selected: &[usize]| -> Result<Vec<u8>> {
            let count = selected.len();
            let mut decoder = self.file.decoder(&pages, Some(selected), batch_rows.min(count))?;
            let (mut values, mut scratch) = (Vec::new(), Vec::new());
            for first in (0..count).step_by(batch_rows) {
                let (rows, before) = (batch_rows.min(count - first), values.len());
                let cells = self.file.cells(&mut decoder, field, rows)?;
                for row in (0..rows).filter(|row| count == wanted.len() || wanted.binary_search(&(first + row)).is_ok())
                {
                    push_value(&mut values, cells.get(row, &mut scratch));
                }
                room.take(values.len() - before)?;
            }
            Ok(values)
        };
        match decode(wanted) {
            // The Parquet library cannot skip values in the delta encoding of some writers.
            Err(Error::Declined(_)) => decode(&Vec::from_iter(0..=wanted[wanted.len() - 1])),
            outcome => outcome,
        }
    }
}
