//! One column of a row group, with a dictionary if its values repeat.

use std::hash::Hash;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ahash::AHashMap;
use arrow_buffer::BooleanBuffer;

use super::cells::{Cells, string_cells, string_of};
use crate::duckdb::portions::CHUNK_ROWS;

/// A *run* is this many consecutive rows, for which an integer column has bounds.
pub const RUN_ROWS: usize = CHUNK_ROWS as usize;
/// A dictionary needs this many rows for each entry.
const ROWS_PER_ENTRY: usize = 3;
/// If this many first rows hardly repeat, the others are not tried. Fewer would not show the repeats of 65,536 values.
const TRIAL_ROWS: usize = 8192;
const TRIAL_ENTRIES_MAX: usize = TRIAL_ROWS - TRIAL_ROWS / 32;

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// The values of a run. If all are NULL, `least` is greater than `greatest`.
#[derive(Clone, Copy)]
pub struct Bounds {
    pub least: i64,
    pub greatest: i64,
    pub nulls: u32,
}

pub(super) enum Codes {
    Narrow(Vec<u8>),
    Wide(Vec<u16>),
}

pub struct Column {
    /// No other column has this number. DuckDB recognizes a dictionary by it.
    pub number: u64,
    /// The values of the rows, or the entries of the dictionary.
    pub values: Cells,
    /// Which of those are not NULL, unless all are.
    pub validity: Option<BooleanBuffer>,
    /// The entry of each row, if there is a dictionary.
    pub(super) codes: Option<Codes>,
    /// This is empty unless the values are integers.
    pub bounds: Vec<Bounds>,
    /// The cells of long strings point into this.
    text: Box<[u8]>,
}

/// The first row of each entry, and the code of each row.
type Dictionary = (Vec<usize>, Codes);

/// Returns `None` if there are too many entries. `code_of` gets a row and the code for a new entry.
fn dictionary(rows: usize, mut code_of: impl FnMut(usize, u32) -> u32) -> Option<Dictionary> {
    let (most, mut entries, mut codes) = ((rows / ROWS_PER_ENTRY).min(1 << u16::BITS), Vec::new(), vec![0; rows]);
    for (row, code) in codes.iter_mut().enumerate() {
        let found = code_of(row, entries.len() as u32);
        *code = found as u16;
        if found as usize == entries.len() {
            entries.push(row);
            if entries.len() > most || (row <= TRIAL_ROWS && entries.len() > TRIAL_ENTRIES_MAX) {
                return None;
            }
        }
    }
    let is_narrow = entries.len() <= 1 << u8::BITS;
    Some((
        entries,
        if is_narrow { Codes::Narrow(codes.iter().map(|it| *it as u8).collect()) } else { Codes::Wide(codes) },
    ))
}

fn by_hashing<T: Eq + Hash>(rows: usize, value: impl Fn(usize) -> Option<T>) -> Option<Dictionary> {
    let (mut known, mut null) = (AHashMap::new(), None);
    dictionary(rows, |row, next| match value(row) {
        Some(value) => known.get(&value).copied().unwrap_or_else(|| known.insert(value, next).unwrap_or(next)),
        None => *null.get_or_insert(next),
    })
}

/// This is several times as fast. `key` gives equal values the same number below `keys`, and others different ones.
fn by_keys(rows: usize, keys: usize, key: impl Fn(usize) -> Option<usize>) -> Option<Dictionary> {
    let mut known = vec![u32::MAX; keys + 1];
    dictionary(rows, |row, next| {
        let code = &mut known[key(row).unwrap_or(keys)];
        *code = next.min(*code);
        *code
    })
}

impl Column {
    /// `cells` gets the number of values to store and the row of each, and also returns the text to which they refer.
    fn build<T>(
        rows: usize,
        dictionary: Option<Dictionary>,
        value: impl Fn(usize) -> Option<T>,
        cells: impl FnOnce(&[usize]) -> (Cells, Box<[u8]>),
    ) -> Self {
        let (stored, codes) = dictionary.unzip();
        let stored = stored.unwrap_or_else(|| (0..rows).collect());
        let validity = BooleanBuffer::collect_bool(stored.len(), |at| value(stored[at]).is_some());
        let (validity, (values, text)) =
            ((validity.count_set_bits() < stored.len()).then_some(validity), cells(&stored));
        Self { number: NEXT_NUMBER.fetch_add(1, Relaxed), values, validity, codes, bounds: Vec::new(), text }
    }

    fn of_numbers<T: Into<i128>>(
        (rows, width): (usize, usize),
        dictionary: Option<Dictionary>,
        value: impl Fn(usize) -> Option<T>,
    ) -> Self {
        let bits = |row: &usize| value(*row).map_or(0, Into::into).cast_unsigned();
        Self::build(rows, dictionary, &value, |stored| (Cells::collect(width, stored.iter().map(bits)), Box::default()))
    }

    /// Makes a column of values that have `width` bytes, such as floats, from their bits.
    pub fn of_bits<T: Eq + Hash + Into<i128>>(rows: usize, width: usize, value: impl Fn(usize) -> Option<T>) -> Self {
        Self::of_numbers((rows, width), by_hashing(rows, &value), value)
    }

    /// Makes a column that DuckDB stores as signed integers of `width` bytes.
    pub fn of_integers(rows: usize, width: usize, value: impl Fn(usize) -> Option<i64>) -> Self {
        let widen = |bounds: Bounds, value| match value {
            Some(value) => Bounds { least: bounds.least.min(value), greatest: bounds.greatest.max(value), ..bounds },
            None => Bounds { nulls: bounds.nulls + 1, ..bounds },
        };
        let empty = Bounds { least: i64::MAX, greatest: i64::MIN, nulls: 0 };
        let of_run = |first: usize| (first..rows.min(first + RUN_ROWS)).map(&value).fold(empty, widen);
        let bounds = Vec::from_iter((0..rows).step_by(RUN_ROWS).map(of_run));
        let least = bounds.iter().map(|run| run.least).fold(i64::MAX, i64::min);
        let span = bounds.iter().map(|run| run.greatest).fold(least, i64::max).abs_diff(least);
        let dictionary = match span <= rows as u64 {
            true => by_keys(rows, span as usize + 1, |row| Some(value(row)?.abs_diff(least) as usize)),
            false => by_hashing(rows, &value),
        };
        Self { bounds, ..Self::of_numbers((rows, width), dictionary, value) }
    }

    /// The values must be valid UTF-8 if DuckDB is to take them for text.
    pub fn of_strings<'a>(rows: usize, value: impl Fn(usize) -> Option<&'a [u8]>) -> Self {
        Self::build(rows, by_hashing(rows, &value), &value, |stored| string_cells(stored.iter().map(|row| value(*row))))
    }

    /// Like [`Self::of_strings`], for rows that have the number of their entry among some strings.
    pub fn of_keys<'a>(
        (rows, key): (usize, impl Fn(usize) -> Option<usize>),
        (entries, entry): (usize, impl Fn(usize) -> &'a [u8]),
    ) -> Self {
        let cells = |stored: &[usize]| string_cells(stored.iter().map(|row| key(*row).map(&entry)));
        Self::build(rows, by_keys(rows, entries, &key), &key, cells)
    }

    /// Returns the cell of a row, unless its value is NULL.
    pub fn cell(&self, row: usize) -> Option<&[u8]> {
        let at = match &self.codes {
            Some(Codes::Narrow(codes)) => codes[row].into(),
            Some(Codes::Wide(codes)) => codes[row].into(),
            None => row,
        };
        self.validity.as_ref().is_none_or(|valid| valid.value(at)).then(|| self.values.cell(at))
    }

    /// Returns the string for which a cell of this column stands.
    pub fn string<'a>(&'a self, cell: &'a [u8]) -> &'a [u8] {
        string_of(cell, &self.text)
    }

    pub fn has_dictionary(&self) -> bool {
        self.codes.is_some()
    }

    pub fn memory_bytes(&self) -> u64 {
        let codes = match &self.codes {
            Some(Codes::Narrow(codes)) => codes.len(),
            Some(Codes::Wide(codes)) => size_of_val(&codes[..]),
            None => 0,
        };
        let validity = self.validity.as_ref().map_or(0, |bits| bits.inner().capacity());
        let bytes = self.values.bytes().len() + self.text.len() + size_of_val(&self.bounds[..]);
        (size_of::<Self>() + bytes + codes + validity) as u64
    }
}
