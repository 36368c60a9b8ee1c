//! Reads the rows of one run, or of several, in either direction.

use super::block::{self, Block, Entry, Place};
use super::packs::{self, Pack};
use super::postings::{self, Row};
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
    row: Row,
    /// The rows of the entry, if it has a posting list.
    list: Vec<Row>,
    /// Set if the entry has a pack.
    pack: Option<Box<Pack>>,
    /// The numbers of the current row and of the last one within the entry.
    at: usize,
    last: usize,
}

impl<'a> Cursor<'a> {
    /// Finds the first row at or after a place, or the last row before it. Abridged rows that could be there count too.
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
        let (path, key, row, list, pack, at, last) = Default::default();
        let mut cursor = Self { segments, segment, uses_cache, path, key, row, list, pack, at, last };
        if segment < segments.len() {
            cursor.descend(|block| block.rank(place))?;
            let before = match &cursor.pack {
                Some(pack) => pack.rank(place.0, is_backward),
                None => block::partition_point(cursor.last, |at| {
                    cursor.move_to(at);
                    cursor.place() < place
                }),
            };
            cursor.move_to(before);
        }
        let is_found = if is_backward { cursor.step(true)? } else { segment < segments.len() };
        Ok(is_found.then_some(cursor))
    }

    /// An abridged row has the [lower bound](packs::lower_bound) of its key here.
    pub fn place(&self) -> Place<'_> {
        (&self.key, self.row.0, self.row.1)
    }

    /// Returns how many bits of its key the current row has kept, if it is abridged.
    pub fn kept_bits(&self) -> Option<usize> {
        self.pack.as_ref().filter(|_| self.at < self.last).map(|pack| pack.kept_bits)
    }

    pub fn payload(&self) -> &[u8] {
        let entry = self.path.last().map(|(block, index)| block.entry(*index));
        entry.filter(|entry| entry.span == 0).map_or(&[], |entry| entry.payload)
    }

    /// Returns the current row, and those that follow it in its posting list.
    pub fn rest_of_list(&self) -> &[Row] {
        if self.list.is_empty() { std::slice::from_ref(&self.row) } else { &self.list[self.at..] }
    }

    pub fn is_in_full_list(&self) -> bool {
        self.list.len() == postings::ROWS_MAX
    }

    /// Like [`Self::step`], but moves forward past all of [`Self::rest_of_list`].
    pub fn leave_list(&mut self) -> Result<bool> {
        if self.list.is_empty() { self.step(false) } else { self.next_entry(false) }
    }

    /// Moves to the next row. After it has returned false, the cursor must not be used.
    pub fn step(&mut self, is_backward: bool) -> Result<bool> {
        if self.at != if is_backward { 0 } else { self.last } {
            self.move_to(if is_backward { self.at - 1 } else { self.at + 1 });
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
            self.move_to(0);
        }
        Ok(true)
    }

    /// Completes the path, and moves to the last row of its entry.
    fn descend(&mut self, choose: impl Fn(&Block) -> usize) -> Result<()> {
        let Segment { file, outline, .. } = &self.segments[self.segment];
        while self.path.len() < outline.height {
            let extent = self.path.last().map_or(outline.root, |(parent, index)| parent.entry(*index).child());
            let block = Block(if self.uses_cache { file.read_cached(extent) } else { file.read(extent) }?);
            let index = choose(&block);
            self.path.push((block, index));
        }
        let (leaf, index) = &self.path[outline.height - 1];
        let Entry { place: (suffix, file, position), span, is_pack, payload } = leaf.entry(*index);
        self.key.clear();
        self.key.reserve(leaf.prefix().len() + suffix.len());
        self.key.extend_from_slice(leaf.prefix());
        self.key.extend_from_slice(suffix);
        (self.row, self.at, self.last) = ((file, position), span as usize, span as usize);
        self.list.clear();
        self.pack = is_pack.then(|| Box::new(Pack::decode(payload, self.last, self.place())));
        if span > 0 && !is_pack && !payload.is_empty() {
            postings::unpack(payload, self.last, &mut self.list);
            self.list.push(self.row);
        }
        Ok(())
    }

    fn move_to(&mut self, at: usize) {
        let distance = at as i64 - std::mem::replace(&mut self.at, at) as i64;
        if let Some(pack) = &self.pack {
            let (key, file, position) = pack.place(at, &self.segments[self.segment].numbering);
            key.clone_into(&mut self.key);
            self.row = (file, position);
        } else if let Some(row) = self.list.get(at) {
            self.row = *row;
        } else if distance != 0 {
            block::shift(&mut self.key, distance);
            self.row.1 = self.row.1.wrapping_add_signed(distance);
        }
    }
}

/// Names the data files of a run, in the same order as their numbers. It returns `None` for a file whose entries are ignored.
pub type Naming<'a, F> = Box<dyn Fn(u32) -> Option<F> + 'a>;

/// Returns the whole key of a row, if that has been read from its data file.
pub type Recall<'a, F> = &'a dyn Fn(F, u64) -> Option<&'a [u8]>;

/// What stands for the key of the current row of an [`Input`].
enum Key<'a> {
    /// The entry has all of it.
    Stored,
    Recalled(&'a [u8]),
    /// The key is abridged, and comes no earlier than this in the direction of the search.
    Bound(Vec<u8>),
}

pub struct Input<'a, F> {
    pub cursor: Cursor<'a>,
    naming: Naming<'a, F>,
    file: Option<F>,
    recall: Option<Recall<'a, F>>,
    key: Key<'a>,
}

impl<'a, F: Copy> Input<'a, F> {
    pub fn new(cursor: Cursor<'a>, naming: Naming<'a, F>) -> Self {
        Self { file: naming(cursor.row.0), cursor, naming, recall: None, key: Key::Stored }
    }

    /// Like [`Self::new`], for a run that may be abridged.
    pub fn recalling(cursor: Cursor<'a>, naming: Naming<'a, F>, recall: Recall<'a, F>, is_backward: bool) -> Self {
        let mut input = Self { recall: Some(recall), ..Self::new(cursor, naming) };
        input.find_key(is_backward);
        input
    }

    pub fn place(&self) -> (&[u8], Option<F>, u64) {
        let key = match &self.key {
            Key::Stored => &self.cursor.key[..],
            Key::Recalled(key) => key,
            Key::Bound(bound) => bound,
        };
        (key, self.file, self.cursor.row.1)
    }

    /// Whether [`Self::place`] has the row's key. Otherwise the row may belong later, but never earlier.
    pub fn is_certain(&self) -> bool {
        !matches!(self.key, Key::Bound(_))
    }

    fn find_key(&mut self, is_backward: bool) {
        let Some(kept_bits) = self.cursor.kept_bits() else { return self.key = Key::Stored };
        let (lower, _, position) = self.cursor.place();
        self.key = match self.recall.zip(self.file).and_then(|(recall, file)| recall(file, position)) {
            Some(key) => Key::Recalled(key),
            None if is_backward => Key::Bound(packs::upper_bound(lower, kept_bits)),
            None => Key::Bound(lower.to_vec()),
        };
    }

    fn step(&mut self, is_backward: bool) -> Result<bool> {
        let number = self.cursor.row.0;
        let has_row = match self.file {
            // Only posting lists and packs have rows of several files.
            None if self.cursor.list.is_empty() && self.cursor.pack.is_none() => self.cursor.next_entry(is_backward)?,
            _ => self.cursor.step(is_backward)?,
        };
        if has_row && self.cursor.row.0 != number {
            self.file = (self.naming)(self.cursor.row.0);
        }
        if has_row {
            self.find_key(is_backward);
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
