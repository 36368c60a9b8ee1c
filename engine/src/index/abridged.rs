//! Reads the whole keys of the [abridged](super::files::packs) rows that a lookup meets.
//!
//! Nearly all such rows turn out to be wanted, so the requested columns are read with the key columns, and no page is
//! decoded twice.

use std::collections::HashMap;

use coldfront_core::frame::BATCH_TARGET_BYTES;
use coldfront_core::index::seek::Values;
use coldfront_core::index::{Column, Keys};

use super::base::{Error, Result};
use super::fetch::{Hit, Hits, Projection};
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

struct ReadRow {
    key: Vec<u8>,
    values: Vec<u8>,
    is_from_pages: bool,
}

/// The rows that have been read for one request.
#[derive(Default)]
pub struct ReadRows {
    rows: HashMap<Row, ReadRow>,
    bytes: usize,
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

    /// Reads the first of some rows, and as many others as fill a reply. Without `is_canceled`, it uses only local files.
    pub fn read(
        &self,
        target: &Target,
        state: &State,
        rows: &[Row],
        read: &mut ReadRows,
        is_canceled: Option<IsCanceled<'_>>,
    ) -> Result<()> {
        let mut hits = Hits::default();
        for row in rows {
            self.projection.add(target, state, *row, None, &mut hits);
            if hits.bytes.len() >= BATCH_TARGET_BYTES {
                break;
            }
        }
        loop {
            for Hit { file, position, values, is_from_pages, .. } in hits.rows.extract_if(.., |it| it.values.is_some())
            {
                let (key, values) = self.split(target, &hits.bytes[values.unwrap_or_default()]);
                read.bytes += key.len() + values.len();
                read.rows.insert((file, position), ReadRow { key, values, is_from_pages });
            }
            if hits.rows.is_empty() || (read.is_full() && read.rows.contains_key(&rows[0])) {
                return Ok(());
            }
            self.projection.decode(target, state, &mut hits, is_canceled.ok_or(Error::Slow)?)?;
        }
    }

    /// Returns the key and the requested values of a row.
    fn split(&self, target: &Target, row: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let (all, mut rest) = (Vec::from_iter(Values(row)), Values(row));
        rest.by_ref().take(self.requested).for_each(drop);
        (target.layout.key(self.key_columns.iter().map(|at| all[*at])), row[..row.len() - rest.0.len()].to_vec())
    }
}

impl ReadRows {
    pub fn key(&self, row: Row) -> Option<&[u8]> {
        self.rows.get(&row).map(|row| &row.key[..])
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= BATCH_TARGET_BYTES
    }

    /// Adds a row with its values, or returns false if it has not been read.
    pub fn add(&self, (file, position): Row, hits: &mut Hits) -> bool {
        let Some(row) = self.rows.get(&(file, position)) else { return false };
        let [key, values] = [&row.key, &row.values].map(|bytes| {
            hits.bytes.extend_from_slice(bytes);
            hits.bytes.len() - bytes.len()..hits.bytes.len()
        });
        hits.rows.push(Hit { file, position, key, values: Some(values), is_from_pages: false });
        true
    }

    pub fn has_used_pages(&self) -> bool {
        self.rows.values().any(|row| row.is_from_pages)
    }

    /// Marks the hits whose values came from pages. This must come last, because marked hits would be decoded again.
    pub fn mark_pages(&self, hits: &mut Hits) {
        for hit in &mut hits.rows {
            hit.is_from_pages |= self.rows.get(&(hit.file, hit.position)).is_some_and(|row| row.is_from_pages);
        }
    }
}
