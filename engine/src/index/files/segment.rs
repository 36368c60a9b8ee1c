//! Writes one file of a run: a B-tree whose inner entries have the last place of each child, and a filter.

use coldfront_core::index::filter::{self, Filter};
use serde::{Deserialize, Serialize};

use super::block::{self, BlockBuilder, Entry, Place};
use super::disk::{Destination, DiskFile, Extent, FileWriter};
use super::postings::{self, Row};
use crate::index::base::Result;

const SEGMENT_BYTES: u64 = 64 << 20;
/// This limits the memory for the hashes of a filter. Without a filter, a posting list counts as one row.
const SEGMENT_ROWS: u64 = if cfg!(test) { 3000 } else { 4 << 20 };

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Outline {
    /// The identity of the file.
    pub identity: u64,
    pub rows: u64,
    pub root: Extent,
    pub height: usize,
    pub filter: Option<Extent>,
    pub first_key: Vec<u8>,
    last: (Vec<u8>, u32, u64),
}

impl Outline {
    pub fn last(&self) -> Place<'_> {
        (&self.last.0, self.last.1, self.last.2)
    }
}

pub struct Segment {
    pub file: DiskFile,
    pub outline: Outline,
}

impl Segment {
    pub fn filter(&self) -> Option<Filter> {
        self.outline.filter.map(|(offset, bytes)| Filter {
            path: self.file.path.clone(),
            offset,
            blocks: bytes / filter::BLOCK_BYTES as u64,
            identity: self.file.identity,
            first: self.outline.first_key.clone(),
            last: self.outline.last.0.clone(),
        })
    }
}

struct Tree<'a> {
    output: FileWriter<'a>,
    /// The unfinished block of each level, beginning with the leaves.
    levels: Vec<BlockBuilder>,
}

impl Tree<'_> {
    fn push(&mut self, level: usize, entry: Entry<'_>) -> Result<()> {
        if level == self.levels.len() {
            self.levels.push(BlockBuilder::default());
        }
        while !self.levels[level].push(entry, if level == 0 { 1 } else { 2 }) {
            self.end_block(level)?;
        }
        Ok(())
    }

    fn end_block(&mut self, level: usize) -> Result<()> {
        let (block, mut payload) = (self.levels[level].take(), Vec::new());
        let (offset, length) = self.output.write(&block)?;
        block::push_number(&mut payload, offset);
        block::push_number(&mut payload, length);
        let (suffix, file, position) = block.entry(block.count() - 1).place;
        let key = [block.prefix(), suffix].concat();
        self.push(level + 1, Entry { place: (&key, file, position), span: 0, payload: &payload })
    }

    fn write_root(&mut self) -> Result<Extent> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.end_block(level)?;
            level += 1;
        }
        self.output.write(&self.levels[level].take())
    }
}

pub struct SegmentWriter<'a> {
    tree: Tree<'a>,
    outline: Outline,
    /// Set while the last row is held back, because the next one may extend its span.
    span: Option<u64>,
    /// The rows before that one which have the same key, and the number of all such rows in the segment.
    list: Vec<Row>,
    listed_rows: u64,
    hashes: Option<Vec<u64>>,
}

impl<'a> SegmentWriter<'a> {
    pub fn create(destination: Destination<'a>, has_filter: bool) -> Result<Self> {
        let tree = Tree { output: FileWriter::create(destination)?, levels: Vec::new() };
        let outline = Outline { identity: tree.output.file.identity, ..Outline::default() };
        Ok(Self { tree, outline, span: None, list: Vec::new(), listed_rows: 0, hashes: has_filter.then(Vec::new) })
    }

    pub fn is_full(&self) -> bool {
        let rows = self.outline.rows - if self.hashes.is_some() { 0 } else { self.listed_rows };
        rows >= SEGMENT_ROWS || self.tree.output.offset() >= SEGMENT_BYTES
    }

    pub fn push(&mut self, place: Place<'_>, payload: &[u8]) -> Result<()> {
        let last = self.outline.last();
        let fits_list = self.list.len() + 1 < postings::ROWS_MAX && last.2 < postings::POSITION_MAX;
        match &mut self.span {
            Some(0)
                if payload.is_empty() && fits_list && last.0 == place.0 && (last.1, last.2) < (place.1, place.2) =>
            {
                self.list.push((last.1, last.2));
                self.listed_rows += 1;
            }
            Some(span) if payload.is_empty() && self.list.is_empty() && block::is_successor(last, place) => *span += 1,
            _ => {
                self.end_span()?;
                match payload {
                    [] => self.span = Some(0),
                    _ => self.tree.push(0, Entry { place, span: 0, payload })?,
                }
            }
        }
        if let Some(hashes) = &mut self.hashes {
            hashes.push(filter::hash(place.0));
        }
        let Outline { rows, first_key, last, .. } = &mut self.outline;
        if *rows == 0 {
            *first_key = place.0.to_vec();
        }
        last.0.clear();
        last.0.extend_from_slice(place.0);
        (*rows, last.1, last.2) = (*rows + 1, place.1, place.2);
        Ok(())
    }

    fn end_span(&mut self) -> Result<()> {
        let Some(span) = self.span.take() else { return Ok(()) };
        let (span, mut payload) = (span + self.list.len() as u64, Vec::new());
        if !self.list.is_empty() {
            postings::pack(&self.list, &mut payload);
            self.list.clear();
        }
        self.tree.push(0, Entry { place: self.outline.last(), span, payload: &payload })
    }

    pub fn end(mut self) -> Result<(FileWriter<'a>, Outline)> {
        self.end_span()?;
        if self.outline.rows > 0 {
            (self.outline.root, self.outline.height) = (self.tree.write_root()?, self.tree.levels.len());
            let filter = self.hashes.map(|hashes| filter::build(self.outline.identity, &hashes, filter::BITS_PER_KEY));
            self.outline.filter = filter.map(|bytes| self.tree.output.write_unverified(&bytes)).transpose()?;
        }
        Ok((self.tree.output, self.outline))
    }
}

/// Collects keys in any order, for a file that has only a filter.
#[derive(Default)]
pub struct KeyHashes {
    hashes: Vec<u64>,
    least: Vec<u8>,
    greatest: Vec<u8>,
}

impl KeyHashes {
    /// A false positive of such a filter costs a scan, so it gets more bits than that of a run.
    const BITS_PER_KEY: usize = 2 * filter::BITS_PER_KEY;

    pub fn add(&mut self, key: &[u8]) {
        if self.hashes.is_empty() || key < &self.least[..] {
            self.least = key.to_vec();
        }
        if key > &self.greatest[..] {
            key.clone_into(&mut self.greatest);
        }
        self.hashes.push(filter::hash(key));
    }

    pub fn write<'a>(&self, destination: Destination<'a>) -> Result<(FileWriter<'a>, Outline)> {
        let mut output = FileWriter::create(destination)?;
        let identity = output.file.identity;
        let filter = output.write_unverified(&filter::build(identity, &self.hashes, Self::BITS_PER_KEY))?;
        let (rows, first_key, last) = (self.hashes.len() as u64, self.least.clone(), (self.greatest.clone(), 0, 0));
        Ok((output, Outline { identity, rows, filter: Some(filter), first_key, last, ..Outline::default() }))
    }
}
