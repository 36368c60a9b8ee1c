//! Chooses the rows of a decoded row group, a chunk at a time, and copies their values.
//!
//! DuckDB decides what passes a filter. It does so once for the entries of a dictionary, which gives a *mask*, and otherwise for
//! the rows of each chunk. The rows that a mask leaves are collected until they fill a chunk, because each one has a fixed cost
//! in every operator.

use std::ops::Range;
use std::sync::Arc;

use roaring::RoaringTreemap;

use super::column::{Codes, Column, RUN_ROWS};

/// DuckDB does not exploit a dictionary of this size.
const EXPLOITED_ENTRIES: usize = 20_000;
/// It does some work for each entry, which pays if the entry has this many rows.
const ROWS_PER_EXPLOITED_ENTRY: usize = 2;
/// The search for a single code tests this many rows at once.
const STRIDE: usize = 64;

/// A run whose bounds do not exclude it.
pub struct Run {
    pub rows: Range<u32>,
    /// The bounds show that all its rows pass the filters on the columns with these bits.
    pub passed: u64,
}

struct Mask {
    column: usize,
    passes: Vec<bool>,
    /// The entries that pass.
    count: usize,
    first: usize,
}

pub struct Selection {
    pub columns: Vec<Arc<Column>>,
    /// The position of the row group in its file, and the positions in the file that are left out.
    first_row: u64,
    skipped: Option<Arc<RoaringTreemap>>,
    runs: std::vec::IntoIter<Run>,
    masks: Vec<Mask>,
    /// The rows of the current chunk are the first `count`. Any others belong to the next one.
    rows: Vec<u32>,
    count: usize,
    /// What [`Run::passed`] says about all of them, and about those others.
    passed: u64,
    last_passed: u64,
    /// The rows of all runs, of those that have been examined, and how many of the latter were chosen.
    total: usize,
    examined: usize,
    chosen: usize,
    scratch: Vec<u32>,
}

/// Appends the rows with a code that passes, without a branch for each.
fn append_passing<T: Copy>(codes: &[T], first: u32, rows: &mut Vec<u32>, passes: impl Fn(T) -> bool) {
    let mut count = rows.len();
    rows.resize(count + codes.len(), 0);
    for (code, row) in codes.iter().zip(first..) {
        rows[count] = row;
        count += usize::from(passes(*code));
    }
    rows.truncate(count);
}

impl Mask {
    fn append<T: Copy + Eq + Into<usize> + TryFrom<usize>>(&self, codes: &[T], run: Range<u32>, rows: &mut Vec<u32>) {
        let codes = &codes[run.start as usize..run.end as usize];
        let Some(only) = T::try_from(self.first).ok().filter(|_| self.count == 1) else {
            return append_passing(codes, run.start, rows, |code| self.passes[code.into()]);
        };
        for (some, first) in codes.chunks(STRIDE).zip((run.start..).step_by(STRIDE)) {
            // The compiler vectorizes this, which it would not do for `any`.
            if some.iter().fold(false, |has, code| has | (*code == only)) {
                append_passing(some, first, rows, |code| code == only);
            }
        }
    }
}

/// Keeps those rows from index `start` on that pass a test.
fn retain_from(rows: &mut Vec<u32>, start: usize, passes: impl Fn(usize) -> bool) {
    let mut count = start;
    for at in start..rows.len() {
        let row = rows[at];
        rows[count] = row;
        count += usize::from(passes(row as usize));
    }
    rows.truncate(count);
}

impl Selection {
    pub fn new(
        columns: Vec<Arc<Column>>,
        first_row: u64,
        skipped: Option<Arc<RoaringTreemap>>,
        runs: Vec<Run>,
    ) -> Self {
        let total = runs.iter().map(|run| run.rows.len()).sum();
        let (masks, rows, scratch, (count, examined, chosen), passed, last_passed) = Default::default();
        let runs = runs.into_iter();
        Self {
            columns,
            first_row,
            skipped,
            runs,
            masks,
            rows,
            count,
            passed,
            last_passed,
            total,
            examined,
            chosen,
            scratch,
        }
    }

    /// Leaves out the rows of a column with a dictionary whose entries do not pass. This must precede [`Self::advance`].
    pub fn restrict(&mut self, column: usize, passes: &[bool]) {
        let count = passes.iter().filter(|passes| **passes).count();
        match passes.iter().position(|passes| *passes) {
            None => self.runs = Vec::new().into_iter(),
            Some(_) if count == passes.len() => {}
            Some(first) => self.masks.push(Mask { column, passes: passes.to_vec(), count, first }),
        }
        self.masks.sort_by_key(|mask| (mask.count << 20) / mask.passes.len());
    }

    /// Moves to the next chunk, and returns the number of its rows, which is zero only at the end.
    pub fn advance(&mut self) -> usize {
        self.rows.drain(..self.count);
        self.passed = if self.rows.is_empty() { u64::MAX } else { self.last_passed };
        while self.rows.len() < RUN_ROWS
            && let Some(Run { rows, passed }) = self.runs.next()
        {
            let start = self.rows.len();
            self.examined += rows.len();
            self.append(rows);
            self.chosen += self.rows.len() - start;
            (self.passed, self.last_passed) = (self.passed & passed, passed);
        }
        self.count = self.rows.len().min(RUN_ROWS);
        self.count
    }

    fn append(&mut self, run: Range<u32>) {
        let (start, rows) = (self.rows.len(), &mut self.rows);
        let mut masks = self.masks.iter().filter_map(|mask| Some((mask, self.columns[mask.column].codes.as_ref()?)));
        match masks.next() {
            Some((mask, Codes::Narrow(codes))) => mask.append(codes, run.clone(), rows),
            Some((mask, Codes::Wide(codes))) => mask.append(codes, run.clone(), rows),
            None => rows.extend(run.clone()),
        }
        for (Mask { passes, .. }, codes) in masks {
            match codes {
                Codes::Narrow(codes) => retain_from(rows, start, |row| passes[usize::from(codes[row])]),
                Codes::Wide(codes) => retain_from(rows, start, |row| passes[usize::from(codes[row])]),
            }
        }
        let Some(skipped) = self.skipped.as_ref().filter(|_| rows.len() > start) else { return };
        let (first, mut positions) = (self.first_row + u64::from(run.start), skipped.iter());
        positions.advance_to(first);
        let positions = positions.skip_while(|position| *position < first).map(|position| (position - first) as usize);
        let mut positions = positions.take_while(|offset| *offset < run.len()).peekable();
        if positions.peek().is_some() {
            let mut is_live = [true; RUN_ROWS];
            positions.for_each(|offset| is_live[offset] = false);
            retain_from(rows, start, |row| is_live[row - run.start as usize]);
        }
    }

    /// Returns the rows of the chunk, counted from the start of their group.
    fn chunk(&self) -> &[u32] {
        &self.rows[..self.count]
    }

    /// Returns them as a range if they are consecutive.
    fn range(&self) -> Option<Range<usize>> {
        let range = *self.chunk().first()? as usize..*self.chunk().last()? as usize + 1;
        (range.len() == self.count).then_some(range)
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether all rows of the chunk are known to pass the filters on a column.
    pub fn has_passed(&self, column: usize) -> bool {
        self.passed.unbounded_shr(column as u32) & 1 == 1
    }

    pub fn positions(&self) -> impl Iterator<Item = u64> {
        self.chunk().iter().map(|row| self.first_row + u64::from(*row))
    }

    /// Whether DuckDB should get the dictionary of a column and the codes of the chunk, instead of its values.
    pub fn shows_codes(&self, column: usize) -> bool {
        let (entries, expected) =
            (self.columns[column].values.count(), self.chosen * self.total / self.examined.max(1));
        self.columns[column].has_dictionary()
            && entries < EXPLOITED_ENTRIES
            && entries * ROWS_PER_EXPLOITED_ENTRY <= expected
    }

    /// Writes for each row of the chunk where [`Column::values`] has its value.
    pub fn codes(&self, column: usize, output: &mut [u32]) {
        fn widen<T: Copy + Into<u32>>(codes: &[T], selection: &Selection, output: &mut [u32]) {
            match selection.range() {
                Some(range) => output.iter_mut().zip(&codes[range]).for_each(|(out, code)| *out = (*code).into()),
                None => {
                    output.iter_mut().zip(selection.chunk()).for_each(|(out, row)| *out = codes[*row as usize].into())
                }
            }
        }
        match &self.columns[column].codes {
            Some(Codes::Narrow(codes)) => widen(codes, self, output),
            Some(Codes::Wide(codes)) => widen(codes, self, output),
            None => output.copy_from_slice(self.chunk()),
        }
    }

    pub fn width(&self, column: usize) -> usize {
        self.columns[column].values.width()
    }

    /// Writes the values of the chunk, and if the column has NULLs, a bit for each that is not.
    pub fn values(&mut self, column: usize, output: &mut [u8], validity: &mut [u64]) {
        let (width, stored) = (self.width(column), &self.columns[column]);
        if let Some(rows) = self.range().filter(|_| !stored.has_dictionary()) {
            output.copy_from_slice(&stored.values.bytes()[rows.start * width..rows.end * width]);
        } else if !stored.has_dictionary() {
            stored.values.gather(self.chunk(), output);
        } else {
            let mut codes = std::mem::take(&mut self.scratch);
            codes.resize(self.count, 0);
            self.codes(column, &mut codes);
            stored.values.gather(&codes, output);
            self.scratch = codes;
        }
        let places = if stored.has_dictionary() { &self.scratch } else { self.chunk() };
        if let Some(bits) = &stored.validity {
            for (word, some) in validity.iter_mut().zip(places.chunks(u64::BITS as usize)) {
                *word = some.iter().rfold(u64::MAX, |word, at| word << 1 | u64::from(bits.value(*at as usize)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chunks_have_exactly_the_live_rows_that_pass() {
        let mut random = fastrand::Rng::with_seed(1);
        for round in 0..120 {
            let (rows, first_row) = (random.usize(1..5 * RUN_ROWS), random.u64(..1 << 33));
            let mut values = |distinct: i64| {
                Vec::from_iter((0..rows).map(|_| (random.u8(..20) > 0).then(|| random.i64(0..distinct) - 2)))
            };
            let all = [values(5), values(400), values(1 << 40)];
            let columns = all.iter().map(|values| Arc::new(Column::of_integers(rows, 8, |row| values[row]))).collect();
            let deleted = (0..rows as u64 + 9).filter(|_| round % 2 == 0 && random.u8(..9) == 0);
            let skipped = RoaringTreemap::from_iter(deleted.map(|row| (first_row + row).saturating_sub(4)));
            let starts = (0..rows).step_by(RUN_ROWS).filter(|start| !(start / RUN_ROWS + round).is_multiple_of(4));
            let runs = Vec::from_iter(starts.map(|start| start as u32..rows.min(start + RUN_ROWS) as u32));
            let mut expected = Vec::from_iter(runs.iter().cloned().flatten().map(|row| row as usize));
            expected.retain(|row| !skipped.contains(first_row + *row as u64));
            let runs = runs.into_iter().map(|rows| Run { passed: u64::from(rows.start == 0), rows }).collect();
            let mut selection = Selection::new(columns, first_row, Some(Arc::new(skipped)), runs);
            for at in (0..round % 3).rev() {
                let (column, most) = (selection.columns[at].clone(), random.i64(-3..3));
                let entries: &[i64] = bytemuck::cast_slice(column.values.bytes());
                let is_valid = |entry| column.validity.as_ref().is_none_or(|bits| bits.value(entry));
                if column.has_dictionary() {
                    selection.restrict(
                        at,
                        &Vec::from_iter((0..entries.len()).map(|it| is_valid(it) && entries[it] <= most)),
                    );
                    expected.retain(|row| all[at][*row].is_some_and(|value| value <= most));
                }
            }
            let mut found = Vec::new();
            while let count @ 1.. = selection.advance() {
                let chunk = Vec::from_iter(selection.positions().map(|position| (position - first_row) as usize));
                assert!(!selection.has_passed(0) || chunk.iter().all(|row| *row < RUN_ROWS));
                for (at, values) in all.iter().enumerate() {
                    let (mut cells, mut validity) = (vec![0_i64; count], [u64::MAX; RUN_ROWS / 64]);
                    selection.values(at, bytemuck::cast_slice_mut(&mut cells), &mut validity);
                    let read = (0..count).map(|row| (validity[row / 64] >> (row % 64) & 1 == 1).then_some(cells[row]));
                    assert!(read.eq(chunk.iter().map(|row| values[*row])), "round {round}");
                }
                found.extend(chunk);
            }
            assert_eq!(found, expected, "round {round}");
        }
    }
}
