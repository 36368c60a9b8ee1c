//! The direct reader returns what Arrow's reader returns, for random columns in every form that it accepts.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow_array::{
    ArrayRef, BooleanArray, Decimal128Array, FixedSizeBinaryArray, Float32Array, Float64Array, Int32Array, Int64Array,
    LargeBinaryArray, RecordBatch, StringArray,
};
use bytes::Bytes;
use coldfront_lake::parquet::direct::{self, Column, Page};
use coldfront_lake::parquet::pages::Pages;
use fastrand::Rng;
use iceberg::arrow::type_to_arrow_type;
use iceberg::spec::NestedField;
use parquet::arrow::{ArrowWriter, parquet_to_arrow_schema};
use parquet::basic::{Compression, Encoding};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::page_index::offset_index::PageLocation;
use parquet::file::properties::{WriterProperties, WriterVersion};

use super::*;
use crate::index::source::schema::Field;
use crate::index::source::values::Cells;

const fn decimal(precision: u32) -> P {
    P::Decimal { precision, scale: 2 }
}

/// The type of a file's column, and the type that the table has now.
const TYPES: [(P, P); 21] = [
    (P::Boolean, P::Boolean),
    (P::Int, P::Int),
    (P::Int, P::Long),
    (P::Long, P::Long),
    (P::Float, P::Float),
    (P::Float, P::Double),
    (P::Double, P::Double),
    (P::Date, P::Date),
    (P::Time, P::Time),
    (P::Timestamp, P::Timestamp),
    (P::Timestamp, P::Timestamptz),
    (P::Timestamptz, P::Timestamptz),
    (decimal(9), decimal(9)),
    (decimal(9), decimal(30)),
    (decimal(18), decimal(18)),
    (decimal(21), decimal(21)),
    (decimal(38), decimal(38)),
    (P::String, P::String),
    (P::Binary, P::Binary),
    (P::Uuid, P::Uuid),
    (P::Fixed(3), P::Fixed(3)),
];

/// Returns numbers that are constant, ascending, few, extreme or random, with no, some, long runs of or only NULLs.
fn numbers(rng: &mut Rng, rows: usize, is_optional: bool) -> Vec<Option<i64>> {
    let (shape, nulls, bits, mut last) = (rng.u8(..6), rng.u8(..5), rng.u32(..64), rng.i64(..));
    let number = |row: usize| {
        last = match shape {
            0 if rng.u8(..50) > 0 => last,
            1 => last.wrapping_add(1),
            2 => last.wrapping_add(rng.i64(..) >> bits),
            3 => [i64::MIN, i64::MAX, i32::MIN.into(), i32::MAX.into(), -1, 0][rng.usize(..6)],
            _ => rng.i64(..) >> bits,
        };
        let is_null = [false, rng.bool(), rng.u8(..40) == 0, row % 600 < 300, true][usize::from(nulls)];
        (!(is_optional && is_null)).then_some(last)
    };
    (0..rows).map(number).collect()
}

fn array(kind: &P, numbers: &[Option<i64>]) -> ArrayRef {
    fn each<T>(numbers: &[Option<i64>], convert: impl Fn(i64) -> T) -> impl Iterator<Item = Option<T>> {
        numbers.iter().map(move |number| number.map(&convert))
    }
    let wide = |n: i64| i128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced);
    let fixed = |size: usize| {
        let values = each(numbers, |n| wide(n).to_le_bytes()[..size].to_vec());
        Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(values, size as i32).unwrap())
    };
    let text = |n: i64| format!("é{n}").repeat(n.rem_euclid(4).pow(3) as usize);
    let plain: ArrayRef = match kind {
        P::Boolean => Arc::new(BooleanArray::from_iter(each(numbers, |n| n % 2 == 0))),
        P::Int | P::Date => Arc::new(Int32Array::from_iter(each(numbers, |n| n as i32))),
        P::Float => Arc::new(Float32Array::from_iter(each(numbers, |n| f32::from_bits(n as u32)))),
        P::Double => Arc::new(Float64Array::from_iter(each(numbers, |n| f64::from_bits(n as u64)))),
        P::Decimal { precision, .. } => {
            Arc::new(Decimal128Array::from_iter(each(numbers, |n| wide(n) % 10i128.pow(*precision))))
        }
        P::String => Arc::new(StringArray::from_iter(each(numbers, text))),
        P::Binary => Arc::new(LargeBinaryArray::from_iter(each(numbers, text))),
        P::Uuid => fixed(16),
        P::Fixed(size) => fixed(*size as usize),
        _ => Arc::new(Int64Array::from_iter(each(numbers, |n| n))),
    };
    let arrow = type_to_arrow_type(&Type::Primitive(kind.clone())).unwrap();
    arrow_array::make_array(plain.to_data().into_builder().data_type(arrow).build().unwrap())
}

/// A file with one column chunk.
struct Sample {
    file: Bytes,
    metadata: ParquetMetaData,
    field: Field,
    rows: usize,
}

impl Sample {
    fn new(rng: &mut Rng, (stored, current): &(P, P), rows_max: usize) -> Self {
        let (rows, is_optional) = (rng.usize(1..rows_max), rng.u8(..4) > 0);
        let values = array(stored, &numbers(rng, rows, is_optional));
        let batch = RecordBatch::try_from_iter_with_nullable([("c", values, is_optional)]).unwrap();
        let codecs = [Compression::UNCOMPRESSED, Compression::SNAPPY, Compression::ZSTD(Default::default())];
        let is_integer = matches!(stored, P::Int | P::Long | P::Date | P::Time | P::Timestamp | P::Timestamptz)
            || matches!(stored, P::Decimal { precision: ..=18, .. });
        // The compactor copies row groups of other writers, which may have pages of version 2.
        let version = if rng.u8(..4) == 0 { WriterVersion::PARQUET_2_0 } else { WriterVersion::PARQUET_1_0 };
        let encoding = match stored {
            P::Boolean if version == WriterVersion::PARQUET_2_0 => Encoding::RLE,
            _ if is_integer && rng.bool() => Encoding::DELTA_BINARY_PACKED,
            _ => Encoding::PLAIN,
        };
        let properties = WriterProperties::builder()
            .set_writer_version(version)
            .set_compression(codecs[rng.usize(..3)])
            .set_encoding(encoding)
            .set_dictionary_enabled(rng.bool())
            .set_dictionary_page_size_limit(1 << rng.u8(6..20))
            .set_data_page_size_limit(1 << rng.u8(7..15))
            .set_write_page_header_statistics(rng.bool())
            .set_write_batch_size(rng.usize(1..200));
        let mut file = Vec::new();
        let mut writer = ArrowWriter::try_new(&mut file, batch.schema(), Some(properties.build())).unwrap();
        writer.write(&batch).unwrap();
        let metadata = writer.close().unwrap();
        let iceberg = NestedField::optional(1, "c", Type::Primitive(current.clone())).into();
        Self {
            file: file.into(),
            metadata,
            field: Field { iceberg, default: None, former: Vec::new(), statistics_id: None, key: Default::default() },
            rows,
        }
    }

    fn chunk(&self) -> &ColumnChunkMetaData {
        self.metadata.row_group(0).column(0)
    }

    fn bytes(&self, start: i64, length: i64) -> Bytes {
        self.file.slice(start as usize..(start + length) as usize)
    }

    fn offset_index(&self) -> Bytes {
        self.bytes(self.chunk().offset_index_offset().unwrap(), self.chunk().offset_index_length().unwrap().into())
    }

    fn locations(&self) -> Vec<PageLocation> {
        direct::page_locations(self.chunk(), self.rows as i64, &self.offset_index()).unwrap()
    }

    fn page(&self, page: &PageLocation) -> Bytes {
        self.bytes(page.offset, page.compressed_page_size.into())
    }

    fn dictionary(&self) -> Option<Bytes> {
        self.chunk().dictionary_page_offset().map(|start| self.bytes(start, self.locations()[0].offset - start))
    }

    fn by_arrow(&self) -> Vec<Vec<u8>> {
        let (start, length) = self.chunk().byte_range();
        let pages =
            Pages { metadata: &self.metadata, group: 0, leaves: vec![(0, self.bytes(start as i64, length as i64))] };
        let batch = pages.decode(None, self.rows).unwrap().next().unwrap().unwrap();
        let (cells, mut rows) = (Cells::new(&batch, &self.field).unwrap(), vec![Vec::new(); self.rows]);
        rows.iter_mut().enumerate().for_each(|(at, row)| push_value(row, cells.get(at, &mut Vec::new())));
        rows
    }

    fn select(&self, page: &Page, dictionary: Option<&Page>, rows: &[usize]) -> Option<Vec<Vec<u8>>> {
        let schema = parquet_to_arrow_schema(self.metadata.file_metadata().schema_descr(), None).unwrap();
        let conversion =
            Conversion::between(schema.field(0).data_type(), self.chunk().column_type(), self.field.kind());
        let (conversion, mut values) = (conversion.unwrap(), Vec::new());
        page.select(dictionary, rows.iter().copied(), |value| conversion.push(values.push_mut(Vec::new()), value))
            .ok()?;
        Some(values)
    }
}

#[test]
fn the_direct_reader_agrees_with_arrow() {
    let mut encodings = BTreeSet::new();
    for seed in 0..40 * TYPES.len() {
        let mut rng = Rng::with_seed(seed as u64);
        let sample = Sample::new(&mut rng, &TYPES[seed % TYPES.len()], 2000);
        let (expected, column, mut first) = (sample.by_arrow(), Column::of(sample.chunk()).unwrap(), 0);
        let dictionary = sample.dictionary().map(|stored| column.unpack(&stored).unwrap());
        for location in sample.locations() {
            let page = column.unpack(&sample.page(&location)).unwrap();
            assert_eq!(location.first_row_index as usize, first, "seed {seed}");
            assert_eq!(direct::needs_dictionary(&sample.page(&location)), page.needs_dictionary(), "seed {seed}");
            let some = Vec::from_iter((0..page.rows()).filter(|_| rng.u8(..20) == 0));
            for rows in [Vec::from_iter(0..page.rows()), some, vec![page.rows() - 1]] {
                let values = sample.select(&page, dictionary.as_ref().filter(|_| page.needs_dictionary()), &rows);
                assert!(values.unwrap().iter().eq(rows.iter().map(|row| &expected[first + row])), "seed {seed}");
            }
            assert!(sample.select(&page, dictionary.as_ref(), &[page.rows()]).is_none(), "seed {seed}");
            first += page.rows();
        }
        assert_eq!(first, sample.rows, "seed {seed}");
        encodings.extend(sample.chunk().encodings());
    }
    assert_eq!(
        encodings,
        [Encoding::PLAIN, Encoding::RLE, Encoding::DELTA_BINARY_PACKED, Encoding::RLE_DICTIONARY].into()
    );
}

/// Checksums keep such pages from the reader, but a file that the compactor has copied may have been written that way.
#[test]
fn malformed_pages_cause_no_panic() {
    let mut errors = 0;
    for seed in 0..10 * TYPES.len() {
        let mut rng = Rng::with_seed(seed as u64);
        let sample = Sample::new(&mut rng, &TYPES[seed % TYPES.len()], 300);
        let (column, stored) = (Column::of(sample.chunk()).unwrap(), sample.page(&sample.locations()[0]));
        assert!((0..stored.len().min(60)).all(|cut| column.unpack(&stored[..stored.len() - 1 - cut]).is_err()));
        let mut damage = |bytes: &[u8]| {
            // Headers and the beginnings of encodings have the most structure.
            let (mut bytes, reach) = (bytes.to_vec(), bytes.len().min(1 << rng.u8(4..12)));
            bytes[rng.usize(..reach)] = [0, 0x7f, 0xff, rng.u8(..)][rng.usize(..4)];
            bytes
        };
        for round in 0..60 {
            let dictionary = sample.dictionary().map(|it| if round % 3 == 0 { damage(&it) } else { it.to_vec() });
            let dictionary = dictionary.and_then(|stored| column.unpack(&stored).ok());
            let page = column.unpack(&damage(&stored)).ok();
            let rows = |page: &Page| Vec::from_iter((0..page.rows().min(400)).step_by(7));
            errors +=
                usize::from(page.and_then(|page| sample.select(&page, dictionary.as_ref(), &rows(&page))).is_none());
            let _ = direct::page_locations(sample.chunk(), sample.rows as i64, &damage(&sample.offset_index()));
        }
    }
    assert!(errors > 1000, "{errors}");
}
