//! Re-encodes a column chunk of integers. Other writers store keys and timestamps as PLAIN, and a verbatim copy of these
//! columns would often make up most of the file.

use std::io::Write;
use std::sync::Arc;

use parquet::basic::{Encoding, Type};
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::column::writer::ColumnWriterImpl;
use parquet::data_type::DataType;
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::reader::ChunkReader;
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::file::writer::SerializedRowGroupWriter;

/// The number of values that are decoded at a time.
const BATCH: usize = 8192;

/// Whether a chunk holds one PLAIN integer for each row, and has no Bloom filter that re-encoding would lose.
pub fn is_plain_numbers(column: &ColumnChunkMetaData) -> bool {
    matches!(column.column_type(), Type::INT32 | Type::INT64)
        && column.column_descr().max_rep_level() == 0
        && column.dictionary_page_offset().is_none()
        && column.bloom_filter_offset().is_none()
        && column.encodings().any(|encoding| encoding == Encoding::PLAIN)
}

/// Writes a chunk that satisfies [`is_plain_numbers`] as the next column of `out`. `chunks` is addressed by file offsets.
pub fn recode<R: ChunkReader + 'static>(
    column: &ColumnChunkMetaData,
    rows: usize,
    chunks: &Arc<R>,
    out: &mut SerializedRowGroupWriter<'_, impl Write + Send>,
) -> Result<()> {
    let pages = SerializedPageReader::new(Arc::clone(chunks), column, rows, None)?;
    let Some(mut writer) = out.next_column()? else { return Ok(()) };
    let is_required = column.column_descr().max_def_level() == 0;
    match get_column_reader(column.column_descr_ptr(), Box::new(pages)) {
        ColumnReader::Int32ColumnReader(reader) => transfer(reader, writer.typed(), is_required)?,
        ColumnReader::Int64ColumnReader(reader) => transfer(reader, writer.typed(), is_required)?,
        _ => {}
    }
    writer.close()
}

/// A required column has no definition levels. Passing an empty list instead would write no rows.
fn transfer<T: DataType>(
    mut from: ColumnReaderImpl<T>,
    to: &mut ColumnWriterImpl<'_, T>,
    is_required: bool,
) -> Result<()> {
    let (mut values, mut levels) = (Vec::with_capacity(BATCH), Vec::with_capacity(BATCH));
    loop {
        values.clear();
        levels.clear();
        if from.read_records(BATCH, Some(&mut levels), None, &mut values)?.0 == 0 {
            return Ok(());
        }
        to.write_batch(&values, (!is_required).then_some(&levels), None)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use parquet::data_type::Int64Type;
    use parquet::file::properties::WriterProperties;
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::file::writer::SerializedFileWriter;
    use parquet::schema::parser::parse_message_type;

    const ROWS: usize = 20_000;

    fn properties(encoding: Encoding) -> Arc<WriterProperties> {
        Arc::new(WriterProperties::builder().set_dictionary_enabled(false).set_encoding(encoding).build())
    }

    #[test]
    fn values_and_nulls_are_preserved() {
        let schema = Arc::new(parse_message_type("message t { required int64 a; optional int64 b; }").unwrap());
        let numbers: Vec<i64> = (0..ROWS as i64).collect();
        let levels: Vec<i16> = numbers.iter().map(|n| i16::from(n % 3 != 0)).collect();
        let some: Vec<i64> = numbers.iter().copied().filter(|n| n % 3 != 0).collect();

        let mut plain =
            SerializedFileWriter::new(Vec::new(), Arc::clone(&schema), properties(Encoding::PLAIN)).unwrap();
        let mut group = plain.next_row_group().unwrap();
        for (values, levels) in [(&numbers, None), (&some, Some(levels.as_slice()))] {
            let mut column = group.next_column().unwrap().unwrap();
            column.typed::<Int64Type>().write_batch(values, levels, None).unwrap();
            column.close().unwrap();
        }
        group.close().unwrap();
        let plain = Arc::new(Bytes::from(plain.into_inner().unwrap()));

        let properties = properties(Encoding::DELTA_BINARY_PACKED);
        let mut recoded = SerializedFileWriter::new(Vec::new(), schema, properties).unwrap();
        let mut out = recoded.next_row_group().unwrap();
        let from = SerializedFileReader::new(plain.as_ref().clone()).unwrap();
        for column in from.metadata().row_group(0).columns() {
            assert!(is_plain_numbers(column));
            recode(column, ROWS, &plain, &mut out).unwrap();
        }
        out.close().unwrap();
        let recoded = Bytes::from(recoded.into_inner().unwrap());
        assert!(recoded.len() * 10 < plain.len(), "{} bytes became {}", plain.len(), recoded.len());

        let rows = |file: Bytes| -> Vec<String> {
            let file = SerializedFileReader::new(file).unwrap();
            file.get_row_iter(None).unwrap().map(|row| row.unwrap().to_string()).collect()
        };
        let (was, is) = (rows(plain.as_ref().clone()), rows(recoded));
        assert_eq!(was.len(), ROWS);
        assert_eq!(was, is);
    }
}
