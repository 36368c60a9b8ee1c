//! A temporary file for rows whose partition does not yet have enough of them for a row group. The file has no name, so
//! it disappears with the process.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use arrow_array::RecordBatch;
use arrow_ipc::reader::StreamReader;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, SchemaRef};
use arrow_select::concat::concat_batches;

pub struct Spill {
    file: File,
    length: u64,
}

impl Spill {
    pub fn create(directory: &Path) -> Result<Self, ArrowError> {
        std::fs::create_dir_all(directory)?;
        Ok(Self { file: tempfile::tempfile_in(directory)?, length: 0 })
    }

    /// Appends rows, and returns the range from which to read them back.
    pub fn write(&mut self, schema: &SchemaRef, batches: &[RecordBatch]) -> Result<Range<u64>, ArrowError> {
        let mut stream = StreamWriter::try_new(Vec::new(), schema)?;
        stream.write(&concat_batches(schema, batches)?)?;
        let (bytes, start) = (stream.into_inner()?, self.length);
        self.file.write_all_at(&bytes, start)?;
        self.length += bytes.len() as u64;
        Ok(start..self.length)
    }

    pub fn read(&self, range: Range<u64>) -> Result<Vec<RecordBatch>, ArrowError> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.file.read_exact_at(&mut bytes, range.start)?;
        StreamReader::try_new(bytes.as_slice(), None)?.collect()
    }
}
