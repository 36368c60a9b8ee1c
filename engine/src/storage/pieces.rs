//! Reads a few kilobytes of a local file without the rest of their block.
//!
//! A file has one checksum for each block, so a lookup would read a whole block for each column of each row once the table
//! has outgrown the cache. The first read of a block therefore leaves the checksums of its *pieces*, which take a thousandth
//! of its memory. The kernel caches the bytes.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use coldfront_lake::Result;
use coldfront_lake::parquet::checksum::{BLOCK_BYTES, Checksums};

use super::object::{Object, blocks_of};
use crate::cache::Key;

const PIECE_BYTES: u64 = 4096;
const PIECES: u64 = BLOCK_BYTES / PIECE_BYTES;

struct PieceSums(Vec<u32>);

impl Object {
    /// Like [`Self::read_bytes`], for a range whose neighbors will probably not be read.
    pub async fn read_page(&self, range: Range<u64>, checksums: Option<&Checksums>) -> Result<Bytes> {
        let is_short = range.end.saturating_sub(range.start) < BLOCK_BYTES;
        if !(is_short && checksums.is_some() && self.is_local()) || self.is_in_memory(blocks_of(&range)) {
            return self.read_bytes(range, checksums).await;
        }
        if let Some(bytes) = self.read_pieces(&range).await? {
            return Ok(bytes);
        }
        // This also reports the damage if a piece has not matched.
        let bytes = self.read_bytes(range.clone(), checksums).await?;
        for index in blocks_of(&range) {
            let verified = self.verified_block(index);
            let sums = verified.map(|block| block.chunks(PIECE_BYTES as usize).map(crc32fast::hash).collect());
            if let Some(sums) = sums {
                self.cache().add_parsed(self.sums_key(index), PieceSums(sums), PIECES as usize * size_of::<u32>());
            }
        }
        Ok(bytes)
    }

    fn sums_key(&self, block: u64) -> Key {
        self.pieces_key.get_or_init(|| self.key.child("pieces")).block(block)
    }

    /// Returns `None` unless the checksums of the range are known, and match.
    async fn read_pieces(&self, range: &Range<u64>) -> Result<Option<Bytes>> {
        let (blocks, first) = (blocks_of(range), range.start / PIECE_BYTES);
        let known = blocks.clone().map(|index| self.cache().parsed::<PieceSums>(self.sums_key(index)));
        let Some(known) = known.collect::<Option<Vec<Arc<_>>>>() else { return Ok(None) };
        let bytes = self.request(Some(first * PIECE_BYTES..range.end.next_multiple_of(PIECE_BYTES))).await?;
        let is_intact = bytes.chunks(PIECE_BYTES as usize).zip(first..).all(|(piece, number)| {
            let sums = &known[(number / PIECES - blocks.start) as usize].0;
            sums.get((number % PIECES) as usize) == Some(&crc32fast::hash(piece))
        });
        let wanted = (range.start - first * PIECE_BYTES) as usize..(range.end - first * PIECE_BYTES) as usize;
        Ok((is_intact && wanted.end <= bytes.len()).then(|| bytes.slice(wanted)))
    }
}
