//! The requests with which COPY reads and writes files.
//!
//! A *job* belongs to one COPY statement. It has the number of an input, so a rollback ends it together with that input.

use serde::{Deserialize, Serialize};

use crate::frame::Lake;
use crate::ident::TableRef;
use crate::landmark::Landmark;
use crate::types::ColumnType;

/// The URL schemes of object stores.
pub const SCHEMES: &[&str] = &["s3", "s3a", "s3n", "gs", "gcs", "az", "azure", "abfs", "abfss", "wasb", "wasbs"];
/// The characters that make a path a pattern.
pub const WILDCARDS: [char; 3] = ['*', '?', '['];

/// The payload of [`crate::frame::Kind::Files`].
#[derive(Serialize, Deserialize)]
pub struct Request {
    pub job: u64,
    pub step: Step,
}

/// Unless it says otherwise, a step has the response `Done` with JSON null.
#[derive(Serialize, Deserialize)]
pub enum Step {
    /// Starts a job that reads files. Without a path, the job's input has the content of one file, in a binary column.
    Open(Place),
    /// The response has a JSON [`Description`].
    Describe(Format),
    /// The response has the JSON number of rows, or null if the rows must pass through PostgreSQL.
    Load(Load),
    /// Begins to convert the files to a stream that PostgreSQL's COPY can read.
    Convert {
        format: Format,
        columns: Columns,
    },
    /// Starts a job that writes its input to a file. Without a path, [`Step::Next`] returns the file.
    Create {
        place: Place,
        content: Content,
        compression: Compression,
    },
    /// Reports a failure to write the file. If the input has ended, it waits until the file is complete.
    Await,
    /// The response is `Batch` with an encoded [`Chunk`], or `End`.
    Next,
    Close,
    /// Works on the location of published tables. The response depends on the action.
    Publish(Box<crate::publishing::Request>),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Place {
    /// A URL or an absolute path. One that is read may have wildcards.
    pub path: Option<String>,
    /// What the backend finds where a local path leads.
    #[serde(default)]
    pub landmarks: Vec<Landmark>,
    /// The credentials, which the lake of a session lacks if its warehouse is a directory.
    pub lake: Lake,
    /// Whether the files of Iceberg tables may be read. They are never written.
    pub may_read_tables: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Format {
    Parquet,
    Json,
    /// CSV by PostgreSQL's rules.
    Csv(Dialect),
    /// CSV as other programs write it, which only `load_from` and `definition_from` read.
    Sheet(Sheet),
}

/// What the user has said about a file. The engine recognizes the rest.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sheet {
    pub delimiter: Option<u8>,
    pub quoting: Option<Quoting>,
    pub has_header: Option<bool>,
    pub null: Option<String>,
    pub encoding: Option<String>,
    pub skipped: Skipped,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quoting {
    None,
    With { quote: u8, escape: u8 },
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dialect {
    pub delimiter: Option<u8>,
    pub quote: u8,
    pub escape: u8,
    pub has_header: bool,
    pub skipped: Skipped,
}

/// The parts of a CSV file that are not data.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    /// The number of records at the beginning of each file, such as a title.
    pub lines: Option<u32>,
    pub blank_lines: Option<bool>,
    /// The spaces that follow a delimiter.
    pub spaces: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compression {
    None,
    Snappy,
    Gzip,
    Zstd,
}

#[derive(Serialize, Deserialize)]
pub enum Content {
    /// The input has one binary column, whose values are the consecutive parts of the file.
    Bytes,
    /// The input has columns with these names and Iceberg types.
    Parquet(Vec<(String, serde_json::Value)>),
}

/// The columns that a COPY fills, which are found in the files by name.
#[derive(Clone, Serialize, Deserialize)]
pub struct Columns {
    pub wanted: Vec<Column>,
    /// The statement names its columns. A Parquet file must then have all of them, and any file may have others.
    pub are_listed: bool,
    /// The table's generated columns, whose values in a file are ignored.
    pub generated: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub shape: Shape,
    pub has_default: bool,
}

/// What the text of a value must look like for the input function of a PostgreSQL type.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    Json,
    Bytea,
    Uuid,
    Interval,
    Integer,
    /// Another number, a boolean, a date or a time.
    Scalar,
    Array(Box<Shape>),
    Record(Vec<(String, Shape)>),
    Other,
}

/// Writes the rows of Parquet files to staged data files, as [`crate::write::Stage`] does for an input.
#[derive(Serialize, Deserialize)]
pub struct Load {
    pub table: TableRef,
    pub input: u64,
    pub columns: Columns,
    /// One rule for each of the wanted columns.
    pub rules: Vec<Rule>,
    /// Files with fewer rows than this are not loaded.
    pub min_rows: u64,
    /// The stamp for the data files that the transaction writes from now on.
    #[serde(default)]
    pub stamp: Option<crate::file_stamp::Stamp>,
}

/// The values that PostgreSQL accepts in a column without changing them.
#[derive(Serialize, Deserialize)]
pub struct Rule {
    /// The name of the column in the Iceberg table.
    pub name: String,
    pub ty: ColumnType,
    pub max_characters: Option<usize>,
    pub is_required: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Description {
    /// The names of the columns and of their PostgreSQL types.
    pub columns: Vec<(String, String)>,
    /// The quoting of a [`Sheet`], which only all of its rows can decide.
    pub quoting: Option<Quoting>,
    /// What the user should know about the files, each with a hint.
    pub notices: Vec<(String, String)>,
    /// The positions of the columns in which a point may either precede decimals or separate thousands.
    pub may_be_grouped: Vec<usize>,
}

/// A part of a stream of bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub start: Option<FileStart>,
    pub bytes: Vec<u8>,
    /// For each run of blank lines that was left out, the lines that PostgreSQL has counted before it, and its length.
    pub gaps: Vec<(u64, u64)>,
}

/// Tells that a chunk has the first rows of a file.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStart {
    pub name: String,
    /// The number of lines that PostgreSQL has counted before this file.
    pub lines_before: u64,
    /// The number of leading lines of the file that are not in the stream.
    pub lines_omitted: u64,
}

impl Chunk {
    /// Compact JSON has no line break, so the last one separates the bytes from the start.
    pub fn encode(mut self) -> Vec<u8> {
        self.bytes.push(b'\n');
        self.bytes.extend(serde_json::to_vec(&(self.start, self.gaps)).expect("protocol types always serialize"));
        self.bytes
    }

    pub fn decode(mut bytes: Vec<u8>) -> Option<Self> {
        let end = bytes.iter().rposition(|byte| *byte == b'\n')?;
        let (start, gaps) = serde_json::from_slice(&bytes[end + 1..]).ok()?;
        bytes.truncate(end);
        Some(Self { start, bytes, gaps })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_keeps_line_breaks_in_its_bytes_and_its_name() {
        let start = FileStart { name: "a\nb".into(), lines_before: 3, lines_omitted: 1 };
        let chunk = Chunk { start: Some(start), bytes: b"x\n\n".to_vec(), gaps: vec![(4, 2)] };
        let decoded = Chunk::decode(chunk.encode()).unwrap();
        assert_eq!(decoded.gaps, [(4, 2)]);
        assert_eq!((decoded.start.unwrap().name.as_str(), decoded.bytes.as_slice()), ("a\nb", b"x\n\n".as_slice()));
    }
}
