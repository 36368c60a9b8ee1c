//! Gets the values of the rows that a lookup has found: from their entries, from row copies, from the cache of
//! rows, or from Parquet pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use coldfront_core::frame::BATCH_TARGET_BYTES;
use coldfront_core::index::Column;
use coldfront_core::index::seek::{Values, push_value};
use coldfront_core::types::ColumnType;
use futures::future::try_join_all;

use super::base::{self, Id, Result, id_of, lock};
use super::files::copy_reader::CopyReader;
use super::files::cursor::Cursor;
use super::source::data_file::OpenFile;
use super::source::rows::ReadPages;
use super::source::schema::Field;
use super::source::state::State;
use super::source::values::float_list_text;
use super::target::Target;
use crate::request::IsCanceled;
use crate::scan::REQUESTS_MAX;

/// One request decodes at most this many rows.
const PAGE_ROWS_MAX: usize = 8192;
/// Pages of this size take several times as long to decode as a thread takes to start.
const BYTES_PER_THREAD: usize = 256 << 10;
static THREADS_MAX: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |it| it.get().min(8)));

/// The positions of rows, by file and row group.
type Positions = BTreeMap<(usize, usize), Vec<u64>>;

/// A row that was found. Its ranges refer to [`Hits::bytes`].
pub struct Hit {
    /// The number of the data file in the state.
    pub file: usize,
    pub position: u64,
    pub key: Range<usize>,
    pub values: Option<Range<usize>>,
    pub is_from_pages: bool,
}

#[derive(Default)]
pub struct Hits {
    pub rows: Vec<Hit>,
    pub bytes: Vec<u8>,
    /// The offsets of the values of one row.
    offsets: Vec<usize>,
    copies: CopyReader,
}

/// The columns that a lookup returns.
pub struct Projection {
    fields: Vec<Field>,
    /// Whether each is a list of floats that is returned as text.
    as_text: Vec<bool>,
    /// Their positions in a row copy, and in an entry if that has them all.
    in_copy: Vec<usize>,
    in_entry: Option<Vec<usize>>,
    /// Identifies the table, its schema and these columns in the cache of rows.
    id: Id,
}

impl Projection {
    pub fn new(target: &Target, columns: &[Column]) -> Result<Self> {
        let in_copy = columns.iter().map(|column| target.schema.position(column)).collect::<Result<Vec<_>>>()?;
        let fields: Vec<_> = in_copy.iter().map(|at| target.schema.fields[*at].clone()).collect();
        let is_text = |column: &Column| matches!(column.ty, ColumnType::AsText { .. });
        let as_text: Vec<_> =
            fields.iter().zip(columns).map(|(field, column)| field.is_float_list() && is_text(column)).collect();
        let in_entry = fields.iter().map(|field| target.layout.position(field)).collect();
        let id = id_of(format!("{:?}", (target.table.id, target.schema.id, &in_copy, &as_text)));
        Ok(Self { fields, as_text, in_copy, in_entry, id })
    }

    fn project(&self, row: &[u8], positions: &[usize], Hits { bytes, offsets, .. }: &mut Hits) -> Range<usize> {
        let (start, mut values) = (bytes.len(), Values(row));
        offsets.clear();
        for (position, as_text) in positions.iter().zip(&self.as_text) {
            while offsets.len() <= *position {
                offsets.push(row.len() - values.0.len());
                values.next();
            }
            match Values(&row[offsets[*position]..]).next().flatten() {
                Some(list) if *as_text => push_value(bytes, Some(float_list_text(list).as_bytes())),
                value => push_value(bytes, value),
            }
        }
        start..bytes.len()
    }

    /// Adds a row, with its values if local files have them. A row that was named by its position has no entry.
    pub fn add(
        &self,
        target: &Target,
        state: &State,
        (file, position): (usize, u64),
        entry: Option<&Cursor<'_>>,
        hits: &mut Hits,
    ) {
        let key = entry.map_or(&[][..], |entry| entry.place().0);
        let values = match self.in_entry.as_ref().zip(entry) {
            _ if self.fields.is_empty() => Some(0..0),
            Some((positions, entry)) => {
                let mut row = Vec::with_capacity(64);
                target.layout.decode(key, entry.payload(), &mut row);
                Some(self.project(&row, positions, hits))
            }
            None => match target.table.copy_of((target.schema.id, state.files[file].id, position)) {
                Some(copy) => {
                    copy.used_ms.store(state.used_ms.load(Relaxed), Relaxed);
                    // The row then comes from its pages, so any number of damaged copies cost one attempt.
                    let mut reader = std::mem::take(&mut hits.copies);
                    let found = reader.row(&copy.run, position);
                    let found = found.inspect_err(|_| _ = target.table.remove_damaged(&target.index));
                    let values = found.ok().flatten().map(|row| self.project(row, &self.in_copy, hits));
                    hits.copies = reader;
                    values
                }
                None if target.table.has_all_copies.load(Relaxed) => {
                    target.store.rows.get(&(self.id, state.files[file].id, position)).map(|row| {
                        hits.bytes.extend_from_slice(row.value());
                        hits.bytes.len() - row.value().len()..hits.bytes.len()
                    })
                }
                None => None,
            },
        };
        let start = hits.bytes.len();
        hits.bytes.extend_from_slice(key);
        hits.rows.push(Hit { file, position, key: start..hits.bytes.len(), is_from_pages: values.is_none(), values });
    }

    /// Decodes the first rows that lack their values, and at least one. All pages are requested at once.
    pub fn decode(&self, target: &Target, state: &State, hits: &mut Hits, is_canceled: IsCanceled<'_>) -> Result<()> {
        let (io, mut numbers) = (&state.io, BTreeSet::new());
        let missing = hits.rows.iter().filter(|hit| hit.is_from_pages).take(PAGE_ROWS_MAX);
        let has_room =
            |hit: &&Hit| numbers.contains(&hit.file) || (numbers.len() < REQUESTS_MAX && numbers.insert(hit.file));
        let missing: Vec<&Hit> = missing.take_while(has_room).collect();
        let opening = try_join_all(numbers.iter().map(|number| OpenFile::open(io, &state.files[*number].data)));
        let files: BTreeMap<_, _> =
            numbers.iter().copied().zip(base::wait(&io.objects, is_canceled, opening)?).collect();
        let (groups, page_bytes) = self.plan(&files, &missing, u64::from(target.store.request_page_kb) << 10);
        // The pages stay in memory until they are decoded, so lookups take turns when they would need too much together.
        let wanted_kb = (page_bytes >> 10).min(target.store.request_page_kb.into()) as u32;
        let _memory =
            base::wait(&io.objects, is_canceled, async { Ok(target.store.page_kb.acquire_many(wanted_kb).await) })?;
        let reads =
            groups.iter().map(|((file, group), positions)| files[file].read_pages(*group, &self.fields, positions));
        let decoded = decode_all(&base::wait(&io.objects, is_canceled, try_join_all(reads))?)?;
        let (all, mut values) = (Vec::from_iter(0..self.fields.len()), BTreeMap::new());
        for (((file, group), positions), rows) in groups.into_iter().zip(decoded) {
            target.note_fetch(state, &state.files[file], files[&file].footer.row_groups[group].rows.clone());
            values
                .extend(positions.into_iter().zip(rows).map(|(at, row)| ((file, at), self.project(&row, &all, hits))));
        }
        for (number, file) in &files {
            if let bytes @ 1.. = file.large_page_bytes.load(Relaxed) {
                *lock(&target.table.large_page_bytes).entry(state.files[*number].id).or_default() += bytes;
            }
        }
        if target.table.has_all_copies.load(Relaxed) {
            for ((file, position), row) in &values {
                let row = Bytes::copy_from_slice(&hits.bytes[row.clone()]);
                target.store.rows.insert((self.id, state.files[*file].id, *position), row);
            }
        }
        for hit in hits.rows.iter_mut().filter(|hit| hit.is_from_pages) {
            hit.values = values.get(&(hit.file, hit.position)).cloned();
        }
        Ok(())
    }

    /// Returns the positions to decode, and the estimated size of their pages.
    fn plan(&self, files: &BTreeMap<usize, OpenFile<'_>>, missing: &[&Hit], page_bytes_max: u64) -> (Positions, u64) {
        let (mut groups, mut page_bytes, mut row_bytes) = (Positions::new(), 0, 0);
        for hit in missing {
            let file = &files[&hit.file];
            let group = file.group_of(hit.position);
            let positions = groups.entry((hit.file, group)).or_default();
            let [before, after] = [0, 1].map(|more| file.fetch_bytes(group, &self.fields, positions.len() + more));
            positions.push(hit.position);
            page_bytes += after.saturating_sub(before);
            row_bytes += file.row_bytes(group, &self.fields);
            if (groups.len() > 1 && page_bytes > page_bytes_max) || row_bytes > BATCH_TARGET_BYTES as u64 {
                break;
            }
        }
        for positions in groups.values_mut() {
            positions.sort_unstable();
            positions.dedup();
        }
        (groups, page_bytes)
    }
}

/// Returns the rows of each row group. Scattered rows need a page for each value, so the work is divided among the cores.
fn decode_all(groups: &[ReadPages<'_>]) -> Result<Vec<Vec<Vec<u8>>>> {
    let threads = (groups.iter().map(ReadPages::bytes).sum::<usize>() / BYTES_PER_THREAD).clamp(1, *THREADS_MAX);
    let decode = |part: &[ReadPages<'_>]| part.iter().map(ReadPages::decode).collect::<Result<Vec<_>>>();
    let mut parts = groups.chunks(groups.len().div_ceil(threads).max(1));
    std::thread::scope(|scope| {
        let own = parts.next().unwrap_or_default();
        let others: Vec<_> =
            parts.map(|part| std::thread::Builder::new().spawn_scoped(scope, move || decode(part))).collect();
        let mut rows = decode(own)?;
        for other in others {
            rows.extend(other?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(rows)
    })
}
