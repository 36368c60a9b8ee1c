//! Converts the values of one published column to Arrow.

use std::{collections::BTreeMap, sync::Arc};

use arrow_array::{
    ArrayRef, ListArray, StructArray,
    builder::{Decimal128Builder, FixedSizeBinaryBuilder, Int64Builder, StringBuilder},
};
use arrow_buffer::{NullBufferBuilder, OffsetBuffer};
use arrow_schema::{DataType, Field};
use coldfront_core::{
    epoch::DAY_MICROS,
    numeric::{self, NotDecimal},
    sqlstate,
    types::ColumnType,
};
use pgrx::pg_sys::{Datum, Oid, TYPTYPE_ENUM};

use super::shape::{PRECISION, Shape};
use crate::{
    convert::write::Column,
    pg::{io, types},
};

/// The first and the last day of the years 1 to 9999, which every engine can show, counted as PostgreSQL does.
const FIRST_DAY: i64 = -730_119;
const LAST_DAY: i64 = 2_921_939;
/// Zeros at the end of a numeric widen its column up to this scale, which leaves room for any `bigint`.
const PADDED_SCALE_MAX: u8 = 18;

/// A value that the column's type cannot hold.
pub struct Unfit {
    pub sqlstate: &'static str,
    pub what: &'static str,
    /// The types that could hold it.
    pub types: &'static str,
}

/// What the conversion of some values has come across.
#[derive(Default)]
pub struct Findings {
    pub bytes: usize,
    /// A value had to be replaced by the nearest one, or an array has lost its bounds.
    pub is_adjusted: bool,
    /// The scale that a numeric would have needed. The column is then incomplete.
    pub needed_scale: u8,
}

pub enum Values {
    Scalar(ColumnType, Column),
    /// An enum, with the labels that have been looked up. They cannot change before the step ends.
    Label(Oid, BTreeMap<u32, String>, StringBuilder),
    Number(u8, Decimal128Builder),
    Money(Decimal128Builder),
    Oid(Int64Builder),
    Uuid(FixedSizeBinaryBuilder),
    List(Vec<usize>, NullBufferBuilder, Box<Values>),
    Struct(NullBufferBuilder, Vec<(i16, String, Values)>),
}

impl Values {
    pub fn new(shape: &Shape) -> Self {
        let decimals =
            |scale: u8| Decimal128Builder::new().with_data_type(DataType::Decimal128(PRECISION, scale.cast_signed()));
        match shape {
            Shape::Scalar(ColumnType::Uuid) => Self::Uuid(FixedSizeBinaryBuilder::new(16)),
            Shape::Scalar(ColumnType::AsText { type_oid }) if types::kind((*type_oid).into()) == TYPTYPE_ENUM => {
                Self::Label((*type_oid).into(), BTreeMap::new(), StringBuilder::new())
            }
            Shape::Scalar(ty) => {
                let mut column = Column::new(*ty, "");
                column.printer = column.printer.map(|printer| printer.unchanged());
                Self::Scalar(*ty, column)
            }
            Shape::Number { scale } => Self::Number(*scale, decimals(*scale)),
            Shape::Money { scale } => Self::Money(decimals(*scale)),
            Shape::Oid => Self::Oid(Int64Builder::new()),
            Shape::List(element) => Self::List(Vec::new(), NullBufferBuilder::new(0), Box::new(Self::new(element))),
            Shape::Struct(fields) => {
                let fields = fields.iter().map(|(number, name, shape)| (*number, name.clone(), Self::new(shape)));
                Self::Struct(NullBufferBuilder::new(0), fields.collect())
            }
        }
    }

    /// Whether a conversion leaves something in the current memory context.
    pub fn allocates(&self) -> bool {
        matches!(self, Self::List(..) | Self::Struct(..))
    }

    /// After an error, the column is unusable.
    ///
    /// # Safety
    /// The value has the type for which the shape was made.
    #[inline(always)]
    pub unsafe fn append(&mut self, value: Option<Datum>, found: &mut Findings) -> Result<(), Unfit> {
        // SAFETY: the condition is the same.
        let Self::Scalar(ty, column) = self else { return unsafe { self.append_other(value, found) } };
        let nearest = value.and_then(|value| nearest_time(*ty, value));
        found.is_adjusted |= nearest.is_some();
        // SAFETY: the column was made for the type of the shape.
        let appended = unsafe { column.append(nearest.or(value).unwrap_or(Datum::null()), value.is_none()) };
        found.bytes += appended.map_err(|_| unfit_scalar(*ty))?;
        Ok(())
    }

    /// These kinds are apart because they recurse, which would keep the frequent one from being inlined.
    ///
    /// # Safety
    /// As for [`Self::append`].
    unsafe fn append_other(&mut self, value: Option<Datum>, found: &mut Findings) -> Result<(), Unfit> {
        found.bytes += size_of::<i128>();
        // SAFETY: each arm reads the value as the type that its shape stands for.
        unsafe {
            match self {
                Self::Scalar(..) => unreachable!("the caller handles scalars"),
                Self::Label(ty, labels, column) => {
                    let label =
                        value.map(|it| &*labels.entry(it.value() as u32).or_insert_with(|| io::output(it, *ty)));
                    found.bytes += label.map_or(0, String::len);
                    column.append_option(label);
                }
                Self::Number(scale, column) => {
                    let convert = |value| io::with_varlena(value, |body| unscaled(body, *scale, found));
                    column.append_option(value.map(convert).transpose()?);
                }
                Self::Money(column) => column.append_option(value.map(|value| (value.value() as i64).into())),
                Self::Oid(column) => column.append_option(value.map(|value| (value.value() as u32).into())),
                Self::Uuid(column) => match value {
                    Some(value) => column.append_value(io::uuid_bytes(value)).expect("a UUID has 16 bytes"),
                    None => column.append_null(),
                },
                Self::List(lengths, nulls, elements) => {
                    let (items, lower_bound) = match value.map(|value| io::list_elements(value)) {
                        Some(None) => return Err(SEVERAL_DIMENSIONS),
                        list => list.flatten().unwrap_or((Vec::new(), 1)),
                    };
                    found.is_adjusted |= lower_bound != 1;
                    nulls.append(value.is_some());
                    lengths.push(items.len());
                    items.into_iter().try_for_each(|item| elements.append(item, found))?;
                }
                Self::Struct(nulls, fields) => {
                    nulls.append(value.is_some());
                    for (number, _, field) in fields {
                        field.append(value.and_then(|row| io::column_of_row(row, *number)), found)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns the values since the last call.
    pub fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Scalar(_, column) => column.finish(),
            Self::Label(_, _, column) => Arc::new(column.finish()),
            Self::Number(_, column) | Self::Money(column) => Arc::new(column.finish()),
            Self::Oid(column) => Arc::new(column.finish()),
            Self::Uuid(column) => Arc::new(column.finish()),
            Self::List(lengths, nulls, elements) => {
                let (values, offsets) = (elements.finish(), OffsetBuffer::from_lengths(lengths.drain(..)));
                let element = Field::new_list_field(values.data_type().clone(), true);
                Arc::new(ListArray::new(element.into(), offsets, values, nulls.finish()))
            }
            Self::Struct(nulls, fields) => {
                let finish = |(_, name, values): &mut (i16, String, Self)| {
                    let values = values.finish();
                    (Field::new(&*name, values.data_type().clone(), true), values)
                };
                let (fields, columns): (Vec<_>, Vec<_>) = fields.iter_mut().map(finish).unzip();
                Arc::new(StructArray::new(fields.into(), columns, nulls.finish()))
            }
        }
    }
}

const SEVERAL_DIMENSIONS: Unfit = Unfit { sqlstate: "2202E", what: "an array with several dimensions", types: "text" };
const NOT_A_DECIMAL: Unfit = Unfit {
    sqlstate: sqlstate::NUMERIC_OUT_OF_RANGE,
    what: "NaN, an infinity, or a number with more than 38 digits",
    types: "text or double precision",
};
const NO_COMMON_SCALE: Unfit = Unfit {
    sqlstate: sqlstate::NUMERIC_OUT_OF_RANGE,
    what: "a number that needs more than 38 digits with the decimal places that other values of the column have had",
    types: "numeric(38,6), text or double precision, as \"default\" if those values are gone",
};

fn unfit_scalar(ty: ColumnType) -> Unfit {
    match ty {
        ColumnType::Numeric { .. } => NOT_A_DECIMAL,
        _ => {
            Unfit { sqlstate: sqlstate::DATETIME_OVERFLOW, what: "a value beyond the range of Iceberg", types: "text" }
        }
    }
}

/// Returns the replacement for an infinite date or timestamp, or for the time 24:00. It keeps their order.
#[inline]
fn nearest_time(ty: ColumnType, value: Datum) -> Option<Datum> {
    let number = value.value() as i64;
    Some(Datum::from(match ty {
        ColumnType::Date if number as i32 == i32::MIN => FIRST_DAY,
        ColumnType::Date if number as i32 == i32::MAX => LAST_DAY,
        ColumnType::Timestamp | ColumnType::Timestamptz if number == i64::MIN => FIRST_DAY * DAY_MICROS,
        ColumnType::Timestamp | ColumnType::Timestamptz if number == i64::MAX => (LAST_DAY + 1) * DAY_MICROS - 1,
        ColumnType::Time if number == DAY_MICROS => DAY_MICROS - 1,
        _ => return None,
    }))
}

/// A value asks for the scale that it shows, since its neighbors will probably use those places. If that leaves too few digits,
/// it asks for the least that it needs.
fn unscaled(body: &[u8], scale: u8, found: &mut Findings) -> Result<i128, Unfit> {
    let (shown, fits) = (numeric::display_scale(body), |scale: &u8| numeric::decode(body, *scale).is_ok());
    let wanted = u8::try_from(shown).ok().filter(|shown| (scale + 1..=PADDED_SCALE_MAX).contains(shown)).filter(fits);
    let needed = match (wanted, numeric::decode(body, scale)) {
        (Some(wanted), _) => wanted,
        (None, Ok(value)) => return Ok(value),
        (None, Err(NotDecimal::Inexact)) => (scale + 1..=PRECISION).find(fits).ok_or(NOT_A_DECIMAL)?,
        (None, Err(NotDecimal::TooWide)) if (0..scale).any(|scale| fits(&scale)) => return Err(NO_COMMON_SCALE),
        (None, Err(_)) => return Err(NOT_A_DECIMAL),
    };
    found.needed_scale = found.needed_scale.max(needed);
    Ok(0)
}
