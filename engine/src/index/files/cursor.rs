//! Reads the rows of one run, or of several, in either direction.

use super::block::{self, Block, Entry, Place};
use super::segment::Segment;
use crate::index::base::Result;

/// No row precedes this place.
pub const START: Place<'static> = (&[], 0, 0);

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

/// Names the data files of a run, in the same order as their numbers. It returns `None` for a file whose entries are ignored.
pub type Naming<'a, F> = Box<dyn Fn(u32) -> Option<F> + 'a>;

pub struct Input<'a, F> {
    pub cursor: Cursor<'a>,
    naming: Naming<'a, F>,
    file: Option<F>,
}

impl<'a, F: Copy> Input<'a, F> {
    pub fn new(cursor: Cursor<'a>, naming: Naming<'a, F>) -> Self {
        Self { file: naming(cursor.file), cursor, naming }
    }

    pub fn place(&self) -> (&[u8], Option<F>, u64) {
        (&self.cursor.key, self.file, self.cursor.position)
    }

    fn step(&mut self, is_backward: bool) -> Result<bool> {
        let number = self.cursor.file;
        let has_row = match self.file {
            None => self.cursor.next_entry(is_backward)?,
            Some(_) => self.cursor.step(is_backward)?,
        };
        if has_row && self.cursor.file != number {
            self.file = (self.naming)(self.cursor.file);
        }
        Ok(has_row)
    }
}

/// Merges cursors. A row that several runs have is returned once. It also stops at the entries of ignored files, so that its
/// caller can limit the work.
pub struct Merged<'a, F> {
    /// The last one has the next row.
    inputs: Vec<Input<'a, F>>,
    is_backward: bool,
}

impl<'a, F: Copy + Ord> Merged<'a, F> {
    pub fn new(is_backward: bool) -> Self {
        Self { inputs: Vec::new(), is_backward }
    }

    fn precedes(&self, left: &Input<'_, F>, right: &Input<'_, F>) -> bool {
        // An ignored entry may hide any row with its key, so it has to come first in both directions.
        let (left, right) = (left.place(), right.place());
        match self.is_backward {
            true => (left.0, left.1.is_none(), left.1, left.2) > (right.0, right.1.is_none(), right.1, right.2),
            false => left < right,
        }
    }

    pub fn add(&mut self, input: Input<'a, F>) {
        self.inputs.insert(self.inputs.partition_point(|other| self.precedes(&input, other)), input);
    }

    pub fn current(&self) -> Option<&Input<'a, F>> {
        self.inputs.last()
    }

    fn is_repeated(&self) -> bool {
        matches!(&self.inputs[..], [.., second, first] if first.file.is_some() && first.file == second.file && first.place() == second.place())
    }

    pub fn step(&mut self) -> Result<()> {
        let mut repeating = Vec::new();
        while self.is_repeated() {
            repeating.extend(self.inputs.pop());
        }
        let Some(input) = self.inputs.last_mut() else { return Ok(()) };
        if !input.step(self.is_backward)? {
            self.inputs.pop();
        } else if matches!(&self.inputs[..], [.., second, first] if self.precedes(second, first))
            && let Some(input) = self.inputs.pop()
        {
            self.add(input);
        }
        for mut input in repeating {
            if input.step(self.is_backward)? {
                self.add(input);
            }
        }
        Ok(())
    }
}
