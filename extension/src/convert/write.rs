//! Converts datums to Arrow columns, row by row.
//!
//! A value that the lake cannot store is rejected with a data exception (class 22) rather than altered.

use std::sync::Arc;

use arrow_array::{
    ArrayRef, builder as b,
    types::{ArrowPrimitiveType, Decimal128Type, DecimalType},
};
use arrow_schema::{DECIMAL64_MAX_PRECISION, DataType};
use coldfront_core::{
    epoch::{DAY_MICROS, EPOCH_DAYS, EPOCH_MICROS, LAST_HOUR_MICROS},
    numeric, sqlstate,
    types::ColumnType,
};
use pgrx::pg_sys::{self, Datum};
use uuid::Uuid;

use super::{
    column_types::{self, Attribute, attributes, column_type, is_composite},
    excerpt::Excerpts,
    printed_text::Printer,
};
use crate::{
    error::{Error, Result},
    pg::{io, memory},
};

/// Builds one column of a batch.
pub struct Column {
    ty: ColumnType,
    /// The column name, for error messages.
    name: String,
    builder: Builder,
    fields: Option<Fields>,
    /// Set for a type that is sent as its stored text.
    pub printer: Option<Printer>,
    pub(super) excerpts: Option<Box<Excerpts>>,
}

enum Builder {
    Bool(b::BooleanBuilder),
    Int32(b::Int32Builder),
    Int64(b::Int64Builder),
    Float32(b::Float32Builder),
    Float64(b::Float64Builder),
    Decimal(b::Decimal128Builder),
    ShortDecimal(b::Decimal64Builder),
    Utf8(b::StringBuilder),
    Binary(b::BinaryBuilder),
    Date(b::Date32Builder),
    Time(b::Time64MicrosecondBuilder),
    Timestamp(b::TimestampMicrosecondBuilder),
    Floats(b::ListBuilder<b::Float32Builder>),
}

impl Column {
    pub fn new(ty: ColumnType, name: impl Into<String>) -> Self {
        let builder = match ty {
            ColumnType::Bool => Builder::Bool(Default::default()),
            ColumnType::Int2 | ColumnType::Int4 => Builder::Int32(Default::default()),
            ColumnType::Int8 => Builder::Int64(Default::default()),
            ColumnType::Float4 => Builder::Float32(Default::default()),
            ColumnType::Float8 => Builder::Float64(Default::default()),
            ColumnType::Numeric { .. } => Builder::Decimal(b::Decimal128Builder::new().with_data_type(ty.arrow_type())),
            ColumnType::Text
            | ColumnType::Bpchar
            | ColumnType::Json
            | ColumnType::Jsonb
            | ColumnType::Nested
            | ColumnType::Interval
            | ColumnType::Uuid
            | ColumnType::AsText { .. } => Builder::Utf8(Default::default()),
            ColumnType::Bytea => Builder::Binary(Default::default()),
            ColumnType::Date => Builder::Date(Default::default()),
            ColumnType::Time => Builder::Time(Default::default()),
            ColumnType::Timestamp | ColumnType::Timestamptz => {
                Builder::Timestamp(b::TimestampMicrosecondBuilder::new().with_data_type(ty.arrow_type()))
            }
            ColumnType::Float4Array | ColumnType::Vector { .. } => {
                let DataType::List(item) = ty.arrow_type() else {
                    unreachable!("the type map stores these types as lists")
                };
                Builder::Floats(b::ListBuilder::new(b::Float32Builder::new()).with_field(item))
            }
        };
        let name = name.into();
        let printer = if let ColumnType::AsText { type_oid } = ty { Some(Printer::new(type_oid.into())) } else { None };
        Self { ty, fields: Fields::of(ty, &name), printer, excerpts: None, name, builder }
    }

    /// Makes an empty column use 64 bits for its decimals if they fit, as DuckDB does. The lake's writer accepts only 128.
    /// Returns the Arrow type of the column.
    pub fn shorten_decimals(&mut self) -> DataType {
        match self.ty {
            ColumnType::Numeric { precision: precision @ ..=DECIMAL64_MAX_PRECISION, scale } => {
                let short = DataType::Decimal64(precision, scale);
                self.builder = Builder::ShortDecimal(b::Decimal64Builder::new().with_data_type(short.clone()));
                short
            }
            ty => ty.arrow_type(),
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Appends one value and returns its approximate size in bytes.
    ///
    /// # Safety
    /// Unless `null`, `datum` is a valid value of the column's PostgreSQL type.
    #[inline]
    pub unsafe fn append(&mut self, datum: Datum, null: bool) -> Result<usize> {
        if null {
            self.append_null();
            return Ok(1);
        }
        // SAFETY: the value has the column's type, and a builder keeps a copy of it in Rust's memory.
        unsafe {
            match self.ty {
                ColumnType::Jsonb
                    if let (Some(excerpts), Builder::Utf8(c)) = (&mut self.excerpts, &mut self.builder)
                        && let Some(excerpt) = excerpts.of(datum) =>
                {
                    Ok(append_text(c, excerpt))
                }
                // PostgreSQL's functions free neither their detoasted argument nor the texts of its parts.
                ColumnType::Jsonb
                | ColumnType::Nested
                | ColumnType::AsText { .. }
                | ColumnType::Float4Array
                | ColumnType::Vector { .. } => memory::in_temporary_context(|| self.append_value(datum)),
                _ => self.append_value(datum),
            }
        }
    }

    /// Works like [`Self::append`] for several values, which may take up to `room` bytes.
    ///
    /// # Safety
    /// The values have the column's PostgreSQL type.
    pub unsafe fn append_all(&mut self, values: &[Option<Datum>], room: usize) -> Result<usize> {
        // The commonest types get a loop of their own. If that declines a value, the general one reports it.
        let appended = match (&mut self.builder, self.ty) {
            (Builder::Int32(c), ColumnType::Int4) => append_words(c, values, |it| Some(it.value() as i32)),
            (Builder::Int64(c), _) => append_words(c, values, |it| Some(it.value() as i64)),
            (Builder::Float64(c), _) => append_words(c, values, |it| Some(f64::from_bits(it.value() as u64))),
            (Builder::Timestamp(c), _) => append_words(c, values, |it| unix_micros(it.value() as i64)),
            (Builder::ShortDecimal(c), ColumnType::Numeric { precision, scale }) => {
                // SAFETY: the values are numerics.
                append_words(c, values, |it| unsafe { unscaled(it, precision, scale) }.ok().map(|it| it as i64))
            }
            _ => None,
        };
        if appended.is_some() {
            return Ok(values.len() * size_of::<u64>());
        }
        values.iter().try_fold(0, |bytes, value| {
            // SAFETY: the value has the type of the column, or is marked as NULL.
            let bytes = bytes + unsafe { self.append(value.unwrap_or(Datum::null()), value.is_none()) }?;
            let message = || format!("coldfront: the values of column \"{}\" are too large to be sent", self.name);
            if bytes <= room { Ok(bytes) } else { Err(Error::value("22001", message())) }
        })
    }

    /// # Safety
    /// `datum` is a valid value of the column's PostgreSQL type.
    #[inline]
    unsafe fn append_value(&mut self, datum: Datum) -> Result<usize> {
        let name = &self.name;
        // SAFETY: `datum` is a non-null value of the column's type, and each arm reads it as that type.
        unsafe {
            match (&mut self.builder, self.ty) {
                (Builder::Bool(c), _) => c.append_value(datum.value() & 0xff != 0),
                (Builder::Int32(c), ColumnType::Int2) => c.append_value(i32::from(datum.value() as i16)),
                (Builder::Int32(c), _) => c.append_value(datum.value() as i32),
                (Builder::Int64(c), _) => c.append_value(datum.value() as i64),
                (Builder::Float32(c), _) => c.append_value(f32::from_bits(datum.value() as u32)),
                (Builder::Float64(c), _) => c.append_value(f64::from_bits(datum.value() as u64)),
                (Builder::Decimal(c), ColumnType::Numeric { precision, scale }) => {
                    c.append_value(unscaled(datum, precision, scale).map_err(|e| not_decimal(&e, name))?);
                }
                (Builder::ShortDecimal(c), ColumnType::Numeric { precision, scale }) => {
                    c.append_value(unscaled(datum, precision, scale).map_err(|e| not_decimal(&e, name))? as i64);
                }
                (Builder::Date(c), _) => {
                    let days = datum.value() as i32;
                    if days == i32::MAX || days == i32::MIN {
                        return Err(infinite(name, "date"));
                    }
                    c.append_value(days.checked_add(EPOCH_DAYS).ok_or_else(|| out_of_range(name, "date"))?);
                }
                (Builder::Time(c), _) => {
                    let micros = datum.value() as i64;
                    if micros >= DAY_MICROS {
                        let message = format!("coldfront: time 24:00:00 cannot be stored in column \"{name}\"");
                        return Err(Error::refused(
                            sqlstate::DATETIME_OVERFLOW,
                            message,
                            "Iceberg times end at 23:59:59.999999.",
                        ));
                    }
                    c.append_value(micros);
                }
                (Builder::Timestamp(c), _) => {
                    let micros = datum.value() as i64;
                    if micros == i64::MAX || micros == i64::MIN {
                        return Err(infinite(name, "timestamp"));
                    }
                    c.append_value(unix_micros(micros).ok_or_else(|| out_of_range(name, "timestamp"))?);
                }
                (Builder::Binary(c), _) => {
                    return Ok(io::with_varlena(datum, |bytes| {
                        c.append_value(bytes);
                        bytes.len()
                    }));
                }
                (Builder::Floats(c), ty) => {
                    let datum = match ty {
                        ColumnType::Vector { type_oid } => column_types::vector_to_reals(datum, type_oid)?,
                        _ => datum,
                    };
                    let elements = io::real_elements(datum).ok_or_else(|| dimensions(name))?;
                    let n = elements.len();
                    c.append_value(elements);
                    // Each element also takes a bit that says whether it is NULL.
                    return Ok(4 * n + n / 8);
                }
                (Builder::Utf8(c), ColumnType::Uuid) => {
                    c.append_value(
                        Uuid::from_bytes(io::uuid_bytes(datum)).hyphenated().encode_lower(&mut Uuid::encode_buffer()),
                    );
                }
                (Builder::Utf8(c), ColumnType::Jsonb | ColumnType::Nested) => {
                    return Ok(append_text(c, &io::jsonb_to_text(datum)));
                }
                (Builder::Utf8(c), ColumnType::Interval) => return Ok(append_text(c, &io::interval_to_text(datum))),
                (Builder::Utf8(c), _) if let Some(printer) = self.printer => {
                    self.fields.iter_mut().try_for_each(|fields| fields.check(datum))?;
                    return Ok(append_text(c, &printer.print(datum, name)?));
                }
                (Builder::Utf8(c), ColumnType::Bpchar) => {
                    return Ok(io::with_text(datum, |text| append_text(c, text.trim_end_matches(' '))));
                }
                (Builder::Utf8(c), _) => return Ok(io::with_text(datum, |text| append_text(c, text))),
                (Builder::Decimal(_) | Builder::ShortDecimal(_), _) => {
                    unreachable!("a decimal builder belongs to a numeric column")
                }
            }
        }
        Ok(16)
    }

    fn append_null(&mut self) {
        match &mut self.builder {
            Builder::Bool(c) => c.append_null(),
            Builder::Int32(c) => c.append_null(),
            Builder::Int64(c) => c.append_null(),
            Builder::Float32(c) => c.append_null(),
            Builder::Float64(c) => c.append_null(),
            Builder::Decimal(c) => c.append_null(),
            Builder::ShortDecimal(c) => c.append_null(),
            Builder::Utf8(c) => c.append_null(),
            Builder::Binary(c) => c.append_null(),
            Builder::Date(c) => c.append_null(),
            Builder::Time(c) => c.append_null(),
            Builder::Timestamp(c) => c.append_null(),
            Builder::Floats(c) => c.append_null(),
        }
    }

    /// Returns the appended values as an array, and resets the builder.
    pub fn finish(&mut self) -> ArrayRef {
        self.fields.iter_mut().for_each(Fields::clear);
        match &mut self.builder {
            Builder::Bool(c) => Arc::new(c.finish()),
            Builder::Int32(c) => Arc::new(c.finish()),
            Builder::Int64(c) => Arc::new(c.finish()),
            Builder::Float32(c) => Arc::new(c.finish()),
            Builder::Float64(c) => Arc::new(c.finish()),
            Builder::Decimal(c) => Arc::new(c.finish()),
            Builder::ShortDecimal(c) => Arc::new(c.finish()),
            Builder::Utf8(c) => Arc::new(c.finish()),
            Builder::Binary(c) => Arc::new(c.finish()),
            Builder::Date(c) => Arc::new(c.finish()),
            Builder::Time(c) => Arc::new(c.finish()),
            Builder::Timestamp(c) => Arc::new(c.finish()),
            Builder::Floats(c) => Arc::new(c.finish()),
        }
    }
}

/// Appends all values, or none if one cannot be converted.
#[inline(always)]
fn append_words<T: ArrowPrimitiveType>(
    column: &mut b::PrimitiveBuilder<T>,
    values: &[Option<Datum>],
    convert: impl Fn(Datum) -> Option<T::Native>,
) -> Option<()> {
    let (mut words, mut has_nulls) = (vec![T::Native::default(); values.len()], false);
    for (word, value) in words.iter_mut().zip(values) {
        match value {
            Some(value) => *word = convert(*value)?,
            None => has_nulls = true,
        }
    }
    match has_nulls {
        true => column.append_values(&words, &Vec::from_iter(values.iter().map(Option::is_some))),
        false => column.append_slice(&words),
    }
    Some(())
}

/// Converts a timestamp, unless it is infinite or out of range.
#[inline(always)]
fn unix_micros(micros: i64) -> Option<i64> {
    micros.checked_add(EPOCH_MICROS).filter(|unix| micros != i64::MIN && *unix <= LAST_HOUR_MICROS)
}

/// Returns the digits of a `numeric` as an integer.
///
/// # Safety
/// `datum` points at a `numeric`.
unsafe fn unscaled(datum: Datum, precision: u8, scale: i8) -> std::result::Result<i128, numeric::NotDecimal> {
    // SAFETY: a numeric is a varlena.
    let value = unsafe { io::with_varlena(datum, |body| numeric::decode(body, scale as u8)) }?;
    let fits = Decimal128Type::is_valid_decimal_precision(value, precision);
    if fits { Ok(value) } else { Err(numeric::NotDecimal::TooWide) }
}

fn append_text(column: &mut b::StringBuilder, text: &str) -> usize {
    column.append_value(text);
    text.len() + 4
}

fn infinite(name: &str, kind: &str) -> Error {
    let message = format!("coldfront: an infinite {kind} cannot be stored in column \"{name}\"");
    Error::refused(sqlstate::DATETIME_OVERFLOW, message, "Iceberg cannot store infinity. Use NULL or a distant date.")
}

fn out_of_range(name: &str, kind: &str) -> Error {
    Error::value(sqlstate::DATETIME_OVERFLOW, format!("coldfront: {kind} out of range for Iceberg column \"{name}\""))
}

fn not_decimal(why: &numeric::NotDecimal, name: &str) -> Error {
    let what = match why {
        numeric::NotDecimal::NaN => "NaN",
        numeric::NotDecimal::Infinity => "an infinite numeric",
        numeric::NotDecimal::TooWide | numeric::NotDecimal::Inexact => "a numeric beyond the declared precision",
    };
    Error::refused(
        sqlstate::NUMERIC_OUT_OF_RANGE,
        format!("coldfront: {what} cannot be stored in column \"{name}\""),
        "Iceberg decimals are finite and bounded; use NULL or double precision.",
    )
}

fn dimensions(name: &str) -> Error {
    Error::refused(
        "2202E",
        format!("coldfront: arrays in column \"{name}\" must have one dimension with lower bound 1"),
        "Iceberg lists have one dimension.",
    )
}

/// Rejects the composite values that a struct cannot hold, by the rules for columns.
pub struct Fields(Vec<(i16, Column)>);

impl Fields {
    /// Returns `None` unless the type is composite.
    pub fn of(ty: ColumnType, column: &str) -> Option<Self> {
        let ColumnType::AsText { type_oid } = ty else { return None };
        let may_be_rejected = |it: Attribute| {
            let ty = column_type(it.type_oid, it.typmod).ok()?;
            let is_limited = match ty {
                ColumnType::AsText { type_oid } => is_composite(type_oid.into()),
                ty => ty.takes_time_transform() || matches!(ty, ColumnType::Time | ColumnType::Numeric { .. }),
            };
            is_limited.then(|| (it.number, Column::new(ty, format!("{column}.{}", it.name))))
        };
        is_composite(type_oid.into())
            .then(|| Self(attributes(type_oid.into()).into_iter().filter_map(may_be_rejected).collect()))
    }

    /// # Safety
    /// `datum` is a value of the composite type.
    pub unsafe fn check(&mut self, datum: pg_sys::Datum) -> Result<()> {
        for (number, column) in &mut self.0 {
            // SAFETY: a detoasted composite value is a tuple, whose attribute has the type of the column.
            unsafe {
                let (tuple, mut is_null) = (pg_sys::pg_detoast_datum(datum.cast_mut_ptr()).cast(), false);
                let value = pg_sys::GetAttributeByNum(tuple, *number, &raw mut is_null);
                column.append(value, is_null)?;
            }
        }
        Ok(())
    }

    /// Frees the values that were checked.
    pub fn clear(&mut self) {
        self.0.iter_mut().for_each(|(_, column)| drop(column.finish()));
    }
}
