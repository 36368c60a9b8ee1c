//! Converts Arrow columns to datums.
//!
//! By-reference datums point into memory that the [`Column`] owns or, if an input function created them, into the
//! batch's memory context. Both live until the batch is dropped.

use std::collections::HashMap;

use arrow_array::{Array, ArrayRef, StringArray, cast::AsArray, types};
use coldfront_core::{epoch, numeric, sqlstate, types::ColumnType};
use pgrx::pg_sys::{self, Datum};

use super::column_types;
use crate::{
    error::{Error, Result},
    pg::{cast, io},
};

/// The maximum size of a varlena (`MaxAllocSize`).
const VALUE_MAX_BYTES: usize = 0x3fff_ffff;

/// The datums of one column of a batch.
pub struct Column {
    pub datums: Vec<Datum>,
    /// Empty when there are no NULLs.
    pub nulls: Vec<bool>,
    /// The storage for by-reference datums, in eight-byte words for alignment.
    arena: Vec<u64>,
}

impl Column {
    /// Creates a column with one datum, whose memory it does not own.
    pub fn of(datum: Datum) -> Self {
        Self { datums: vec![datum], nulls: Vec::new(), arena: Vec::new() }
    }

    /// Creates an empty column with the same capacity. It will not own the memory of its datums.
    pub fn like(&self) -> Self {
        Self {
            datums: Vec::with_capacity(self.datums.len()),
            nulls: Vec::with_capacity(self.datums.len()),
            arena: Vec::new(),
        }
    }

    /// Returns a value, or `None` for NULL.
    pub fn get(&self, row: usize) -> Option<Datum> {
        (!self.nulls.get(row).copied().unwrap_or(false)).then(|| self.datums[row])
    }

    pub fn push(&mut self, datum: Datum) {
        self.datums.push(datum);
        self.nulls.push(false);
    }

    pub fn push_null(&mut self) {
        self.datums.push(Datum::null());
        self.nulls.push(true);
    }

    /// Returns the memory used, excluding what input functions have allocated.
    pub fn bytes(&self) -> usize {
        8 * (self.datums.len() + self.arena.len()) + self.nulls.len()
    }
}

/// Converts a column. By-reference values that need an input function are made in the current memory context.
pub fn column(array: &ArrayRef, ty: ColumnType, typmod: i32, name: &str) -> Result<Column> {
    if array.data_type() != &ty.arrow_type() && !same_layout(array, ty) {
        // NULLs have the same meaning in every type. DuckDB returns an expression that it folds to NULL as an integer.
        if array.null_count() == array.len() {
            return column(&arrow_array::new_null_array(&ty.arrow_type(), array.len()), ty, typmod, name);
        }
        return Err(Error::Refused {
            sqlstate: sqlstate::PROTOCOL_VIOLATION,
            message: format!(
                "coldfront: the engine returned column \"{name}\" as type {}, but type {} was expected",
                array.data_type(),
                ty.arrow_type()
            ),
            detail: None,
            hint: Some("Another program may have changed the Iceberg table's schema.".into()),
        });
    }
    let mut arena = Arena::default();
    let n = array.len();
    let nulls: Vec<bool> = match array.nulls() {
        Some(nulls) if nulls.null_count() > 0 => nulls.iter().map(|valid| !valid).collect(),
        _ => Vec::new(),
    };
    let is_null = |i: usize| nulls.get(i).copied().unwrap_or(false);
    let datums: Vec<Datum> = match ty {
        ColumnType::Bool => {
            let values = array.as_boolean().values();
            (0..n).map(|i| Datum::from(values.value(i))).collect()
        }
        ColumnType::Int2 => {
            let values = array.as_primitive::<types::Int32Type>().values();
            let mut out = Vec::with_capacity(n);
            for (i, value) in values.iter().enumerate() {
                out.push(match i16::try_from(*value) {
                    Ok(value) => Datum::from(value),
                    Err(_) if is_null(i) => Datum::null(),
                    Err(_) => return Err(out_of_range(name, "smallint")),
                });
            }
            out
        }
        ColumnType::Int4 => array.as_primitive::<types::Int32Type>().values().iter().map(|v| Datum::from(*v)).collect(),
        ColumnType::Int8 => array.as_primitive::<types::Int64Type>().values().iter().map(|v| Datum::from(*v)).collect(),
        ColumnType::Float4 => {
            array.as_primitive::<types::Float32Type>().values().iter().map(|v| Datum::from(v.to_bits())).collect()
        }
        ColumnType::Float8 => {
            array.as_primitive::<types::Float64Type>().values().iter().map(|v| Datum::from(v.to_bits())).collect()
        }
        ColumnType::Date => {
            let values = array.as_primitive::<types::Date32Type>().values();
            values.iter().map(|days| Datum::from(epoch::postgres_days(*days))).collect()
        }
        ColumnType::Time => {
            array.as_primitive::<types::Time64MicrosecondType>().values().iter().map(|v| Datum::from(*v)).collect()
        }
        ColumnType::Timestamp | ColumnType::Timestamptz => {
            let values = array.as_primitive::<types::TimestampMicrosecondType>().values();
            values.iter().map(|micros| Datum::from(epoch::postgres_micros(*micros))).collect()
        }
        ColumnType::Numeric { scale, .. } => {
            let values = array.as_primitive::<types::Decimal128Type>().values();
            let mut body = Vec::with_capacity(32);
            let offsets = values.iter().map(|unscaled| {
                body.clear();
                numeric::encode(*unscaled, scale as u8, &mut body);
                arena.varlena(&body)
            });
            offsets.collect::<Vec<_>>().into_iter().map(|at| arena.datum(at)).collect()
        }
        ColumnType::Text | ColumnType::Json => {
            let strings = array.as_string::<i32>();
            refuse_nul(strings, name)?;
            let offsets: Vec<usize> = (0..n).map(|i| arena.varlena(strings.value(i).as_bytes())).collect();
            offsets.into_iter().map(|at| arena.datum(at)).collect()
        }
        ColumnType::Bytea => {
            let values = array.as_binary::<i32>();
            let offsets: Vec<usize> = (0..n).map(|i| arena.varlena(values.value(i))).collect();
            offsets.into_iter().map(|at| arena.datum(at)).collect()
        }
        ColumnType::Bpchar => {
            let strings = array.as_string::<i32>();
            refuse_nul(strings, name)?;
            let width = usize::try_from(typmod - pg_sys::VARHDRSZ).unwrap_or(0);
            let mut padded = Vec::new();
            let offsets: Vec<usize> = (0..n)
                .map(|i| {
                    let value = strings.value(i);
                    padded.clear();
                    padded.extend_from_slice(value.as_bytes());
                    padded.resize(value.len() + width.saturating_sub(value.chars().count()), b' ');
                    arena.varlena(&padded)
                })
                .collect();
            offsets.into_iter().map(|at| arena.datum(at)).collect()
        }
        ColumnType::Uuid => {
            let strings = array.as_string::<i32>();
            let mut offsets = Vec::with_capacity(n);
            for i in 0..n {
                let bytes = if is_null(i) {
                    [0; 16]
                } else {
                    uuid(strings.value(i)).ok_or_else(|| out_of_range(name, "uuid"))?
                };
                offsets.push(arena.raw(&bytes));
            }
            offsets.into_iter().map(|at| arena.datum(at)).collect()
        }
        ColumnType::Jsonb | ColumnType::Nested | ColumnType::Interval => {
            let strings = array.as_string::<i32>();
            refuse_nul(strings, name)?;
            let input = if ty == ColumnType::Interval { io::interval_from_text } else { io::jsonb_from_text };
            parse_distinct(strings, |texts| texts.iter().map(|text| input(text, typmod)).collect())
        }
        ColumnType::AsText { type_oid } => {
            let strings = array.as_string::<i32>();
            refuse_nul(strings, name)?;
            parse_distinct(strings, |texts| super::parsed_text::parse(texts, type_oid.into()))
        }
        ColumnType::Float4Array => real_arrays(array),
        ColumnType::Vector { type_oid } => {
            let from_reals = column_types::cast_to_vector(type_oid)?;
            // SAFETY: the function takes a real[].
            let vector = |reals| unsafe { cast::call(from_reals, reals) };
            real_arrays(array)
                .into_iter()
                .enumerate()
                .map(|(i, reals)| if is_null(i) { reals } else { vector(reals) })
                .collect()
        }
    };
    Ok(Column { datums, nulls, arena: arena.words })
}

/// Converts strings with an input function, which gets each distinct string once. Datums are never modified in place, so
/// rows can share them.
fn parse_distinct(strings: &StringArray, parse: impl FnOnce(&[&str]) -> Vec<Datum>) -> Vec<Datum> {
    let (mut distinct, mut positions) = (Vec::new(), HashMap::new());
    let mut position = |text| {
        *positions.entry(text).or_insert_with(|| {
            distinct.push(text);
            distinct.len() - 1
        })
    };
    let rows: Vec<Option<usize>> = strings.iter().map(|text| text.map(&mut position)).collect();
    let datums = parse(&distinct);
    rows.into_iter().map(|at| at.map_or(Datum::null(), |at| datums[at])).collect()
}

fn real_arrays(array: &ArrayRef) -> Vec<Datum> {
    let lists = array.as_list::<i32>();
    let list = |i| {
        if lists.is_null(i) {
            return Datum::null();
        }
        let elements = lists.value(i);
        let floats = elements.as_primitive::<types::Float32Type>();
        io::real_array((0..floats.len()).map(|k| (!floats.is_null(k)).then(|| floats.value(k))))
    };
    (0..lists.len()).map(list).collect()
}

/// Whether an array has the expected layout. The names of list elements and time zones may differ from the type map.
fn same_layout(array: &ArrayRef, ty: ColumnType) -> bool {
    use arrow_schema::{DataType, TimeUnit};
    match (array.data_type(), ty) {
        (DataType::Timestamp(TimeUnit::Microsecond, zone), ColumnType::Timestamp) => zone.is_none(),
        (DataType::Timestamp(TimeUnit::Microsecond, zone), ColumnType::Timestamptz) => zone.is_some(),
        (DataType::Decimal128(_, scale), ColumnType::Numeric { scale: want, .. }) => *scale == want,
        (DataType::List(item), ColumnType::Float4Array | ColumnType::Vector { .. }) => {
            item.data_type() == &DataType::Float32
        }
        _ => false,
    }
}

/// Parses the canonical 36-character form.
fn uuid(text: &str) -> Option<[u8; 16]> {
    /// The value of each hexadecimal digit. Any other byte has the upper bits set.
    const DIGITS: [u8; 256] = {
        let (mut all, mut byte) = ([u8::MAX; 256], 0);
        while byte < all.len() {
            if let Some(digit) = (byte as u8 as char).to_digit(16) {
                all[byte] = digit as u8;
            }
            byte += 1;
        }
        all
    };
    const STARTS: [usize; 16] = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];
    let text: &[u8; 36] = text.as_bytes().try_into().ok()?;
    let mut all_bits = 0;
    let bytes = STARTS.map(|at| {
        let (high, low) = (DIGITS[usize::from(text[at])], DIGITS[usize::from(text[at + 1])]);
        all_bits |= high | low;
        high << 4 | low
    });
    (all_bits < 16 && [8, 13, 18, 23].iter().all(|at| text[*at] == b'-')).then_some(bytes)
}

/// PostgreSQL text cannot hold U+0000, which other writers of the lake may have stored.
fn refuse_nul(strings: &StringArray, name: &str) -> Result<()> {
    // A slice shares the bytes of all rows of its array.
    let offsets = strings.value_offsets();
    if strings.value_data()[offsets[0] as usize..offsets[strings.len()] as usize].contains(&0) {
        return Err(Error::Refused {
            sqlstate: "22021",
            message: format!(
                "coldfront: column \"{name}\" contains the character U+0000, which PostgreSQL text cannot store"
            ),
            detail: None,
            hint: Some("Correct the row with the program that wrote it, or omit the column from the query.".into()),
        });
    }
    Ok(())
}

fn out_of_range(name: &str, type_name: &str) -> Error {
    Error::value(
        sqlstate::NUMERIC_OUT_OF_RANGE,
        format!("coldfront: a stored value of column \"{name}\" is out of range for type {type_name}"),
    )
}

/// Storage for by-reference values, aligned to eight bytes.
#[derive(Default)]
struct Arena {
    words: Vec<u64>,
}

impl Arena {
    /// Appends a varlena with a four-byte header; returns its word offset.
    fn varlena(&mut self, body: &[u8]) -> usize {
        let at = self.words.len();
        let length = body.len() + 4;
        assert!(length <= VALUE_MAX_BYTES, "value of {} bytes is too long for PostgreSQL", body.len());
        self.words.resize(at + length.div_ceil(8), 0);
        let header = if cfg!(target_endian = "little") { (length as u32) << 2 } else { length as u32 };
        // SAFETY: the words from `at` on hold at least `length` bytes, and bytes have no alignment.
        unsafe {
            let start = self.words.as_mut_ptr().add(at).cast::<u8>();
            std::ptr::copy_nonoverlapping(header.to_ne_bytes().as_ptr(), start, 4);
            std::ptr::copy_nonoverlapping(body.as_ptr(), start.add(4), body.len());
        }
        at
    }

    /// Appends bytes without a header; returns their word offset.
    fn raw(&mut self, bytes: &[u8; 16]) -> usize {
        let at = self.words.len();
        let (low, high) = bytes.split_at(8);
        for half in [low, high] {
            self.words.push(u64::from_ne_bytes(half.try_into().expect("a half is eight bytes")));
        }
        at
    }

    /// Returns the datum at word offset `at`. Call this only after the last append, because appending may move the
    /// memory.
    fn datum(&self, at: usize) -> Datum {
        Datum::from(self.words[at..].as_ptr().cast::<u8>().cast_mut())
    }
}

/// Computes `sum / count` as PostgreSQL's `avg` does. The result is NULL if the count is zero.
///
/// # Safety
/// The columns have the types `numeric` and `bigint`.
pub unsafe fn averages(sums: Column, counts: &Column) -> Column {
    let mut out = sums.like();
    for (i, sum) in sums.datums.iter().enumerate() {
        let count = counts.datums[i];
        if count.value() == 0 || sums.nulls.get(i).copied().unwrap_or(false) {
            out.push_null();
            continue;
        }
        // SAFETY: `count` is a bigint and `sum` is a non-null numeric, as the two functions require.
        out.push(unsafe {
            let count = io::call(pg_sys::int8_numeric, &[Some(count)]);
            io::call(pg_sys::numeric_div, &[Some(*sum), Some(count)])
        });
    }
    out
}
