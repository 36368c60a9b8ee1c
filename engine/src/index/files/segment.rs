//! Writes one file of a run: a B-tree whose inner entries have the last place of each child, and a filter.

use std::sync::Arc;

use coldfront_core::index::filter::{self, Filter};
use serde::{Deserialize, Serialize};

use super::block::{self, BlockBuilder, Entry, Place};
use super::disk::{Destination, DiskFile, Extent, FileWriter};
use super::packs::{Numbering, PackBuilder};
use super::postings::{self, Row};
use super::stretches::{Stretch, Stretches};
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
    /// The header of a run has these after all outlines, and that of a bare filter has none.
    #[serde(skip)]
    pub savings: Savings,
}

/// What a segment has left out.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Savings {
    /// These take the place of the filter if the keys are consecutive.
    stretches: Vec<Stretch>,
    /// The number of abridged rows, and an estimate of the space that they would take with whole keys.
    pub abridged_rows: u64,
    pub unabridged_bytes: u64,
}

impl Outline {
    pub fn last(&self) -> Place<'_> {
        (&self.last.0, self.last.1, self.last.2)
    }

    pub fn has_filters(&self) -> bool {
        self.filter.is_some() || !self.savings.stretches.is_empty()
    }

    fn set_last(&mut self, (key, file, position): Place<'_>) {
        key.clone_into(&mut self.last.0);
        (self.last.1, self.last.2) = (file, position);
    }
}

pub struct Segment {
    pub file: DiskFile,
    pub outline: Outline,
    pub numbering: Arc<Numbering>,
}

impl Segment {
    /// Returns `None` if the segment has rows but no filter.
    pub fn filters(&self) -> Option<Vec<Filter>> {
        let Outline { rows, filter, savings, first_key, last, .. } = &self.outline;
        let describe = |(offset, bytes): Extent, first: &[u8], last: &[u8]| Filter {
            path: self.file.path.clone(),
            offset,
            blocks: bytes / filter::BLOCK_BYTES as u64,
            identity: self.file.identity,
            first: first.to_vec(),
            last: last.to_vec(),
        };
        let bloom = filter.map(|extent| describe(extent, first_key, &last.0));
        let dense = savings.stretches.iter().map(|(first, last)| describe((0, 0), first, last));
        (*rows == 0 || self.outline.has_filters()).then(|| bloom.into_iter().chain(dense).collect())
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
        self.push(level + 1, Entry::single((&key, file, position), &payload))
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
    stretches: Stretches,
    /// Set if keys may be abridged. It has the rows that follow all others.
    pack: Option<PackBuilder>,
}

impl<'a> SegmentWriter<'a> {
    pub fn create(destination: Destination<'a>, has_filter: bool) -> Result<Self> {
        let tree = Tree { output: FileWriter::create(destination)?, levels: Vec::new() };
        let outline = Outline { identity: tree.output.file.identity, ..Outline::default() };
        let (span, list, listed_rows, stretches, pack) = Default::default();
        Ok(Self { tree, outline, span, list, listed_rows, hashes: has_filter.then(Vec::new), stretches, pack })
    }

    /// Lets the writer abridge keys where that pays. No row may then have a payload.
    pub fn abridge(&mut self, numbering: Arc<Numbering>) {
        self.pack = Some(PackBuilder::new(numbering));
    }

    pub fn is_full(&self) -> bool {
        let rows = self.outline.rows - if self.hashes.is_some() { 0 } else { self.listed_rows };
        rows >= SEGMENT_ROWS || self.tree.output.offset() >= SEGMENT_BYTES
    }

    pub fn push(&mut self, place: Place<'_>, payload: &[u8]) -> Result<()> {
        if let Some(hashes) = &mut self.hashes {
            hashes.push(filter::hash(place.0));
            self.stretches.add(place.0);
        }
        if self.outline.rows == 0 {
            self.outline.first_key = place.0.to_vec();
        }
        self.outline.rows += 1;
        let Some(pack) = &mut self.pack else { return self.push_whole(place, payload) };
        assert!(payload.is_empty(), "a pack has no payloads");
        pack.push(place);
        if pack.is_full() { self.end_pack() } else { Ok(()) }
    }

    fn end_pack(&mut self) -> Result<()> {
        let Some(mut pack) = self.pack.take() else { return Ok(()) };
        if let Some(entry) = pack.encode() {
            self.end_span()?;
            let (span, place) = (pack.count() as u64 - 1, pack.place(pack.count() - 1));
            self.tree.push(0, Entry { place, span, is_pack: true, payload: &entry.payload })?;
            self.outline.set_last(place);
            self.outline.savings.abridged_rows += span;
            self.outline.savings.unabridged_bytes += entry.unabridged_bytes;
        } else {
            (0..pack.count()).try_for_each(|at| self.push_whole(pack.place(at), &[]))?;
        }
        pack.clear();
        self.pack = Some(pack);
        Ok(())
    }

    fn push_whole(&mut self, place: Place<'_>, payload: &[u8]) -> Result<()> {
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
                    _ => self.tree.push(0, Entry::single(place, payload))?,
                }
            }
        }
        self.outline.set_last(place);
        Ok(())
    }

    fn end_span(&mut self) -> Result<()> {
        let Some(span) = self.span.take() else { return Ok(()) };
        let (span, mut payload) = (span + self.list.len() as u64, Vec::new());
        if !self.list.is_empty() {
            postings::pack(&self.list, &mut payload);
            self.list.clear();
        }
        self.tree.push(0, Entry { place: self.outline.last(), span, is_pack: false, payload: &payload })
    }

    pub fn end(mut self) -> Result<(FileWriter<'a>, Outline)> {
        self.end_pack()?;
        self.end_span()?;
        if self.outline.rows > 0 {
            (self.outline.root, self.outline.height) = (self.tree.write_root()?, self.tree.levels.len());
            self.outline.savings.stretches = self.stretches.finish();
            let hashes = self.hashes.filter(|_| self.outline.savings.stretches.is_empty());
            let filter = hashes.map(|hashes| filter::build(self.outline.identity, &hashes, filter::BITS_PER_KEY));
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
