//! The positions in a data file to which one delta row refers.
//!
//! That is usually one position. A batched DELETE, however, removes hundreds of neighbors, and a tuple with two index entries
//! for each of them would take half of its time. Its tombstones are therefore *bitmaps*, each of which covers rows of one
//! aligned group of 64 positions.
//!
//! A bitmap stores the complement of its first position, which is negative, and its bits in place of the identity. The
//! bitmaps thus have a part of the delta's index to themselves, and a search for one passes no single tombstones. They
//! are unique there, because a row is deleted only once. `_split_tombstones()` reads this format too.

use std::ops::RangeInclusive;

pub(super) const BITMAP_ROWS: i64 = u64::BITS as i64;
/// The numbers of a bitmap's rows are this far apart. No delta holds so many changes at once, so no other row has them.
const NUMBER_SHIFT: u32 = 40;

#[derive(Clone, Copy)]
pub(super) struct Positions {
    /// The position of the lowest bit.
    start: i64,
    bits: u64,
}

impl Positions {
    /// All of them must be in the same group.
    pub fn of(positions: impl IntoIterator<Item = i64>) -> Self {
        positions.into_iter().fold(Self { start: 0, bits: 0 }, |all, position| Self {
            start: group_of(position),
            bits: all.bits | 1 << (position % BITMAP_ROWS),
        })
    }

    /// The deltas of release 0.2.0 have no column for the bits, so it is read only for a bitmap.
    pub fn decode(position: Option<i64>, bits: impl FnOnce() -> Option<i64>) -> Self {
        match position.expect("the delta row refers to a file") {
            start @ 0.. => Self { start, bits: 1 },
            stored => Self { start: group_of(!stored), bits: bits().expect("a bitmap has bits") as u64 },
        }
    }

    /// Returns what a bitmap stores as its position and as its identity.
    pub fn encode(self) -> (i64, i64) {
        (!(self.start + i64::from(self.bits.trailing_zeros())), self.bits as i64)
    }

    pub fn len(self) -> u64 {
        self.bits.count_ones().into()
    }

    pub fn contains(self, position: i64) -> bool {
        (0..BITMAP_ROWS).contains(&(position - self.start)) && self.bits >> (position - self.start) & 1 == 1
    }

    pub fn iter(self) -> impl Iterator<Item = i64> {
        let rest = std::iter::successors(Some(self.bits), |bits| Some(bits & bits.wrapping_sub(1)));
        rest.take_while(|bits| *bits != 0).map(move |bits| self.start + i64::from(bits.trailing_zeros()))
    }

    /// Returns the number of the change at a position, given that of the delta row.
    pub fn number_at(self, position: i64, number: i64) -> i64 {
        number - ((position - self.start) << NUMBER_SHIFT)
    }
}

fn group_of(position: i64) -> i64 {
    position - position % BITMAP_ROWS
}

/// Returns the stored positions of the bitmaps that may cover any of these.
pub(super) fn bitmaps_for(positions: &RangeInclusive<i64>) -> RangeInclusive<i64> {
    !positions.end()..=!group_of(*positions.start())
}
