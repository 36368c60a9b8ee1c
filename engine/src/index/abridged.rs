//! Reads the whole keys of the [abridged](super::files::packs) rows that a lookup meets.
//!
//! Nearly all such rows turn out to be wanted, so the requested columns are read with the key columns, and no page is
//! decoded twice.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Range;

use coldfront_core::frame::BATCH_TARGET_BYTES;
use coldfront_core::index::seek::Values;
use coldfront_core::index::{Column, Keys};

use super::base::Result;
use super::fetch::{Hit, Hits, Origin, Projection};
use super::source::state::State;
use super::target::Target;
use crate::request::IsCanceled;

/// The number of a data file in the state, and a position in that file.
type Row = (usize, u64);

pub struct KeyReader {
    /// The requested columns, followed by the key columns that they lack.
    projection: Projection,
    requested: usize,
    /// The positions of the key columns in that projection.
    key_columns: Vec<usize>,
}

/// The ranges refer to [`ReadRows::bytes`].
struct ReadRow {
    key: Range<usize>,
    values: Range<usize>,
    origin: Origin,
}

/// A search looks up each row three times, which took longer with the default hasher than decoding the row.
#[derive(Default)]
struct RowHasher(u64);

impl Hasher for RowHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    fn write_u64(&mut self, number: u64) {
        let product = u128::from(self.0 ^ number) * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn write_usize(&mut self, number: usize) {
        self.write_u64(number as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The rows that have been read for one request.
#[derive(Default)]
pub struct ReadRows {
    rows: HashMap<Row, ReadRow, BuildHasherDefault<RowHasher>>,
    bytes: Vec<u8>,
}

impl KeyReader {
    pub fn new(target: &Target, requested: &[Column]) -> Result<Self> {
        let (mut columns, mut key_columns) = (requested.to_vec(), Vec::new());
        if let Keys::Stored(keys) = &target.layout.definition.keys {
            for (key, _) in keys {
                if !columns.contains(key) {
                    columns.push(key.clone());
                }
                key_columns.extend(columns.iter().position(|column| column == key));
            }
        }
        Ok(Self { projection: Projection::new(target, &columns)?, requested: requested.len(), key_columns })
    }

    /// Reads the first of some rows, and as many others as fill a reply. Without `is_canceled`, it does nothing slow.
    pub fn read(
        &self,
        target: &Target,
        state: &State,
        rows: &[Row],
        read: &mut ReadRows,
        is_canceled: Option<IsCanceled<'_>>,
    ) -> Result<()> {
        let mut hits = Hits::default();
        rows.iter().for_each(|row| self.projection.add(target, *row, None, &mut hits));
        read.rows.reserve(rows.len());
        loop {
            self.projection.decode(target, state, &mut hits, is_canceled)?;
            for Hit { file, position, values, origin, .. } in hits.rows.extract_if(.., |it| it.values.is_some()) {
                let (key, values) = self.split(target, &hits.bytes[values.unwrap_or_default()], &mut read.bytes);
                read.rows.insert((file, position), ReadRow { key, values, origin });
            }
            if hits.rows.is_empty() || (read.is_full() && read.rows.contains_key(&rows[0])) {
                return Ok(());
            }
        }
    }

    /// Appends the key and the requested values of a row to a buffer, and returns where they are.
    fn split(&self, target: &Target, row: &[u8], buffer: &mut Vec<u8>) -> (Range<usize>, Range<usize>) {
        let (mut rest, start) = (Values(row), buffer.len());
        rest.by_ref().take(self.requested).for_each(drop);
        target.layout.push_key(buffer, self.key_columns.iter().map(|at| Values(row).nth(*at).flatten()));
        (start..buffer.len(), append(buffer, &row[..row.len() - rest.0.len()]))
    }
}

fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Range<usize> {
    buffer.extend_from_slice(bytes);
    buffer.len() - bytes.len()..buffer.len()
}

impl ReadRows {
    pub fn key(&self, row: Row) -> Option<&[u8]> {
        self.rows.get(&row).map(|row| &self.bytes[row.key.clone()])
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.bytes.len() >= BATCH_TARGET_BYTES
    }

    /// Adds a row with its values, or returns false if it has not been read.
    pub fn add(&self, (file, position): Row, hits: &mut Hits) -> bool {
        let Some(row) = self.rows.get(&(file, position)) else { return false };
        let [key, values] = [&row.key, &row.values].map(|range| append(&mut hits.bytes, &self.bytes[range.clone()]));
        hits.rows.push(Hit { file, position, key, values: Some(values), origin: row.origin });
        true
    }
}
