//! Writes row copies, from which a row is read without decoding a page for each of its columns.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_core::index::seek::push_value;

use super::base::{self, Result, lock, now_ms};
use super::files::disk::Destination;
use super::files::run::{COPY, RunWriter};
use super::jobs::Lane;
use super::source::data_file::OpenFile;
use super::source::files::LiveFile;
use super::source::state::State;
use super::store::{Purpose, RECENT_MS};
use super::target::Target;
use crate::request::IsCanceled;
use crate::storage::TableIo;

/// A row group is copied after two requests have decoded its pages, and one more for each so many of its rows.
const ROWS_PER_FETCH: u64 = 32_768;
/// A row group is in memory while it is copied.
const GROUP_MAX_BYTES: u64 = 256 << 20;

/// Unless the user has set a disk limit, the copies of a table take at most this fraction of the size of its data files, or
/// else the second number of bytes. A copy is about as large as the rows were in the heap, so copying every row group that
/// is read would fill again the space that tiering has freed.
const SHARE_DIVISOR: u64 = 5;
const SHARE_MIN_BYTES: u64 = 64 << 20;
/// A copy is about this many times as large as its row group.
const COPY_GROWTH: u64 = 3;

impl Target {
    fn share(&self, data_bytes: u64) -> u64 {
        if self.store.has_size(None) { SHARE_MIN_BYTES.max(data_bytes / SHARE_DIVISOR) } else { u64::MAX }
    }

    /// Whether the copies are within the table's share, once those that have not been used recently are removed.
    fn has_room_for_copy(&self, data_bytes: u64) -> bool {
        let share = self.share(data_bytes);
        let fits = || lock(&self.table.copies).values().map(|copy| copy.run.bytes()).sum::<u64>() < share;
        let has_room = fits() || {
            self.table.remove_copies(|_, copy| copy.used_ms.load(Relaxed) + RECENT_MS < now_ms());
            fits()
        };
        self.table.has_all_copies.store(!has_room, Relaxed);
        has_room
    }

    pub fn note_fetch(&self, state: &State, file: &LiveFile, rows: Range<u64>) {
        let (id, mut fetches) = ((self.schema.id, file.id, rows.start), lock(&self.table.fetches));
        let count = fetches.entry(id).or_default();
        *count += 1;
        // A copy that fails is not tried again until the counts are reset.
        if *count == 2 + (rows.end - rows.start) / ROWS_PER_FETCH && !self.copy_later(state, file, rows) {
            *count = 0;
        }
    }

    pub fn copy_later(&self, state: &State, file: &LiveFile, rows: Range<u64>) -> bool {
        let (target, io, file, data_bytes) = (self.clone(), state.io.clone(), file.clone(), state.bytes);
        self.store.jobs.add(Lane::Copies, move || {
            if target.has_room_for_copy(data_bytes)
                && let Err(error) = target.copy(&io, &file, rows, &|| !target.index.is_wanted())
            {
                tracing::debug!(%error, "could not copy rows");
            }
        })
    }

    /// Copies the row groups that begin at these positions.
    pub fn copy(&self, io: &TableIo, file: &LiveFile, rows: Range<u64>, is_canceled: IsCanceled<'_>) -> Result<()> {
        base::check(is_canceled)?;
        let erasures = self.table.erasures.load(Relaxed);
        let opened = base::wait(&io.objects, is_canceled, OpenFile::open(io, &file.data))?;
        let (prefix, reserve) = (self.table.prefix(self.schema.id), |bytes| self.store.reserve(bytes, Purpose::Copy));
        let destination = Destination { disk: &self.store.disk, prefix: &prefix, reserve: &reserve };
        for (number, group) in opened.footer.row_groups.iter().enumerate() {
            let bytes = group.bytes.end - group.bytes.start;
            let is_wanted = rows.contains(&group.rows.start) && !group.rows.is_empty() && bytes <= GROUP_MAX_BYTES;
            if !is_wanted || self.table.copy_of((self.schema.id, file.id, group.rows.start)).is_some() {
                continue;
            }
            // A copy is larger than its source, so this avoids most futile downloads.
            drop(self.store.make_room(bytes + 4 * (group.rows.end - group.rows.start), Purpose::Copy)?);
            let (mut writer, mut row, mut scratch) = (RunWriter::create(destination, COPY, false)?, vec![], vec![]);
            opened.read_group(number, &self.schema.fields, is_canceled, &mut |columns, positions| {
                positions.enumerate().try_for_each(|(at, position)| {
                    row.clear();
                    columns.iter().for_each(|cells| push_value(&mut row, cells.get(at, &mut scratch)));
                    writer.push((&[], 0, position), &row)
                })
            })?;
            let run = writer.finish(vec![file.member()])?;
            // The lock keeps a copy from outliving the removal of its table.
            let contents = lock(&self.index.contents);
            if contents.definition.is_some() && self.table.erasures.load(Relaxed) == erasures {
                self.table.add_copy(self.schema.id, run, now_ms());
            }
        }
        Ok(())
    }

    /// Returns the share of the rows that have copies, or will get them if they are read.
    pub fn expected_copied_percent(&self, state: &State) -> u8 {
        let (rows, bytes) =
            lock(&self.table.copies).values().fold((0, 0), |sum, it| (sum.0 + it.run.rows(), sum.1 + it.run.bytes()));
        let needed = match rows {
            0 => (COPY_GROWTH * state.bytes) as f64,
            _ => bytes as f64 / rows as f64 * state.rows as f64,
        };
        let room = self.share(state.bytes).min(self.store.limit()).max(bytes);
        (100.0 * room as f64 / needed.max(1.0)).min(100.0) as u8
    }

    pub fn copied_rows(&self, state: &State) -> u64 {
        let copies = lock(&self.table.copies);
        let live = copies.iter().filter(|(id, _)| id.0 == self.schema.id && state.number_of(id.1).is_some());
        live.map(|(_, copy)| copy.run.rows()).sum()
    }
}
