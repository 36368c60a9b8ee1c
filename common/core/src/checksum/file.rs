//! Reads a local file in parts, and returns only bytes that it has verified.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::parquet::{self, BLOCK_BYTES, Checksums};
use super::{Damage, Format, Proof};

/// The size of the parts in which [`Verified::read_all`] reads.
const PART_BYTES: u64 = 4 * BLOCK_BYTES;
/// No manifest or metadata file is this large, but an Avro data file of another program can be.
const WHOLE_MAX_BYTES: u64 = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Damaged(#[from] Damage),
}

pub struct Verified {
    file: File,
    url: String,
    pub size: u64,
    /// For a Parquet file, this holds only once all parts have been read.
    pub proof: Proof,
    content: Content,
}

enum Content {
    /// The file has been read and verified as a whole.
    Whole(Vec<u8>),
    Blocks(Checksums),
    Unchecked,
}

impl Verified {
    /// Opens `path` as the file `url`, of which it may be a copy with another name.
    pub fn open(path: &Path, url: &str) -> Result<Self, Error> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        let tail = |length: u64| {
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, size - length).map(|()| bytes)
        };
        let (proof, content) = match Format::of(url) {
            Format::Parquet if size > PART_BYTES => {
                let tail = tail(parquet::tail_length(size, &tail(parquet::TRAILER_BYTES as u64)?))?;
                match parquet::read(url, size, &tail)? {
                    Some(checksums) => (checksums.proof, Content::Blocks(checksums)),
                    None => parquet::require_magic(url, &tail).map(|()| (Proof::Absent, Content::Unchecked))?,
                }
            }
            format if format != Format::Other && size <= WHOLE_MAX_BYTES => {
                let whole = tail(size)?;
                (super::verify(url, &whole)?, Content::Whole(whole))
            }
            _ => (Proof::Absent, Content::Unchecked),
        };
        Ok(Self { file, url: url.to_owned(), size, proof, content })
    }

    /// Reads a part, which must begin at a multiple of [`BLOCK_BYTES`], and end at another one or with the file.
    pub fn read(&self, offset: u64, part: &mut [u8]) -> Result<(), Error> {
        match &self.content {
            Content::Whole(whole) => part.copy_from_slice(&whole[offset as usize..][..part.len()]),
            Content::Unchecked => self.file.read_exact_at(part, offset)?,
            Content::Blocks(checksums) => {
                self.file.read_exact_at(part, offset)?;
                checksums.verify_blocks(&self.url, offset / BLOCK_BYTES, part)?;
            }
        }
        Ok(())
    }

    /// Passes all parts to `take`.
    pub fn read_all(&self, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> Result<Proof, Error> {
        let mut buffer = vec![0; self.size.min(PART_BYTES) as usize];
        for offset in (0..self.size).step_by(PART_BYTES as usize) {
            let part = &mut buffer[..(self.size - offset).min(PART_BYTES) as usize];
            self.read(offset, part)?;
            take(part)?;
        }
        Ok(self.proof)
    }
}

/// Verifies all of a local file.
pub fn verify(path: &Path) -> Result<Proof, Error> {
    Verified::open(path, &path.to_string_lossy())?.read_all(|_| Ok(()))
}
