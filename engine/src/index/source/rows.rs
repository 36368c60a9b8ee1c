//! Fetches single rows of a data file from their pages.
//!
//! The flat columns of our own files go through the [direct reader](direct), and their unpacked pages and dictionaries are
//! cached. All other columns are decoded by Arrow.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use coldfront_core::index::seek::push_value;
use coldfront_lake::parquet::direct::{self, Column, Page};
use coldfront_lake::parquet::pages::Pages;
use metrics::counter;
use parquet::basic::Encoding;
use parquet::file::page_index::offset_index::PageLocation;

use super::data_file::{Locations, OpenFile, declined};
use super::plain::Conversion;
use super::schema::Field;
use crate::index::base::Result;
use crate::metrics as names;

/// A page beyond this size would become much smaller if its file were rewritten.
const LARGE_PAGE_BYTES: usize = 64 << 10;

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
    /// The positions in [`Wanted`] of the dictionary and the pages of one leaf, and those of the rows within the pages.
    SomePages { read: Range<usize>, rows: Vec<usize> },
    /// The position of each leaf's chunk.
    WholeChunks { read: Range<usize> },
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
}

fn bytes_of(page: &PageLocation) -> Range<u64> {
    page.offset as u64..page.offset as u64 + page.compressed_page_size as u64
}

/// Returns each page that has some of these ascending rows, with all its rows and the number of the wanted ones.
fn pages_with<'a>(
    pages: &'a [PageLocation],
    group_rows: u64,
    mut rows: &'a [usize],
) -> impl Iterator<Item = (&'a PageLocation, Range<u64>, usize)> {
    std::iter::from_fn(move || {
        let first = *rows.first()?;
        let next = pages.partition_point(|page| page.first_row_index as usize <= first);
        let (page, end) = (&pages[next - 1], pages.get(next).map_or(group_rows, |page| page.first_row_index as u64));
        let count = rows.partition_point(|row| (*row as u64) < end).max(1);
        rows = &rows[count..];
        Some((page, page.first_row_index as u64..end, count))
    })
}

impl OpenFile<'_> {
    /// Returns the rows at some ascending positions within one row group.
    pub async fn fetch(&self, group: usize, fields: &[Field], positions: &[u64]) -> Result<Vec<Vec<u8>>> {
        self.read_pages(group, fields, positions).await?.decode()
    }

    /// The first half of [`Self::fetch`], for a caller that decodes on several threads. All pages are requested at once.
    pub async fn read_pages<'s>(
        &'s self,
        group: usize,
        fields: &'s [Field],
        positions: &[u64],
    ) -> Result<ReadPages<'s>> {
        let first = self.footer.row_groups[group].rows.start;
        let rows = positions.iter().map(|position| (position - first) as usize).collect();
        let mut pages = ReadPages { file: self, group, fields, plans: vec![], rows, wanted: vec![], read: vec![] };
        for (field, locations) in fields.iter().zip(self.locations(group, fields).await?) {
            let plan = pages.plan(field, locations);
            pages.plans.push(plan);
        }
        pages.read_wanted().await?;
        pages.want_dictionaries();
        pages.read_wanted().await?;
        Ok(pages)
    }

    fn source(&self, range: Range<u64>, wanted: &mut Wanted) -> Source {
        let cached = self.io.objects.cache.unpacked(self.page_key(range.start));
        cached.inspect(|_| self.object.count_part_hit("memory")).map(Source::Cached).unwrap_or_else(|| {
            wanted.push(range);
            Source::Read(wanted.len() - 1)
        })
    }
}

impl ReadPages<'_> {
    fn plan(&mut self, field: &Field, locations: Option<Locations>) -> Plan {
        let (file, first) = (self.file, self.wanted.len());
        let (stored, leaves) = (&file.footer.row_groups[self.group], file.leaves(field));
        let Some(locations) = locations else {
            self.wanted.extend(stored.chunks[leaves].iter().map(|chunk| chunk.bytes.clone()));
            return Plan::WholeChunks { read: first..self.wanted.len() };
        };
        let dictionary_bytes = stored.chunks[leaves.start].bytes.start..locations[0].offset as u64;
        let pages = pages_with(&locations, stored.rows.end - stored.rows.start, &self.rows);
        if let Some((column, conversion)) = file.direct_column(self.group, field) {
            let part =
                |(page, rows, wanted)| Part { source: file.source(bytes_of(page), &mut self.wanted), rows, wanted };
            let parts = pages.map(part).collect();
            // After a dictionary has overflowed, most pages do without it. Their headers then decide.
            let encodings = file.metadata().row_group(self.group).column(leaves.start).page_encoding_stats_mask();
            let is_needed =
                !dictionary_bytes.is_empty() && encodings.is_none_or(|it| it.is_only(Encoding::RLE_DICTIONARY));
            let dictionary = is_needed.then(|| file.source(dictionary_bytes.clone(), &mut self.wanted));
            return Plan::Direct { column, conversion, parts, dictionary_bytes, dictionary };
        }
        self.wanted.extend(Some(dictionary_bytes).filter(|range| !range.is_empty()));
        let (mut rows, mut before) = (Vec::with_capacity(self.rows.len()), 0);
        for (page, all, count) in pages {
            self.wanted.push(bytes_of(page));
            rows.extend(self.rows[rows.len()..][..count].iter().map(|row| before + row - all.start as usize));
            before += (all.end - all.start) as usize;
        }
        Plan::SomePages { read: first..self.wanted.len(), rows }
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
                *dictionary = Some(self.file.source(dictionary_bytes.clone(), &mut self.wanted));
            }
        }
    }

    async fn read_wanted(&mut self) -> Result<()> {
        let missing = &self.wanted[self.read.len()..];
        if !missing.is_empty() {
            self.read.extend(self.file.object.read_ranges(missing, &self.file.footer).await?);
        }
        Ok(())
    }

    /// Returns the size of the pages that have yet to be unpacked.
    pub fn bytes(&self) -> usize {
        self.read.iter().map(Bytes::len).sum()
    }

    pub fn decode(&self) -> Result<Vec<Vec<u8>>> {
        let mut rows = vec![Vec::new(); self.rows.len()];
        for (plan, field) in self.plans.iter().zip(self.fields) {
            match plan {
                Plan::Direct { column, conversion, parts, dictionary, .. } => {
                    self.decode_directly(column, *conversion, parts, dictionary.as_ref(), &mut rows)?
                }
                Plan::SomePages { read, rows: places } => {
                    let bytes = match &self.read[read.clone()] {
                        [only] => only.clone(),
                        parts => parts.concat().into(),
                    };
                    let leaves = vec![(self.file.leaves(field).start, bytes)];
                    let pages = Pages { metadata: self.file.metadata(), group: self.group, leaves };
                    self.decode_with_arrow(field, &pages, places, &mut rows)?
                }
                Plan::WholeChunks { read } => {
                    let pages = self.file.walk(self.group, field, self.read[read.clone()].to_vec())?;
                    self.decode_with_arrow(field, &pages, &self.rows, &mut rows)?
                }
            }
        }
        Ok(rows)
    }

    fn note_unpacked(&self, bytes: usize, is_large: bool) {
        counter!(names::INDEX_UNPACKED_BYTES_TOTAL).increment(bytes as u64);
        if is_large && self.file.footer.pieces.is_none() {
            self.file.large_page_bytes.fetch_add(bytes as u64, Relaxed);
        }
    }

    fn unpack(&self, column: &Column, source: &Source, is_dictionary: bool) -> Result<Arc<Page>> {
        let at = match source {
            Source::Cached(page) => return Ok(page.clone()),
            Source::Read(at) => *at,
        };
        let page = Arc::new(column.unpack(&self.read[at]).map_err(|cause| declined(self.file.file, cause))?);
        let bytes = page.memory_bytes();
        self.note_unpacked(bytes, bytes > LARGE_PAGE_BYTES && !is_dictionary);
        self.file.io.objects.cache.add_unpacked(self.file.page_key(self.wanted[at].start), page.clone(), bytes);
        Ok(page)
    }

    fn decode_directly(
        &self,
        column: &Column,
        conversion: Conversion,
        parts: &[Part],
        dictionary: Option<&Source>,
        rows: &mut [Vec<u8>],
    ) -> Result<()> {
        let dictionary = dictionary.map(|source| self.unpack(column, source, true)).transpose()?;
        let (mut places, mut rows) = (self.rows.iter(), rows.iter_mut());
        for part in parts {
            let page = self.unpack(column, &part.source, false)?;
            if page.rows() as u64 != part.rows.end - part.rows.start {
                return Err(declined(self.file.file, "a page does not match the offset index"));
            }
            let wanted = places.by_ref().take(part.wanted).map(|row| row - part.rows.start as usize);
            page.select(dictionary.as_deref(), wanted, |value| conversion.push(rows.next()?, value))
                .map_err(|cause| declined(self.file.file, cause))?;
        }
        Ok(())
    }

    fn decode_with_arrow(
        &self,
        field: &Field,
        pages: &Pages<'_>,
        wanted: &[usize],
        rows: &mut [Vec<u8>],
    ) -> Result<()> {
        let bytes = pages.leaves.iter().map(|(_, bytes)| bytes.len()).sum();
        self.note_unpacked(bytes, bytes > LARGE_PAGE_BYTES * wanted.len());
        let decode = |selected, count| self.file.cells(&mut self.file.decoder(pages, selected, count)?, field, count);
        let (cells, places) = match decode(Some(wanted), wanted.len()) {
            Ok(cells) => (cells, Vec::from_iter(0..wanted.len())),
            // The Parquet library cannot skip values in the delta encoding of some writers.
            Err(_) => (decode(None, wanted[wanted.len() - 1] + 1)?, wanted.to_vec()),
        };
        let mut scratch = Vec::new();
        rows.iter_mut().zip(places).for_each(|(row, at)| push_value(row, cells.get(at, &mut scratch)));
        Ok(())
    }
}
