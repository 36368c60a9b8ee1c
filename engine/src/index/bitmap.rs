//! Counts or lists the rows of ranges of keys, without their values. A backend combines such lists, as a bitmap scan does,
//! and then fetches only the rows that remain.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use coldfront_core::index::positions::Positions;
use coldfront_core::index::seek::Range;

use super::base::{self, Error, Id, Result};
use super::files::cursor::Cursor;
use super::files::packs;
use super::files::postings::{self, Row};
use super::files::run::Run;
use super::registry::View;
use super::source::state::State;
use crate::request::IsCanceled;

/// A count reads this many entries of a run, and extrapolates from them.
const COUNTED_ENTRIES: usize = 4;
/// Cancellation is checked after this many entries. A thread that cannot be canceled gives up there.
const CHECK_ENTRIES: u64 = 512;

pub struct Bitmaps<'a> {
    pub state: &'a State,
    pub view: &'a View,
    pub is_canceled: Option<IsCanceled<'a>>,
    /// The number of entries that have been read.
    pub entries: Cell<u64>,
    /// The abridged rows that were listed although they may lie beyond an end of their range.
    pub doubtful: RefCell<Vec<(Id, u64)>>,
}

impl Bitmaps<'_> {
    fn count_entry(&self) -> Result<()> {
        self.entries.set(self.entries.get() + 1);
        match self.entries.get().is_multiple_of(CHECK_ENTRIES) {
            true => base::check(self.is_canceled.ok_or(Error::Slow)?),
            false => Ok(()),
        }
    }

    fn open<'r>(&self, run: &'r Run, range: &Range) -> Result<Option<Cursor<'r>>> {
        self.count_entry()?;
        match run.overlaps(&range.low, &range.high) {
            true => Cursor::open(&run.segments, (&range.low, 0, 0), false, true),
            false => Ok(None),
        }
    }

    /// Estimates the rows of a range in a time that does not depend on their number.
    pub fn count(&self, range: &Range) -> Result<u64> {
        self.view.runs.iter().map(|run| self.count_in(run, range)).sum()
    }

    fn count_in(&self, run: &Run, range: &Range) -> Result<u64> {
        let Some(mut cursor) = self.open(run, range)? else { return Ok(0) };
        let (mut count, mut last) = (0, (0, 0));
        while count < COUNTED_ENTRIES * postings::ROWS_MAX {
            if cursor.place().0 >= &range.high[..] {
                return Ok(count as u64);
            }
            let rows = cursor.rest_of_list();
            (count, last) = (count + rows.len(), rows[rows.len() - 1]);
            if !cursor.leave_list()? {
                return Ok(count as u64);
            }
        }
        // The order of the members is that of their hashes, so those that have been passed are a random sample.
        let rows_of = |members: usize| run.members[..members].iter().map(|member| member.rows).sum::<u64>();
        Ok(count as u64 * rows_of(run.members.len()) / (rows_of(last.0 as usize) + last.1 + 1))
    }

    /// Returns the rows of the covered files that are in any of the ranges and, if it is given, in `within`. Deleted rows
    /// are included, and so are abridged rows that could be in a range. The result is `None` if that takes more than
    /// `rows_max` rows or entries.
    pub fn list(&self, ranges: &[Range], within: Option<&Positions>, rows_max: u64) -> Result<Option<Positions>> {
        let (mut all, mut count) = (Positions::default(), 0);
        for run in &self.view.runs {
            let wanted = within.map(|rows| rows_in_run(run, rows));
            let mut by_member = BTreeMap::<u32, Vec<u32>>::new();
            let mut keep = |rows: &[Row]| {
                for rows in rows.chunk_by(|a, b| a.0 == b.0) {
                    by_member.entry(rows[0].0).or_default().extend(rows.iter().map(|(_, position)| *position as u32));
                }
                count += rows.len().max(1) as u64;
                count <= rows_max
            };
            for range in ranges.iter().filter(|_| wanted.as_ref().is_none_or(|rows| !rows.is_empty())) {
                if !self.read(run, range, wanted.as_deref(), &mut keep)? {
                    return Ok(None);
                }
            }
            for (number, positions) in by_member {
                let member = &run.members[number as usize];
                if u32::try_from(member.rows).is_err() {
                    return Ok(None);
                }
                if !member.is_void && self.state.number_of(member.id).is_some() {
                    all.add(member.id, positions);
                }
            }
        }
        Ok(Some(all))
    }

    /// Passes the rows of each entry to `keep`, and returns false as soon as that does.
    fn read(
        &self,
        run: &Run,
        range: &Range,
        wanted: Option<&[Row]>,
        keep: &mut impl FnMut(&[Row]) -> bool,
    ) -> Result<bool> {
        let (mut next, mut common) = (self.open(run, range)?, Vec::new());
        // A number of kept bits, and what those make of the range's upper end.
        let mut end = (0, Vec::new());
        while let Some(cursor) = next.as_mut().filter(|cursor| cursor.place().0 < &range.high[..]) {
            self.count_entry()?;
            if let Some(kept_bits) = cursor.kept_bits() {
                if end.0 != kept_bits {
                    end = (kept_bits, packs::lower_bound(&range.high, kept_bits));
                }
                let (bits, member, position) = cursor.place();
                if bits < &range.low[..] || bits >= &end.1[..] {
                    self.doubtful.borrow_mut().push((run.members[member as usize].id, position));
                }
            }
            let rows = cursor.rest_of_list();
            let later = wanted.map(|wanted| intersect(rows, wanted, &mut common));
            if !keep(if wanted.is_some() { &common } else { rows }) {
                return Ok(false);
            }
            // A common key has many full lists, of which only those with a wanted row have to be decoded.
            if let Some(later) = later.filter(|_| cursor.is_in_full_list()) {
                let (file, position) = later.first().copied().unwrap_or((u32::MAX, u64::MAX));
                next = Cursor::open(&run.segments, (cursor.place().0, file, position), false, true)?;
            } else if !cursor.leave_list()? {
                break;
            }
        }
        Ok(true)
    }
}

/// Returns those of the rows whose files a run has, in ascending order.
fn rows_in_run(run: &Run, rows: &Positions) -> Vec<Row> {
    let mut found = Vec::new();
    for (file, positions) in rows.files() {
        if let Ok(number) = run.members.binary_search_by_key(&file, |member| member.id) {
            found.extend(positions.iter().map(|position| (number as u32, u64::from(*position))));
        }
    }
    found
}

/// Replaces `common` with the rows that both lists have, and returns the wanted rows that follow the last of `rows`.
fn intersect<'a>(rows: &[Row], wanted: &'a [Row], common: &mut Vec<Row>) -> &'a [Row] {
    let (first, last) = (rows[0], rows[rows.len() - 1]);
    let (earlier, later) = wanted.split_at(wanted.partition_point(|row| *row <= last));
    let wanted = &earlier[earlier.partition_point(|row| *row < first)..];
    let (shorter, longer) = if wanted.len() < rows.len() { (wanted, rows) } else { (rows, wanted) };
    common.clear();
    common.extend(shorter.iter().filter(|row| longer.binary_search(row).is_ok()));
    later
}
