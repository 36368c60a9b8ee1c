//! Reads the rows of one run, or of several, in either direction.

use super::block::{self, Block, Entry, Place};
use super::segment::Segment;
use crate::index::base::Result;

/// No row precedes this place.
pub const START: Place<'static> = (&[], 0, 0);
/// Stands for a data file whose entries are ignored.
pub const IGNORED: u32 = u32::MAX;

pub struct Cursor<'a> {
    segments: &'a [Segment],
    segment: usize,
    /// Merges and checks bypass the cache.
    uses_cache: bool,
    /// The blocks from the root to the leaf, each with the index of an entry.
    path: Vec<(Block, usize)>,
    key: Vec<u8>,
    file: u32,
    position: u64,
    /// The positions of the first and the last row of the entry.
    span: (u64, u64),
}

impl<'a> Cursor<'a> {
    /// Finds the first row at or after a place, or the last row before it.
    pub fn open(
        segments: &'a [Segment],
        place: Place<'_>,
        is_backward: bool,
        uses_cache: bool,
    ) -> Result<Option<Self>> {
        if segments[0].outline.rows == 0 {
            return Ok(None);
        }
        let segment = segments.partition_point(|segment| segment.outline.last() < place);
        let (path, key, file, position, span) = Default::default();
        let mut cursor = Self { segments, segment, uses_cache, path, key, file, position, span };
        if segment < segments.len() {
            cursor.descend(|block| block.rank(place))?;
            let first = cursor.span.0;
            let before = block::partition_point((cursor.span.1 - first) as usize, |offset| {
                cursor.move_to(first + offset as u64);
                cursor.place() < place
            });
            cursor.move_to(first + before as u64);
        }
        let is_found = if is_backward { cursor.step(true)? } else { segment < segments.len() };
        Ok(is_found.then_some(cursor))
    }

    pub fn place(&self) -> Place<'_> {
        (&self.key, self.file, self.position)
    }

    pub fn payload(&self) -> &[u8] {
        self.path.last().map_or(&[], |(block, index)| block.entry(*index).payload)
    }

    /// Moves to the next row. After it has returned false, the cursor must not be used.
    pub fn step(&mut self, is_backward: bool) -> Result<bool> {
        if self.position != if is_backward { self.span.0 } else { self.span.1 } {
            self.move_to(if is_backward { self.position - 1 } else { self.position + 1 });
            return Ok(true);
        }
        self.next_entry(is_backward)
    }

    fn next_entry(&mut self, is_backward: bool) -> Result<bool> {
        loop {
            let (index, count) = match self.path.last_mut() {
                Some((block, index)) => (index, block.count()),
                None => (&mut self.segment, self.segments.len()),
            };
            *index = if is_backward { index.wrapping_sub(1) } else { *index + 1 };
            if *index < count {
                break;
            }
            if self.path.pop().is_none() {
                return Ok(false);
            }
        }
        self.descend(|block| if is_backward { block.count() - 1 } else { 0 })?;
        if !is_backward {
            self.move_to(self.span.0);
        }
        Ok(true)
    }

    /// Completes the path, and moves to the last row of its entry.
    fn descend(&mut self, choose: impl Fn(&Block) -> usize) -> Result<()> {
        let Segment { file, outline } = &self.segments[self.segment];
        while self.path.len() < outline.height {
            let extent = match self.payload() {
                [] => outline.root,
                mut child => (block::take_number(&mut child), block::take_number(&mut child)),
            };
            let block = Block(if self.uses_cache { file.read_cached(extent) } else { file.read(extent) }?);
            let index = choose(&block);
            self.path.push((block, index));
        }
        let (leaf, index) = &self.path[outline.height - 1];
        let Entry { place: (suffix, file, position), span, .. } = leaf.entry(*index);
        self.key.clear();
        self.key.reserve(leaf.prefix().len() + suffix.len());
        self.key.extend_from_slice(leaf.prefix());
        self.key.extend_from_slice(suffix);
        (self.file, self.position, self.span) = (file, position, (position - span, position));
        Ok(())
    }

    fn move_to(&mut self, position: u64) {
        if position != self.position {
            block::shift(&mut self.key, position.wrapping_sub(self.position).cast_signed());
            self.position = position;
        }
    }
}

/// A cursor with new numbers for its data files, which are in the same order as the old ones.
pub struct Input<'a> {
    pub cursor: Cursor<'a>,
    pub numbers: &'a [u32],
}

impl Input<'_> {
    pub fn place(&self) -> Place<'_> {
        (&self.cursor.key, self.numbers[self.cursor.file as usize], self.cursor.position)
    }
}

/// Merges cursors. It also stops at entries of [ignored](IGNORED) files, so that its caller can limit the work.
pub struct Merged<'a> {
    /// The last one has the next row.
    inputs: Vec<Input<'a>>,
    is_backward: bool,
}

impl<'a> Merged<'a> {
    pub fn new(is_backward: bool) -> Self {
        Self { inputs: Vec::new(), is_backward }
    }

    fn precedes(&self, left: &Input<'_>, right: &Input<'_>) -> bool {
        // An ignored entry may hide any row with its key, so it has to come first in both directions.
        let (left, right) = (left.place(), right.place());
        match self.is_backward {
            true => left > right,
            false => (left.0, left.1.wrapping_add(1), left.2) < (right.0, right.1.wrapping_add(1), right.2),
        }
    }

    pub fn add(&mut self, input: Input<'a>) {
        self.inputs.insert(self.inputs.partition_point(|other| self.precedes(&input, other)), input);
    }

    pub fn current(&self) -> Option<&Input<'a>> {
        self.inputs.last()
    }

    pub fn step(&mut self) -> Result<()> {
        let Some(input) = self.inputs.last_mut() else { return Ok(()) };
        let has_row = match input.place().1 {
            IGNORED => input.cursor.next_entry(self.is_backward)?,
            _ => input.cursor.step(self.is_backward)?,
        };
        if !has_row {
            self.inputs.pop();
        } else if matches!(&self.inputs[..], [.., second, first] if self.precedes(second, first))
            && let Some(input) = self.inputs.pop()
        {
            self.add(input);
        }
        Ok(())
    }
}
