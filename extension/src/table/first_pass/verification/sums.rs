//! The state of a verification, which is stored in the table [`SUMS`](crate::table::first_pass::relations::SUMS).

use std::{
    collections::BTreeMap,
    iter,
    ops::{Add, AddAssign, RangeInclusive, SubAssign},
};

use coldfront_core::index::seek::{decode, encode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::Result,
    pg::{
        handles::{Field, Rel, Snapshot},
        internals,
    },
    table::first_pass::relations::{self, inconsistent},
};

/// The key of the row with the [`Tally`]. Those of blocks are not negative.
const TALLY_KEY: i64 = -1;

/// The open relations of a step.
#[derive(Clone, Copy)]
pub struct Step<'a> {
    pub table: Rel<'a>,
    pub new_heap: Rel<'a>,
    pub sums: Rel<'a>,
    pub snapshot: Snapshot<'a>,
}

/// The number of some rows, and the sum of their hashes. Neither depends on the order or the place of the rows.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sum {
    pub rows: i64,
    hashes: u64,
}

impl Sum {
    pub fn of_row(hash: u64) -> Self {
        Self { rows: 1, hashes: hash }
    }
}

impl Add for Sum {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { rows: self.rows + other.rows, hashes: self.hashes.wrapping_add(other.hashes) }
    }
}

impl AddAssign for Sum {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Sum {
    fn sub_assign(&mut self, other: Self) {
        *self = Self { rows: self.rows - other.rows, hashes: self.hashes.wrapping_sub(other.hashes) };
    }
}

impl iter::Sum for Sum {
    fn sum<I: Iterator<Item = Self>>(sums: I) -> Self {
        sums.fold(Self::default(), Add::add)
    }
}

/// Zero for the table or one for the new heap, and a block number.
pub type Block = (usize, u32);

#[derive(Default, Serialize, Deserialize)]
pub struct Tally {
    /// The cutoff below which all rows of [`Self::files`] were found to lie.
    pub cutoff: String,
    /// The sum of each data file that has been read, by the hash of its name.
    pub files: BTreeMap<u64, Sum>,
    /// The total of the stored sums of each heap's blocks.
    pub heaps: [Sum; 2],
    /// The first block that has not been read. There is none once this names a third heap.
    pub next_block: Block,
    /// The blocks that have changed before this position in the WAL have been read since, or are in [`Self::outdated`].
    pub wal_position: Option<u64>,
    /// The blocks to read again, and a transaction whose end that has to wait for.
    pub outdated: BTreeMap<Block, Option<u32>>,
}

impl Tally {
    /// Removes the stored tally, and returns it.
    pub fn take(step: Step<'_>) -> Result<Self> {
        Ok(take(step, TALLY_KEY..=TALLY_KEY)?.pop().unwrap_or_default())
    }

    pub fn store(&self, step: Step<'_>) {
        store(step, TALLY_KEY, self);
    }

    /// Replaces the sums of a range of blocks. Those for which `sums` has none become empty.
    pub fn replace(&mut self, step: Step<'_>, heap: usize, blocks: RangeInclusive<u32>, sums: &[Sum]) -> Result<()> {
        let key = |block: u32| (heap as i64) << 32 | i64::from(block);
        self.heaps[heap] -= take::<Sum>(step, key(*blocks.start())..=key(*blocks.end()))?.into_iter().sum();
        for (sum, block) in sums.iter().zip(blocks).filter(|(sum, _)| sum.rows > 0) {
            self.heaps[heap] += *sum;
            store(step, key(block), sum);
        }
        Ok(())
    }
}

fn take<T: DeserializeOwned>(step: Step<'_>, keys: RangeInclusive<i64>) -> Result<Vec<T>> {
    let mut found = Vec::new();
    relations::scan(step.sums, keys, step.snapshot, |tuple| {
        let value = tuple.bytes(2).and_then(|bytes| Some(decode(bytes).ok()?.0));
        found.push(value.filter(|_| internals::delete_moved(step.sums, tuple.tid())));
        true
    });
    found.into_iter().collect::<Option<_>>().ok_or_else(|| inconsistent(step.table.oid(), "its checksums have changed"))
}

fn store(step: Step<'_>, key: i64, value: &impl Serialize) {
    relations::insert(step.sums, &[Field::number(key), Field::Bytes(&encode(value))]);
}
