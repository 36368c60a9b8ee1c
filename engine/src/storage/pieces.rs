//! Reads a few kilobytes of a file without the rest of their block.
//!
//! A file's checksums cover whole blocks, so a lookup would read a block for each column of each row. Files with small pages
//! therefore also have [the checksums of their pieces](piece_sums). For any other local file, the first read of a block
//! leaves those checksums in the cache, where they take a thousandth of its memory. The kernel caches the bytes.
//!
//! The pieces of a remote file are read from its blocks in the disk cache in the same way. Those that it lacks are requested,
//! and cached apart from their blocks.
//!
//! A piece that does not match is read again with its block, whose checksum decides whether the file is damaged.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use coldfront_lake::Result;
use coldfront_lake::parquet::checksum::BLOCK_BYTES;
use coldfront_lake::parquet::piece_sums::{self, PIECE_BYTES, SUM_BYTES};
use futures::future::{try_join, try_join_all};

use super::Footer;
use super::object::{Object, blocks_of};
use crate::cache::Key;

const PIECES: u64 = BLOCK_BYTES / PIECE_BYTES;
/// The stored checksums are read and cached in sections of this many, which cover 8 MiB.
const SECTION_PIECES: u64 = 2048;
/// Ranges of a remote file share a request if they are at most this far apart.
const REMOTE_GAP_BYTES: u64 = 2 * PIECE_BYTES;
/// A remote block is read as a whole once this many earlier reads have wanted parts of it, or if one read would need more
/// than this many requests for it. Each request costs far more time than its bytes.
const VISITS_MAX: u8 = 4;
const BLOCK_REQUESTS_MAX: usize = 8;

struct LearnedSums(Vec<u32>);
struct StoredSums(Vec<u8>);

/// Joins the ranges that are close to each other. The result is in order.
fn spans_of(ranges: &[Range<u64>], gap: u64) -> Vec<Range<u64>> {
    let mut spans = ranges.to_vec();
    spans.sort_unstable_by_key(|range| range.start);
    spans.dedup_by(|next, last| {
        let is_near = next.start <= last.end + gap;
        last.end = if is_near { last.end.max(next.end) } else { last.end };
        is_near
    });
    spans
}

fn pieces_of(range: &Range<u64>) -> Range<u64> {
    range.start / PIECE_BYTES..range.end.div_ceil(PIECE_BYTES)
}

/// Returns the part of some consecutive pieces that was asked for.
fn trim(pieces: &Bytes, range: &Range<u64>) -> Option<Bytes> {
    let start = (range.start % PIECE_BYTES) as usize;
    let end = start + (range.end - range.start) as usize;
    (end <= pieces.len()).then(|| pieces.slice(start..end))
}

impl Footer {
    /// Records a read of a remote file, and returns for each of its spans whether to read whole blocks.
    fn visit(&self, spans: &[Range<u64>]) -> Vec<bool> {
        let mut requests: HashMap<u64, usize> = HashMap::new();
        spans.iter().for_each(|span| *requests.entry(span.start / BLOCK_BYTES).or_default() += 1);
        requests.retain(|block, requests| {
            let Some(visits) = self.visits.get(*block as usize) else { return true };
            let is_popular = visits.fetch_add(1, Relaxed) >= VISITS_MAX || *requests > BLOCK_REQUESTS_MAX;
            if is_popular {
                visits.store(0, Relaxed);
            }
            is_popular
        });
        let is_long = |span: &Range<u64>| span.end - span.start >= BLOCK_BYTES;
        spans.iter().map(|span| is_long(span) || requests.contains_key(&(span.start / BLOCK_BYTES))).collect()
    }
}

/// Where the pieces of a range may come from.
#[derive(Clone, Copy, PartialEq)]
enum Reach {
    Cache,
    File,
}

/// Cuts ranges out of the spans that contain them.
fn parts_of(ranges: &[Range<u64>], spans: &[Range<u64>], read: &[Bytes]) -> Vec<Bytes> {
    let part = |range: &Range<u64>| {
        let at = spans.partition_point(|span| span.start <= range.start) - 1;
        read[at].slice((range.start - spans[at].start) as usize..(range.end - spans[at].start) as usize)
    };
    ranges.iter().map(part).collect()
}

impl Object {
    /// Reads and verifies some ranges whose neighbors will probably not be read. All requests are sent at once.
    pub async fn read_ranges(&self, ranges: &[Range<u64>], footer: &Footer) -> Result<Vec<Bytes>> {
        if let Some(read) = self.read_nearby_ranges(ranges, footer).await? {
            return Ok(read);
        }
        let spans = spans_of(ranges, REMOTE_GAP_BYTES);
        let reads = spans.iter().zip(footer.visit(&spans));
        let reads = reads.map(|(span, wants_blocks)| self.read_remote(span.clone(), footer, wants_blocks));
        Ok(parts_of(ranges, &spans, &try_join_all(reads).await?))
    }

    /// Like [`Self::read_ranges`], but returns `None` instead of sending a request for a remote file.
    pub async fn read_nearby_ranges(&self, ranges: &[Range<u64>], footer: &Footer) -> Result<Option<Vec<Bytes>>> {
        let spans = spans_of(ranges, 0);
        // A read from the disk does not wait for anything that another could overlap.
        let mut read = Vec::with_capacity(spans.len());
        for span in &spans {
            if self.is_local() {
                read.push(self.read_local(span.clone(), footer).await?);
            } else if let Some(bytes) = self.read_cached(span, footer, Reach::Cache).await? {
                read.push(bytes);
            } else {
                return Ok(None);
            }
        }
        Ok(Some(parts_of(ranges, &spans, &read)))
    }

    async fn read_local(&self, range: Range<u64>, footer: &Footer) -> Result<Bytes> {
        let checksums = footer.checksums.as_ref();
        if checksums.is_none() || self.is_in_memory(blocks_of(&range)) {
            return self.read_shared(range, checksums).await;
        }
        let may_learn = footer.pieces.is_none() && range.end - range.start < BLOCK_BYTES;
        let verified = match &footer.pieces {
            Some(table) => self.read_with_table(&range, footer, table, Reach::File).await?,
            None if may_learn => self.read_with_learned(&range, footer).await?,
            None => None,
        };
        if let Some(bytes) = verified {
            return Ok(bytes);
        }
        let bytes = self.read_shared(range.clone(), checksums).await?;
        for index in blocks_of(&range).filter(|_| may_learn) {
            let verified = self.verified_block(index);
            let sums = verified.map(|block| block.chunks(PIECE_BYTES as usize).map(crc32fast::hash).collect());
            if let Some(sums) = sums {
                self.cache().add_parsed(footer.sums_key.block(index), LearnedSums(sums), (PIECES * SUM_BYTES) as usize);
            }
        }
        Ok(bytes)
    }

    async fn read_remote(&self, range: Range<u64>, footer: &Footer, wants_blocks: bool) -> Result<Bytes> {
        match self.read_cached(&range, footer, if wants_blocks { Reach::Cache } else { Reach::File }).await? {
            Some(bytes) => Ok(bytes),
            None => self.read_shared(range, footer.checksums.as_ref()).await,
        }
    }

    /// Reads a range of a remote file without loading a block. Returns `None` if that is not possible.
    async fn read_cached(&self, range: &Range<u64>, footer: &Footer, reach: Reach) -> Result<Option<Bytes>> {
        match (self.read_at_once(range.clone()), &footer.pieces) {
            (None, Some(table)) => self.read_with_table(range, footer, table, reach).await,
            (bytes, _) => Ok(bytes),
        }
    }

    /// Returns `None` unless the checksums of the range are known, and match.
    async fn read_with_learned(&self, range: &Range<u64>, footer: &Footer) -> Result<Option<Bytes>> {
        let (blocks, pieces) = (blocks_of(range), pieces_of(range));
        let known = blocks.clone().map(|index| self.cache().parsed::<LearnedSums>(footer.sums_key.block(index)));
        let Some(known) = known.collect::<Option<Vec<Arc<_>>>>() else { return Ok(None) };
        let bytes = self.request_part(pieces.start * PIECE_BYTES..pieces.end * PIECE_BYTES).await?;
        let is_intact = bytes.chunks(PIECE_BYTES as usize).zip(pieces).all(|(piece, number)| {
            let sums = &known[(number / PIECES - blocks.start) as usize].0;
            sums.get((number % PIECES) as usize) == Some(&crc32fast::hash(piece))
        });
        Ok(trim(&bytes, range).filter(|_| is_intact))
    }

    /// Returns `None` if a piece does not match, or is beyond the reach.
    async fn read_with_table(
        &self,
        range: &Range<u64>,
        footer: &Footer,
        table: &piece_sums::Table,
        reach: Reach,
    ) -> Result<Option<Bytes>> {
        if range.is_empty() || range.end > table.offset {
            return Ok(None);
        }
        let pieces = pieces_of(range);
        let wanted = pieces.start * PIECE_BYTES..table.offset.min(pieces.end * PIECE_BYTES);
        let key = || footer.version.child(format!("{wanted:?}"));
        let sections = pieces.start / SECTION_PIECES..pieces.end.div_ceil(SECTION_PIECES);
        let sums = || try_join_all(sections.clone().map(|section| self.stored_sums(footer, table, section, reach)));
        let (bytes, sums) = match self.cached_part(&wanted, key).await {
            Some(bytes) => (bytes, sums().await?),
            None if reach == Reach::File => try_join(self.fetch_part(wanted.clone(), key), sums()).await?,
            None => return Ok(None),
        };
        let Some(sums) = sums.into_iter().collect::<Option<Vec<_>>>() else { return Ok(None) };
        let is_intact = bytes.chunks(PIECE_BYTES as usize).zip(pieces).all(|(piece, number)| {
            let (stored, _) = sums[(number / SECTION_PIECES - sections.start) as usize].0.as_chunks();
            stored.get((number % SECTION_PIECES) as usize) == Some(&table.sum(piece))
        });
        let verified = trim(&bytes, range).filter(|_| is_intact);
        if verified.is_none() {
            // The damage would otherwise outlast the repair of the file. The checksums may have come from damaged blocks.
            let keys = sections.map(|section| footer.sums_key.block(section)).chain([key()]);
            let blocks = blocks_of(&table.bytes()).map(|index| self.key.block(index));
            keys.chain(blocks).for_each(|key| self.cache().remove(key));
        }
        Ok(verified)
    }

    /// Returns `None` if the section is beyond the reach.
    async fn stored_sums(
        &self,
        footer: &Footer,
        table: &piece_sums::Table,
        section: u64,
        reach: Reach,
    ) -> Result<Option<Arc<StoredSums>>> {
        let (key, start) = (footer.sums_key.block(section), table.offset + section * SECTION_PIECES * SUM_BYTES);
        if let Some(sums) = self.cache().parsed(key) {
            return Ok(Some(sums));
        }
        let range = start..table.bytes().end.min(start + SECTION_PIECES * SUM_BYTES);
        if let Some(bytes) = self.cached_part(&range, || key).await {
            return Ok(Some(self.cache().add_parsed(key, StoredSums(bytes.to_vec()), bytes.len())));
        }
        let load = async {
            let bytes = self.fetch_part(range, || key).await?;
            Ok((StoredSums(bytes.to_vec()), bytes.len()))
        };
        if reach == Reach::File { self.cache().get_or_parse(key, load).await.map(Some) } else { Ok(None) }
    }

    /// Returns the unverified bytes of a remote file from its cached blocks, or from an entry of their own.
    async fn cached_part(&self, range: &Range<u64>, key: impl Fn() -> Key) -> Option<Bytes> {
        if self.is_local() {
            return None;
        }
        let bytes = match self.part_of_blocks(range) {
            Some(bytes) => bytes,
            None => self.cache().disk.get(key()).await?,
        };
        self.count_part_hits("disk", 1);
        Some(bytes)
    }

    fn part_of_blocks(&self, range: &Range<u64>) -> Option<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        for index in blocks_of(range) {
            let (start, end) = (range.start.max(index * BLOCK_BYTES), range.end.min((index + 1) * BLOCK_BYTES));
            let (key, offset) = (self.key.block(index), start % BLOCK_BYTES);
            let output = &mut bytes[(start - range.start) as usize..(end - range.start) as usize];
            if !self.cache().disk.read_part(key, offset, output) {
                // The disk cache may be disabled, or may not have written the block yet.
                output.copy_from_slice(self.cache().block(key)?.bytes.get(offset as usize..)?.get(..output.len())?);
            }
        }
        Some(bytes.into())
    }

    /// Reads a range from the file. The disk cache keeps it if the file is remote.
    async fn fetch_part(&self, range: Range<u64>, key: impl Fn() -> Key) -> Result<Bytes> {
        let bytes = self.request_part(range).await?;
        if !self.is_local() {
            self.cache().disk.add(key(), Bytes::copy_from_slice(&bytes)).await;
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_ranges_are_joined() {
        assert_eq!(spans_of(&[50..60, 0..10, 12..20, 2..4, 23..30], 2), [0..20, 23..30, 50..60]);
    }

    #[test]
    fn a_block_is_read_whole_if_it_is_wanted_often_or_in_many_places() {
        let footer = Footer { visits: Vec::from_iter((0..2).map(|_| 0.into())), ..Footer::default() };
        let places = |block: u64, count: u64| {
            Vec::from_iter((0..count).map(|at| block * BLOCK_BYTES + at * 20_000).map(|start| start..start + 100))
        };
        let visits = Vec::from_iter((0..6).map(|_| footer.visit(&places(0, 8))[7]));
        assert_eq!(visits, [false, false, false, false, true, false]);
        assert_eq!(footer.visit(&[places(0, 1), places(1, 9)].concat()), [&[false][..], &[true; 9]].concat());
    }
}
