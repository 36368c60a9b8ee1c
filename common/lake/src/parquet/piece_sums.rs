//! A table with a checksum for each *piece* of a file, so that a lookup can verify a page without the rest of its block.
//!
//! The table lies between the offset index and the footer, where no other reader looks, and has four bytes in little-endian
//! order for each piece before it. The footer's entry `coldfront.pieces` has the offset of the table in 16 hexadecimal
//! digits, and a salt in 8. Each CRC-32 is stored XOR that salt, which depends on the content of the file. The table of
//! another file therefore matches nothing, and a damaged one only makes the reader fall back on the block's checksum.

use std::ops::Range;

use crc32fast::Hasher;
use memchr::memmem;
use parquet::file::metadata::{KeyValue, ParquetMetaData};

pub const PIECE_BYTES: u64 = 4096;
pub const SUM_BYTES: u64 = 4;
const KEY: &str = "coldfront.pieces";
const PLACEHOLDER: &str = "????????????????????????";

#[derive(Clone, Copy)]
pub struct Table {
    /// The last piece ends here.
    pub offset: u64,
    salt: u32,
}

impl Table {
    /// Returns the table of a file. Only the files that ColdFront has written with small pages have one.
    pub fn of(metadata: &ParquetMetaData) -> Option<Self> {
        let file = metadata.file_metadata();
        // Another writer may have copied the entry.
        file.created_by().filter(|writer| writer.starts_with("coldfront "))?;
        let entry = file.key_value_metadata()?.iter().find(|entry| entry.key == KEY)?;
        let (offset, salt) = entry.value.as_ref()?.split_at_checked(16)?;
        Some(Self { offset: u64::from_str_radix(offset, 16).ok()?, salt: u32::from_str_radix(salt, 16).ok()? })
    }

    pub fn bytes(&self) -> Range<u64> {
        self.offset..self.offset + SUM_BYTES * self.offset.div_ceil(PIECE_BYTES)
    }

    /// Returns what the table has for a piece with this content.
    pub fn sum(&self, piece: &[u8]) -> [u8; SUM_BYTES as usize] {
        (crc32fast::hash(piece) ^ self.salt).to_le_bytes()
    }
}

/// The checksums of the bytes that have been written so far.
#[derive(Clone, Default)]
pub(super) struct Pieces {
    crcs: Vec<u32>,
    length: u64,
}

impl Pieces {
    pub fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let filled = self.length % PIECE_BYTES;
            let (part, rest) = bytes.split_at(bytes.len().min((PIECE_BYTES - filled) as usize));
            let mut hasher = Hasher::new_with_initial(self.crcs.pop_if(|_| filled > 0).unwrap_or(0));
            hasher.update(part);
            self.crcs.push(hasher.finalize());
            self.length += part.len() as u64;
            bytes = rest;
        }
    }

    pub fn provisional_entry() -> KeyValue {
        KeyValue::new(KEY.to_owned(), PLACEHOLDER.to_owned())
    }

    /// Completes the provisional entry in an encoded footer, and returns the table.
    pub fn finish(&self, footer: &mut [u8]) -> Option<Vec<u8>> {
        let table = |salt: u32| Vec::from_iter(self.crcs.iter().flat_map(|crc| (crc ^ salt).to_le_bytes()));
        let (salt, key) = (crc32fast::hash(&table(0)), memmem::rfind(footer, KEY.as_bytes())?);
        let at = key + memmem::find(&footer[key..], PLACEHOLDER.as_bytes())?;
        footer[at..at + PLACEHOLDER.len()].copy_from_slice(format!("{:016x}{salt:08x}", self.length).as_bytes());
        Some(table(salt))
    }
}
