//! A block of sorted entries, which is searched without being decoded.
//!
//! It has the number of entries, their offsets, the prefix that their keys share, and the entries. Blocks are parsed only
//! after their checksum has been verified.

use std::cmp::Ordering;

use bytes::Bytes;

const BLOCK_BYTES: usize = 4096;
/// Offsets have 16 bits, and an inner block needs two entries.
pub const KEY_MAX_BYTES: usize = 60_000;

/// What entries are sorted by: the key, the number of the data file within the run, and the position in that file.
pub type Place<'a> = (&'a [u8], u32, u64);

#[derive(Clone, Copy)]
pub struct Entry<'a> {
    /// In an entry that was read from a block, the key lacks the block's prefix.
    pub place: Place<'a>,
    /// The entry also stands for this many rows before it. Without a payload, their keys and positions count down by one.
    /// Otherwise they have the same key, and the payload is their [posting list](super::postings).
    pub span: u64,
    /// The payload is a [pack](super::packs) instead, whose rows have any keys.
    pub is_pack: bool,
    pub payload: &'a [u8],
}

impl<'a> Entry<'a> {
    pub fn single(place: Place<'a>, payload: &'a [u8]) -> Self {
        Self { place, span: 0, is_pack: false, payload }
    }

    /// Returns the offset and the length of the block to which an entry of an inner block leads.
    pub fn child(mut self) -> (u64, u64) {
        (take_number(&mut self.payload), take_number(&mut self.payload))
    }
}

/// Adds to the integer with which a key ends.
pub fn shift(key: &mut [u8], by: i64) {
    if let Some(last) = key.last_chunk_mut() {
        *last = u64::from_be_bytes(*last).wrapping_add_signed(by).to_be_bytes();
    }
}

/// Returns by how much a key exceeds another, if they differ only in the integers with which they end.
pub fn distance(before: &[u8], next: &[u8]) -> Option<u64> {
    let (before, next) = before.split_last_chunk().zip(next.split_last_chunk())?;
    u64::from_be_bytes(*next.1).checked_sub(u64::from_be_bytes(*before.1)).filter(|_| before.0 == next.0)
}

pub fn is_successor(before: Place<'_>, next: Place<'_>) -> bool {
    (before.1, before.2 + 1) == (next.1, next.2) && distance(before.0, next.0) == Some(1)
}

pub fn push_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub fn take_number(bytes: &mut &[u8]) -> u64 {
    let (mut number, mut bits) = (0, 0);
    while let [byte, rest @ ..] = *bytes {
        (*bytes, number, bits) = (rest, number | u64::from(byte & 0x7f) << bits, bits + 7);
        if *byte < 0x80 {
            break;
        }
    }
    number
}

/// Returns the first number below `end` that fails a test, which only a leading part of them passes.
pub fn partition_point(mut end: usize, mut passes: impl FnMut(usize) -> bool) -> usize {
    let mut start = 0;
    while start < end {
        let middle = start.midpoint(end);
        if passes(middle) { start = middle + 1 } else { end = middle }
    }
    start
}

pub struct Block(pub Bytes);

impl Block {
    fn word(&self, index: usize) -> usize {
        u16::from_le_bytes([self.0[2 * index], self.0[2 * index + 1]]).into()
    }

    pub fn count(&self) -> usize {
        self.word(0)
    }

    pub fn prefix(&self) -> &[u8] {
        &self.0[2 + 2 * self.count()..self.word(1)]
    }

    #[inline]
    pub fn entry_bytes(&self, index: usize) -> &[u8] {
        let end = if index + 1 < self.count() { self.word(index + 2) } else { self.0.len() };
        &self.0[self.word(index + 1)..end]
    }

    #[inline]
    pub fn entry(&self, index: usize) -> Entry<'_> {
        let mut rest = self.entry_bytes(index);
        let head = take_number(&mut rest);
        let (key, mut rest) = rest.split_at(head as usize / 2);
        let place = (key, take_number(&mut rest) as u32, take_number(&mut rest));
        let span = if head % 2 == 1 { take_number(&mut rest) } else { 0 };
        let is_pack = head % 2 == 1 && span == 0;
        Entry { place, span: if is_pack { take_number(&mut rest) } else { span }, is_pack, payload: rest }
    }

    /// Returns the number of entries before a place.
    pub fn rank(&self, (key, file, position): Place<'_>) -> usize {
        let prefix = self.prefix();
        let (head, rest) = key.split_at(key.len().min(prefix.len()));
        match head.cmp(prefix) {
            Ordering::Less => 0,
            Ordering::Equal => partition_point(self.count(), |index| self.entry(index).place < (rest, file, position)),
            Ordering::Greater => self.count(),
        }
    }
}

#[derive(Default)]
pub struct BlockBuilder {
    /// The entries with their whole keys, but without their heads.
    bytes: Vec<u8>,
    /// The start of each entry, the length of its key, and whether it has a span.
    entries: Vec<(usize, usize, bool)>,
    prefix: usize,
}

impl BlockBuilder {
    /// Returns false if the block has `least` entries, and no room for this one.
    pub fn push(&mut self, entry: Entry<'_>, least: usize) -> bool {
        let Entry { place: (key, file, position), span, is_pack, payload } = entry;
        let (start, count) = (self.bytes.len(), self.entries.len());
        let prefix = match count {
            0 => key.len(),
            _ if key.starts_with(&self.bytes[..self.prefix]) => self.prefix,
            _ => key.iter().zip(&self.bytes).take_while(|(new, old)| new == old).count(),
        };
        if count >= least && start + key.len() + payload.len() + 3 * count - count * prefix > BLOCK_BYTES {
            return false;
        }
        self.prefix = prefix;
        self.entries.push((start, key.len(), span > 0));
        self.bytes.extend_from_slice(key);
        push_number(&mut self.bytes, file.into());
        push_number(&mut self.bytes, position);
        if span > 0 {
            // No other entry stores a span of zero, so that marks a pack.
            self.bytes.extend(is_pack.then_some(0));
            push_number(&mut self.bytes, span);
        }
        self.bytes.extend_from_slice(payload);
        true
    }

    pub fn take(&mut self) -> Block {
        let mut out = Vec::with_capacity(BLOCK_BYTES + 64);
        out.extend((self.entries.len() as u16).to_le_bytes());
        out.resize(2 + 2 * self.entries.len(), 0);
        out.extend_from_slice(&self.bytes[..self.prefix]);
        for (index, (start, key_bytes, has_span)) in self.entries.iter().enumerate() {
            let offset = u16::try_from(out.len()).expect("the length of keys is limited");
            [out[2 + 2 * index], out[3 + 2 * index]] = offset.to_le_bytes();
            push_number(&mut out, 2 * (key_bytes - self.prefix) as u64 + u64::from(*has_span));
            let end = self.entries.get(index + 1).map_or(self.bytes.len(), |next| next.0);
            out.extend_from_slice(&self.bytes[start + self.prefix..end]);
        }
        self.bytes.clear();
        self.entries.clear();
        Block(out.into())
    }
}
