//! CRC-32 checksums that cover every byte of a Parquet file. Parquet's own page checksums would not help, because DuckDB
//! ignores them and they do not cover the footer.
//!
//! The checksums are stored in the footer's key-value entry `coldfront.checksums`, which other readers ignore. Its
//! value consists of these parts, with all numbers in lower-case hexadecimal:
//!
//! | length | content |
//! |---|---|
//! | 8 per block | the CRC of each block of [`BLOCK_BYTES`]; the last block ends where the footer begins |
//! | 16 | the offset of the footer |
//! | 8 | the CRC of everything from that offset to the end of the file, except for these 8 characters |
//! | 17 | the marker `;coldfront-crc32;` |
//! | rest | the name of the file, without its directory |
//!
//! The entry is found by searching for the marker, not by parsing the footer, so damage to the footer's structure or
//! length cannot hide it. A flipped bit in the marker itself, or in the writer's name, turns verification off, but then
//! no byte that affects the rows has changed.

use std::io::Write;

use crc32fast::Hasher;
use memchr::memmem;
use parquet::file::metadata::KeyValue;

use crate::error::{LakeError, Result};

pub const BLOCK_BYTES: u64 = 256 * 1024;
/// The footer's `created_by`, which follows the entry.
pub const CREATED_BY: &str = concat!("coldfront ", env!("CARGO_PKG_VERSION"));

const WRITER_NAME: &[u8] = b"coldfront ";
const KEY: &str = "coldfront.checksums";
const MARKER: &str = ";coldfront-crc32;";
const CRC_DIGITS: usize = 8;
const OFFSET_DIGITS: usize = 16;
/// The footer is followed by its length and the magic number.
const TRAILER_BYTES: usize = 8;
/// Only three bytes per column follow the entry, so a tail of this length includes the marker even if the footer's
/// length is damaged.
const TAIL_MIN_BYTES: u64 = 64 * 1024;

/// The CRC of each aligned block of a file, including the blocks that hold the footer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checksums(Vec<u32>);

impl Checksums {
    /// Verifies the block that begins at `index * BLOCK_BYTES`. Only the last block of a file is shorter than that.
    pub fn verify(&self, url: &str, index: u64, block: &[u8]) -> Result<()> {
        match self.0.get(index as usize) == Some(&crc32fast::hash(block)) {
            true => Ok(()),
            false => Err(LakeError::damaged(
                url,
                format!("checksum mismatch in the block at offset {}", index * BLOCK_BYTES),
            )),
        }
    }

    /// Verifies consecutive blocks, the first of which has the index `first`.
    pub fn verify_blocks(&self, url: &str, first: u64, blocks: &[u8]) -> Result<()> {
        blocks.chunks(BLOCK_BYTES as usize).zip(first..).try_for_each(|(block, index)| self.verify(url, index, block))
    }
}

/// Returns how many bytes at the end of a file [`read`] needs, given at least the last eight.
pub fn tail_length(size: u64, tail: &[u8]) -> u64 {
    footer_offset(size, tail).map_or(0, |offset| size - offset).max(TAIL_MIN_BYTES).min(size)
}

/// Returns the offset of the footer according to the file's trailer.
fn footer_offset(size: u64, tail: &[u8]) -> Option<u64> {
    let length = u32::from_le_bytes(*tail.last_chunk::<TRAILER_BYTES>()?.first_chunk()?);
    size.checked_sub(u64::from(length) + TRAILER_BYTES as u64)
}

/// Verifies the footer and returns the checksums of a file, or `None` if it was written without them. `tail` is the end
/// of the file, and has at least [`tail_length`] bytes.
pub fn read(url: &str, size: u64, tail: &[u8]) -> Result<Option<Checksums>> {
    let Some(marker) = memmem::rfind(tail, MARKER.as_bytes()) else { return Ok(None) };
    let recorded = marker.checked_sub(CRC_DIGITS + OFFSET_DIGITS).and_then(|at| hex(&tail[at..at + OFFSET_DIGITS]));
    if let Some(checksums) = recorded.and_then(|offset| parse(size, tail, marker, offset)) {
        return Ok(Some(checksums));
    }
    // A tool that rewrites a file may copy the entry, and a column may hold a Parquet file. The entry belongs to this
    // file if ColdFront wrote the footer and either the name or the offset matches.
    let rest = &tail[marker + MARKER.len()..];
    let is_same_file = rest.starts_with(name(url).as_bytes()) || recorded == footer_offset(size, tail);
    match is_same_file && memmem::find(rest, WRITER_NAME).is_some() {
        true => Err(LakeError::damaged(url, "checksum mismatch in the footer")),
        false => Ok(None),
    }
}

/// Verifies a file that is entirely in memory.
pub fn verify_file(url: &str, file: &[u8]) -> Result<()> {
    let size = file.len() as u64;
    let tail = &file[(size - tail_length(size, file)) as usize..];
    read(url, size, tail)?.map_or(Ok(()), |checksums| checksums.verify_blocks(url, 0, file))
}

fn parse(size: u64, tail: &[u8], marker: usize, offset: u64) -> Option<Checksums> {
    let start = tail.len().checked_sub(usize::try_from(size.checked_sub(offset)?).ok()?)?;
    let (footer, crc_at) = (&tail[start..], marker.checked_sub(start + CRC_DIGITS)?);
    (hex(&footer[crc_at..crc_at + CRC_DIGITS])? == u64::from(footer_crc(footer, crc_at))).then_some(())?;
    let end = crc_at.checked_sub(OFFSET_DIGITS)?;
    let digits = &footer[end.checked_sub(offset.div_ceil(BLOCK_BYTES) as usize * CRC_DIGITS)?..end];
    let crcs = digits.chunks(CRC_DIGITS).map(|digits| hex(digits).map(|crc| crc as u32));
    let mut blocks = Blocks { crcs: crcs.collect::<Option<_>>()?, length: offset };
    blocks.update(footer);
    Some(Checksums(blocks.crcs))
}

fn footer_crc(footer: &[u8], crc_at: usize) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&footer[..crc_at]);
    hasher.update(&footer[crc_at + CRC_DIGITS..]);
    hasher.finalize()
}

fn hex(digits: &[u8]) -> Option<u64> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
    digits.iter().try_fold(0, |number, byte| Some(number << 4 | u64::from(digit(byte)?)))
}

fn name(url: &str) -> &str {
    url.rsplit('/').next().unwrap_or(url)
}

#[derive(Clone, Default)]
struct Blocks {
    crcs: Vec<u32>,
    length: u64,
}

impl Blocks {
    /// Returns the entry for a footer that follows these blocks, with a placeholder for the footer's own checksum.
    fn entry(&self, url: &str) -> String {
        let blocks: String = self.crcs.iter().map(|crc| format!("{crc:08x}")).collect();
        format!("{blocks}{:016x}00000000{MARKER}{}", self.length, name(url))
    }

    fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let filled = self.length % BLOCK_BYTES;
            let (part, rest) = bytes.split_at(bytes.len().min((BLOCK_BYTES - filled) as usize));
            let mut hasher = Hasher::new_with_initial(self.crcs.pop_if(|_| filled > 0).unwrap_or(0));
            hasher.update(part);
            self.crcs.push(hasher.finalize());
            self.length += part.len() as u64;
            bytes = rest;
        }
    }
}

/// Buffers the output of a Parquet writer and computes its checksums.
///
/// Flush the writer after its last row group, add [`Sink::entry`] to its metadata, finish it, and call [`Sink::seal`].
#[derive(Default)]
pub(crate) struct Sink {
    buffer: Vec<u8>,
    blocks: Blocks,
    /// The blocks up to the end of the last row group.
    data: Blocks,
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.blocks.update(bytes);
        self.buffer.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Sink {
    /// Takes the bytes that were written since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    pub fn length(&self) -> u64 {
        self.blocks.length
    }

    /// Returns a provisional entry for the footer.
    pub fn entry(&mut self, url: &str) -> KeyValue {
        self.data = self.blocks.clone();
        KeyValue::new(KEY.to_owned(), self.data.entry(url))
    }

    /// Extends the entry to the offset index, which the Parquet library writes in one step with the footer.
    fn cover_index(&mut self, url: &str, start: usize) -> Option<()> {
        let index = self.buffer.len().checked_sub((self.blocks.length - self.data.length) as usize)?..start;
        self.blocks = self.data.clone();
        self.blocks.update(self.buffer.get(index)?);
        let [old, new] = [&self.data, &self.blocks].map(|blocks| thrift_string(&blocks.entry(url)));
        let at = start + memmem::rfind(&self.buffer[start..], &old)?;
        self.buffer.splice(at..at + old.len(), new);
        let trailer = self.buffer.len() - TRAILER_BYTES;
        *self.buffer[trailer..].first_chunk_mut()? = u32::try_from(trailer - start).ok()?.to_le_bytes();
        self.blocks.update(&self.buffer[start..]);
        Some(())
    }

    /// Fills in the footer's checksum. Returns `None` if the result would not pass verification.
    pub fn seal(&mut self, url: &str) -> Option<()> {
        let start = footer_offset(self.buffer.len() as u64, &self.buffer)? as usize;
        self.cover_index(url, start)?;
        let footer = &mut self.buffer[start..];
        let crc_at = memmem::rfind(footer, MARKER.as_bytes())?.checked_sub(CRC_DIGITS)?;
        let crc = format!("{:08x}", footer_crc(footer, crc_at));
        footer[crc_at..crc_at + CRC_DIGITS].copy_from_slice(crc.as_bytes());
        read(url, self.blocks.length, footer).ok()?.map(drop)
    }
}

/// Encodes a string as Thrift's compact protocol does.
fn thrift_string(text: &str) -> Vec<u8> {
    let rests = std::iter::successors(Some(text.len()), |rest| (*rest >= 0x80).then_some(rest >> 7));
    rests.map(|rest| rest as u8 | if rest >= 0x80 { 0x80 } else { 0 }).chain(text.bytes()).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use parquet::arrow::ArrowWriter;
    use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
    use roaring::RoaringTreemap;

    use super::*;
    use crate::deletes::positions;

    const URL: &str = "s3://lake/data/a.parquet";

    fn file(rows: u64) -> Vec<u8> {
        let positions: RoaringTreemap = (0..rows).map(|row| row * 1000 + row * row % 997).collect();
        positions::encode(URL, &[("data.parquet", &positions)]).unwrap()
    }

    #[test]
    fn every_flipped_bit_is_detected_or_harmless() {
        let mut file = file(20);
        verify_file(URL, &file).unwrap();
        let (expected, mut undetected) = (positions::decode(URL, file.clone().into()).unwrap(), 0);
        for bit in 0..file.len() * 8 {
            file[bit / 8] ^= 1 << (bit % 8);
            if verify_file(URL, &file).is_ok() {
                undetected += 1;
                assert!(positions::decode(URL, file.clone().into()).ok().is_none_or(|rows| rows == expected));
            }
            file[bit / 8] ^= 1 << (bit % 8);
        }
        assert_eq!(undetected, (MARKER.len() + WRITER_NAME.len()) * 8);
    }

    #[test]
    fn each_block_of_a_renamed_file_is_verified() {
        let mut file = file(400_000);
        assert!(file.len() as u64 > 2 * BLOCK_BYTES);
        verify_file("b.parquet", &file).unwrap();
        for offset in [0, BLOCK_BYTES as usize - 1, BLOCK_BYTES as usize, file.len() - 1] {
            file[offset] ^= 1;
            assert!(verify_file("b.parquet", &file).unwrap_err().to_string().contains("b.parquet"));
            file[offset] ^= 1;
        }
    }

    #[test]
    fn an_offset_index_is_covered_although_it_adds_blocks() {
        for index_bytes in [1, BLOCK_BYTES, 20 * BLOCK_BYTES] {
            let mut sink = Sink::default();
            sink.write_all(b"data").unwrap();
            let footer = [thrift_string(&sink.entry(URL).value.unwrap()), CREATED_BY.into()].concat();
            let length = (footer.len() as u32).to_le_bytes();
            sink.write_all(&[&vec![7; index_bytes as usize][..], &footer, &length, b"PAR1"].concat()).unwrap();
            sink.seal(URL).unwrap();
            let mut file = sink.take();
            assert_eq!(footer_offset(sink.length(), &file), Some(4 + index_bytes));
            verify_file(URL, &file).unwrap();
            file[3 + index_bytes as usize] ^= 1;
            assert!(verify_file(URL, &file).is_err());
        }
    }

    #[test]
    fn an_entry_that_another_writer_copied_is_ignored() {
        let reader = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(file(20))).unwrap();
        let mut writer = ArrowWriter::try_new(Vec::new(), reader.schema().clone(), None).unwrap();
        writer.append_key_value_metadata(reader.metadata().file_metadata().key_value_metadata().unwrap()[0].clone());
        let copy = writer.into_inner().unwrap();
        assert_eq!(read(URL, copy.len() as u64, &copy).unwrap(), None);
    }
}
