//! The Bloom filters of unique runs, which the engine writes and backends read.
//!
//! A key has all its bits in one block, so a test costs one `pread`. The files are not mapped, because a SIGBUS in a backend
//! would restart the server.

use std::{fs::File, os::unix::fs::FileExt, path::PathBuf};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

pub const BLOCK_BYTES: usize = 512;
/// A checksum follows these bytes of a block.
const DATA_BYTES: usize = BLOCK_BYTES - 8;
/// The size of the filter of a run.
pub const BITS_PER_KEY: usize = 10;
const PROBES: usize = 7;

/// The place of a filter in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub path: PathBuf,
    pub offset: u64,
    /// Keys that follow each other with hardly a gap get no blocks, because their bounds say enough.
    pub blocks: u64,
    /// A random number that enters the checksums, so that no other file can pass for this one.
    pub identity: u64,
    /// The least and the greatest key.
    pub first: Vec<u8>,
    pub last: Vec<u8>,
}

pub fn hash(key: &[u8]) -> u64 {
    XxHash64::oneshot(0, key)
}

fn bits(hash: u64) -> impl Iterator<Item = (usize, u8)> {
    let states = std::iter::successors(Some(hash), |state| Some(state.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
    states
        .take(PROBES)
        .map(|state| (((state >> 32) * (8 * DATA_BYTES as u64)) >> 32) as usize)
        .map(|bit| (bit / 8, 1 << (bit % 8)))
}

fn checksum(identity: u64, number: u64, data: &[u8]) -> [u8; 8] {
    XxHash64::oneshot(identity.wrapping_add(number), data).to_le_bytes()
}

/// Returns the blocks of a filter for the keys with these [hashes](hash).
pub fn build(identity: u64, hashes: &[u64], bits_per_key: usize) -> Vec<u8> {
    let count = (hashes.len() * bits_per_key).div_ceil(8 * DATA_BYTES).max(1);
    let mut blocks = vec![[0; BLOCK_BYTES]; count];
    for hash in hashes {
        bits(*hash).for_each(|(byte, bit)| blocks[(hash % count as u64) as usize][byte] |= bit);
    }
    for (block, number) in blocks.iter_mut().zip(0..) {
        let (data, sum) = block.split_at_mut(DATA_BYTES);
        sum.copy_from_slice(&checksum(identity, number, data));
    }
    blocks.into_flattened()
}

/// Whether all blocks of a filter match their checksums.
pub fn is_intact(identity: u64, bytes: &[u8]) -> bool {
    let matches = |(block, number): (&[u8], u64)| {
        block.split_at_checked(DATA_BYTES).is_some_and(|(data, sum)| sum == checksum(identity, number, data))
    };
    bytes.chunks(BLOCK_BYTES).zip(0..).all(matches)
}

impl Filter {
    pub fn spans(&self, key: &[u8]) -> bool {
        (&self.first[..]..=&self.last[..]).contains(&key)
    }

    /// Whether the run may have any key that the filter [spans](Self::spans), so that there is nothing to read.
    pub fn is_dense(&self) -> bool {
        self.blocks == 0
    }

    /// Whether the run may have a key with this hash, or `None` if the file is unreadable or damaged.
    pub fn may_contain(&self, file: &File, hash: u64) -> Option<bool> {
        let (number, mut block) = (hash.checked_rem(self.blocks)?, [0; BLOCK_BYTES]);
        file.read_exact_at(&mut block, self.offset + number * BLOCK_BYTES as u64).ok()?;
        let (data, sum) = block.split_at(DATA_BYTES);
        (sum == checksum(self.identity, number, data)).then(|| bits(hash).all(|(byte, bit)| data[byte] & bit != 0))
    }
}
