//! A pack: consecutive rows of a run in one entry, with only as much of each key as tells it from its neighbors.
//!
//! The last row is the place of the entry, so it keeps its whole key, and the B-tree stays exact. All others are
//! *abridged*: they keep the same number of leading bits, which each pack chooses from its own keys. Abridging preserves the
//! order, so a row whose bits differ from those of a bound is known to lie on one side of it. Only the data file can decide
//! about the few others.
//!
//! The bits are stored as the gaps between neighbors in a Rice code, and each row as its number within the run, or as its
//! distance from the previous row.

use std::sync::Arc;

use coldfront_core::index::key;

use super::bits::{BitReader, BitWriter};
use super::block::{self, Place, push_number, take_number};
use super::postings::Row;

/// A pack is decoded as a whole, and a small one does not make up for its header.
const ROWS_MAX: usize = 256;
const ROWS_MIN: usize = 32;
/// At most this many rows of a pack have the same bits, so no bound leaves more of them in doubt.
pub const GROUP_MAX: usize = 8;
/// A pack keeps the bits that tell apart all but one in so many neighbors, and some more. About one in a hundred absent
/// random keys then has the bits of a row.
const NEIGHBORS_PER_COLLISION: usize = 32;
const SPARE_BITS: usize = 3;
/// Evenly spaced keys never collide, but absent keys would collide with them. A pack therefore also keeps this many bits
/// more than tell apart half of the neighbors.
const SPARE_BITS_OF_MEDIAN: usize = 6;
const KEPT_BITS_MAX: usize = 8 * 1024;
/// Whole keys answer lookups by themselves, which is given up only to omit this much information for each row.
const OMITTED_BITS_MIN: usize = 12;
/// What the file, the position and the length take in an entry of its own, after compression.
const ENTRY_BYTES: usize = 3;

/// A gap is the difference of the last bytes that two keys keep.
const TAIL_BYTES: usize = 6;
/// If the high bits of a gap reach this value, or an earlier byte differs, the differing bytes are stored instead.
const ESCAPE: u32 = 8;
/// The size of a field that has a number of bits, and its value for a pack that stores no distances.
const WIDTH_BITS: u32 = 6;
const NO_DISTANCES: u32 = 63;

/// Numbers the rows of all data files of a run, which takes fewer bits than a file and a position.
pub struct Numbering {
    /// The number of the first row of each file.
    starts: Vec<u64>,
}

impl Numbering {
    pub fn new(rows_of_files: impl Iterator<Item = u64>) -> Self {
        let start = |next: &mut u64, rows| Some(std::mem::replace(next, next.saturating_add(rows)));
        Self { starts: rows_of_files.scan(0, start).collect() }
    }

    fn number(&self, (file, position): Row) -> u64 {
        self.starts[file as usize] + position
    }

    fn row(&self, number: u64) -> Row {
        let file = self.starts.partition_point(|start| *start <= number) - 1;
        (file as u32, number - self.starts[file])
    }
}

/// The bits of the last kept byte that are not kept.
fn unused_bits(kept_bits: usize) -> u32 {
    (kept_bits.next_multiple_of(8) - kept_bits) as u32
}

/// Appends the leading bits of a key, padded with zeros. A greater key never has lesser bits.
fn push_abridged(out: &mut Vec<u8>, key: &[u8], kept_bits: usize) {
    let (length, end) = (kept_bits.div_ceil(8), out.len() + kept_bits.div_ceil(8));
    out.extend_from_slice(&key[..key.len().min(length)]);
    out.resize(end, 0);
    out[end - 1] &= u8::MAX << unused_bits(kept_bits);
}

fn abridged(key: &[u8], kept_bits: usize) -> Vec<u8> {
    let mut bits = Vec::new();
    push_abridged(&mut bits, key, kept_bits);
    bits
}

fn without_padding(bits: &[u8]) -> &[u8] {
    &bits[..bits.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

/// Returns the least byte string that has the same leading bits as a key.
pub fn lower_bound(key: &[u8], kept_bits: usize) -> Vec<u8> {
    without_padding(&abridged(key, kept_bits)).to_vec()
}

/// Returns a byte string that follows all keys with the same leading bits as this one.
pub fn upper_bound(key: &[u8], kept_bits: usize) -> Vec<u8> {
    let mut bits = abridged(key, kept_bits);
    bits[kept_bits.div_ceil(8) - 1] |= !(u8::MAX << unused_bits(kept_bits));
    key::after(bits)
}

fn shared_bytes(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// Returns the number of bits before the first that differs, or `usize::MAX` if none does.
fn shared_bits(left: &[u8], right: &[u8]) -> usize {
    let at = shared_bytes(left, right);
    left.get(at).zip(right.get(at)).map_or(usize::MAX, |(left, right)| 8 * at + (left ^ right).leading_zeros() as usize)
}

fn width(number: u64) -> u32 {
    u64::BITS - number.leading_zeros()
}

fn tail(bits: &[u8]) -> u64 {
    bits[bits.len().saturating_sub(TAIL_BYTES)..].iter().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

pub struct Encoded {
    pub payload: Vec<u8>,
    /// An estimate of the space that the rows would take with whole keys.
    pub unabridged_bytes: u64,
}

pub struct PackBuilder {
    numbering: Arc<Numbering>,
    keys: Vec<u8>,
    /// Each row, and where its key ends.
    rows: Vec<(Row, usize)>,
}

impl PackBuilder {
    pub fn new(numbering: Arc<Numbering>) -> Self {
        Self { numbering, keys: Vec::new(), rows: Vec::new() }
    }

    /// Places must ascend.
    pub fn push(&mut self, (key, file, position): Place<'_>) {
        self.keys.extend_from_slice(key);
        self.rows.push(((file, position), self.keys.len()));
    }

    pub fn count(&self) -> usize {
        self.rows.len()
    }

    pub fn is_full(&self) -> bool {
        self.count() == ROWS_MAX
    }

    pub fn clear(&mut self) {
        self.keys.clear();
        self.rows.clear();
    }

    pub fn place(&self, at: usize) -> Place<'_> {
        let (((file, position), end), start) = (self.rows[at], at.checked_sub(1).map_or(0, |at| self.rows[at].1));
        (&self.keys[start..end], file, position)
    }

    /// Returns `None` if the rows had better keep their whole keys.
    pub fn encode(&self) -> Option<Encoded> {
        let keys = Vec::from_iter((0..self.count()).map(|at| self.place(at).0));
        let (last, others) = keys.split_last().filter(|_| keys.len() >= ROWS_MIN)?;
        let shared = Vec::from_iter(keys.windows(2).map(|pair| shared_bits(pair[0], pair[1])));
        let kept_bits =
            choose_bits(&shared).filter(|bits| omitted_bits(&keys, *bits) >= OMITTED_BITS_MIN * keys.len())?;
        let numbers = Vec::from_iter(self.rows[..others.len()].iter().map(|(row, _)| self.numbering.number(*row)));

        let (mut payload, least) = (Vec::new(), *numbers.iter().min()?);
        push_number(&mut payload, kept_bits as u64);
        push_number(&mut payload, least);
        let mut writer = BitWriter::new(&mut payload);
        write_keys(&mut writer, others, last, kept_bits);
        write_rows(&mut writer, &numbers, least);
        writer.finish();

        let new_bytes = others.iter().zip(&shared).map(|(key, shared)| key.len().saturating_sub(shared / 8));
        let unabridged_bytes = new_bytes.sum::<usize>() + ENTRY_BYTES * others.len();
        // Keys of very different lengths need more bits than most of them have.
        (3 * payload.len() <= 2 * unabridged_bytes)
            .then_some(Encoded { payload, unabridged_bytes: unabridged_bytes as u64 })
    }
}

/// Chooses how many bits to keep, given those that neighbors share. It fails if too many rows have the same key.
fn choose_bits(shared: &[usize]) -> Option<usize> {
    let in_large_group = shared.windows(GROUP_MAX).filter_map(|group| group.iter().min()).max()?.checked_add(1)?;
    let mut distinct = Vec::from_iter(shared.iter().copied().filter(|bits| *bits != usize::MAX));
    distinct.sort_unstable_by(|a, b| b.cmp(a));
    let [nearly_all, half] = [NEIGHBORS_PER_COLLISION, 2].map(|divisor| distinct[distinct.len() / divisor] + 1);
    let bits = in_large_group.max(nearly_all + SPARE_BITS).max(half + SPARE_BITS_OF_MEDIAN);
    (bits <= KEPT_BITS_MAX).then_some(bits)
}

/// Estimates the information in the bits that are not kept. Half of all random bits differ from those of the neighbor.
fn omitted_bits(keys: &[&[u8]], kept_bits: usize) -> usize {
    let differing = |pair: &[&[u8]]| {
        let masks = std::iter::once(u8::MAX >> (kept_bits % 8)).chain(std::iter::repeat(u8::MAX));
        let bytes = pair[0].iter().zip(pair[1]).skip(kept_bits / 8).zip(masks);
        bytes.map(|((left, right), mask)| ((left ^ right) & mask).count_ones() as usize).sum::<usize>()
    };
    2 * keys.windows(2).map(differing).sum::<usize>()
}

/// The first key is stored relative to the last one of the pack, which the reader knows.
fn write_keys(writer: &mut BitWriter<'_>, keys: &[&[u8]], last: &[u8], kept_bits: usize) {
    let (length, mut all) = (kept_bits.div_ceil(8), abridged(last, kept_bits));
    keys.iter().for_each(|key| push_abridged(&mut all, key, kept_bits));
    let describe = |(before, bits): (&[u8], &[u8])| {
        let shared = shared_bytes(before, bits);
        let gap = tail(bits).checked_sub(tail(before)).filter(|_| shared + TAIL_BYTES >= length);
        (gap.map(|gap| gap >> unused_bits(kept_bits)), shared)
    };
    let steps = Vec::from_iter(all.chunks(length).zip(all.chunks(length).skip(1)).map(describe));
    let coded = |gap: Option<u64>, low_bits: u32| gap.filter(|gap| gap >> low_bits < ESCAPE.into());
    let size = |low_bits: &u32| -> u64 {
        let of_step = |(gap, shared): &(Option<u64>, usize)| match coded(*gap, *low_bits) {
            Some(gap) => (gap >> low_bits) + 1 + u64::from(*low_bits),
            None => u64::from(ESCAPE + 1 + width(length as u64)) + 8 * (length - shared) as u64,
        };
        steps.iter().map(of_step).sum()
    };
    // The best code suits either the usual gap, or the long gaps between clusters of keys.
    let mut widths = Vec::from_iter(steps.iter().filter_map(|(gap, _)| gap.map(width)));
    widths.sort_unstable();
    let [usual, long] = [4, 7].map(|eighths| widths.get(widths.len() * eighths / 8).copied().unwrap_or(0));
    let candidates = [usual.saturating_sub(1), usual, long.saturating_sub(2), long.saturating_sub(1)];
    let low_bits = candidates.into_iter().min_by_key(size).unwrap_or_default();

    writer.push(low_bits.into(), WIDTH_BITS);
    for ((gap, shared), bits) in steps.iter().zip(all.chunks(length).skip(1)) {
        if let Some(gap) = coded(*gap, low_bits) {
            writer.push_unary((gap >> low_bits) as u32);
            writer.push(gap, low_bits);
        } else {
            writer.push_unary(ESCAPE);
            writer.push(*shared as u64, width(length as u64));
            bits[*shared..].iter().for_each(|byte| writer.push((*byte).into(), 8));
        }
    }
}

fn read_keys(reader: &mut BitReader<'_>, count: usize, last: &[u8], kept_bits: usize) -> Vec<u8> {
    let (mut bits, low_bits) = (abridged(last, kept_bits), reader.take(WIDTH_BITS) as u32);
    let (length, mut all, mut word) = (bits.len(), Vec::with_capacity(count * bits.len()), tail(&bits));
    let tail_bytes = length.min(TAIL_BYTES);
    for _ in 0..count {
        match reader.take_unary() {
            ESCAPE => {
                let shared = reader.take(width(length as u64)) as usize;
                bits[shared..].fill_with(|| reader.take(8) as u8);
                word = tail(&bits);
            }
            high => {
                word += (u64::from(high) << low_bits | reader.take(low_bits)) << unused_bits(kept_bits);
                bits[length - tail_bytes..].copy_from_slice(&word.to_be_bytes()[8 - tail_bytes..]);
            }
        }
        all.extend_from_slice(&bits);
    }
    all
}

/// Rows follow their keys through the files in either direction, or not at all. A distance is zero for the next row in that
/// direction, and its lowest bit is its sign.
fn write_rows(writer: &mut BitWriter<'_>, numbers: &[u64], least: u64) {
    let is_falling = 2 * numbers.windows(2).filter(|pair| pair[0] > pair[1]).count() > numbers.len();
    let distance = |(before, number): (&u64, &u64)| {
        let signed = (*number as i64 - *before as i64) - if is_falling { -1 } else { 1 };
        ((signed << 1) ^ (signed >> 63)) as u64
    };
    let distances = Vec::from_iter(std::iter::once(&least).chain(numbers).zip(numbers).map(distance));
    let number_bits = width(numbers.iter().fold(0, |all, number| all | (number - least)));
    let mut counts = [0; 65];
    distances.iter().for_each(|distance| counts[width(*distance) as usize] += 1);
    let (total, mut near) = (numbers.len() as u32, 0);
    let sizes = (0..number_bits).map(|bits| {
        near += counts[bits as usize];
        (total + near * bits + (total - near) * number_bits, bits)
    });
    let distance_bits = sizes.min().filter(|(size, _)| *size < total * number_bits).map(|(_, bits)| bits);

    writer.push(is_falling.into(), 1);
    writer.push(number_bits.into(), WIDTH_BITS);
    writer.push(distance_bits.unwrap_or(NO_DISTANCES).into(), WIDTH_BITS);
    for (number, distance) in numbers.iter().zip(distances) {
        match distance_bits {
            Some(bits) if width(distance) <= bits => writer.push(distance << 1 | 1, bits + 1),
            Some(_) => writer.push((number - least) << 1, number_bits + 1),
            None => writer.push(number - least, number_bits),
        }
    }
}

fn read_rows(reader: &mut BitReader<'_>, count: usize, least: u64) -> Vec<u64> {
    let step = if reader.take(1) == 1 { -1 } else { 1 };
    let (number_bits, distance_bits, mut number) =
        (reader.take(WIDTH_BITS) as u32, reader.take(WIDTH_BITS) as u32, least);
    let next = |_| {
        if distance_bits != NO_DISTANCES && reader.take(1) == 1 {
            let distance = reader.take(distance_bits) as i64;
            number = number.wrapping_add_signed(((distance >> 1) ^ -(distance & 1)) + step);
        } else {
            number = least + reader.take(number_bits);
        }
        number
    };
    (0..count).map(next).collect()
}

/// A decoded pack.
pub struct Pack {
    pub kept_bits: usize,
    /// The padded bits and the numbers of the abridged rows.
    keys: Vec<u8>,
    numbers: Vec<u64>,
    last: (Vec<u8>, Row),
}

impl Pack {
    /// `count` is the number of rows before the last one.
    pub fn decode(mut payload: &[u8], count: usize, (key, file, position): Place<'_>) -> Self {
        let (kept_bits, least) = (take_number(&mut payload) as usize, take_number(&mut payload));
        let mut reader = BitReader::new(payload);
        let keys = read_keys(&mut reader, count, key, kept_bits);
        Self { kept_bits, keys, numbers: read_rows(&mut reader, count, least), last: (key.to_vec(), (file, position)) }
    }

    fn bits(&self, at: usize) -> &[u8] {
        let length = self.kept_bits.div_ceil(8);
        &self.keys[at * length..][..length]
    }

    /// An abridged row has the [lower bound](lower_bound) of its key.
    pub fn place(&self, at: usize, numbering: &Numbering) -> Place<'_> {
        let (key, (file, position)) = match self.numbers.get(at) {
            Some(number) => (without_padding(self.bits(at)), numbering.row(*number)),
            None => (&self.last.0[..], self.last.1),
        };
        (key, file, position)
    }

    /// Returns the number of abridged rows that certainly precede a key, or of those that possibly do.
    pub fn rank(&self, key: &[u8], counts_doubtful: bool) -> usize {
        let bound = abridged(key, self.kept_bits);
        block::partition_point(self.numbers.len(), |at| match self.bits(at).cmp(&bound) {
            std::cmp::Ordering::Equal => counts_doubtful,
            order => order.is_lt(),
        })
    }
}
