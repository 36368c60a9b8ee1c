//! Converts stored values to the bytes that a reply has for them (see [`push_value`]).

use std::fmt::{Debug, Write};

use arrow_array::cast::AsArray;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type, Time64MicrosecondType,
    TimestampMicrosecondType,
};
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_buffer::{Buffer, NullBuffer};
use arrow_schema::{DataType, TimeUnit};
use coldfront_core::index::seek::{Values, push_value};
use coldfront_core::numeric;
use coldfront_lake::nested::{self, scalar as text};
use coldfront_lake::parquet::{adapt, converted};
use iceberg::arrow::type_to_arrow_type;
use iceberg::spec::{PrimitiveLiteral, PrimitiveType as P, Type};
use uuid::Uuid;

use super::schema::Field;
use crate::duckdb::table_scan::Scalar;

/// The values of one column in a batch of rows.
pub enum Cells<'a> {
    Constant(Option<Vec<u8>>),
    Fixed { values: Buffer, width: usize, nulls: Option<NullBuffer> },
    Other(ArrayRef, &'a Field),
}

impl<'a> Cells<'a> {
    /// Converts the only column of a batch to the current type of its field.
    pub fn new(batch: &RecordBatch, field: &'a Field) -> Option<Self> {
        let stored = Some(batch.schema_ref().field(0)).filter(|stored| is_unambiguous(stored.data_type()))?;
        let current = arrow_schema::Field::new("", type_to_arrow_type(field.kind()).ok()?, true);
        let array = match adapt::field_id(stored).map_or(&[][..], |id| field.conversions_from(id)) {
            // The conversion would parse text, as it does for new rows.
            [] if *stored.data_type() == DataType::Utf8 && *current.data_type() != DataType::Utf8 => return None,
            [] => adapt::array(batch.column(0), stored, &current, "a data file").ok()?,
            steps => converted::forward(batch.column(0), steps, current.data_type()).ok()?,
        };
        let Some(width) = array.data_type().primitive_width() else { return Some(Self::Other(array, field)) };
        let data = array.to_data();
        Some(Self::Fixed {
            values: data.buffers()[0].slice(data.offset() * width),
            width,
            nulls: data.nulls().cloned(),
        })
    }

    pub fn get<'b>(&'b self, row: usize, scratch: &'b mut Vec<u8>) -> Option<&'b [u8]> {
        match self {
            Self::Constant(value) => value.as_deref(),
            Self::Fixed { nulls: Some(nulls), .. } if nulls.is_null(row) => None,
            Self::Fixed { values, width, .. } => Some(&values[row * width..][..*width]),
            Self::Other(array, field) => array.is_valid(row).then(|| value(array, field, row, scratch)),
        }
    }
}

/// DuckDB has its own rules for rounding nanoseconds, and for members without field IDs.
fn is_unambiguous(stored: &DataType) -> bool {
    match stored {
        DataType::Timestamp(TimeUnit::Nanosecond, _) => false,
        DataType::List(element) => is_unambiguous(element.data_type()),
        DataType::Struct(members) => {
            members.iter().all(|member| adapt::field_id(member).is_some() && is_unambiguous(member.data_type()))
        }
        _ => true,
    }
}

fn value<'a>(array: &'a ArrayRef, field: &Field, row: usize, scratch: &'a mut Vec<u8>) -> &'a [u8] {
    scratch.clear();
    match field.kind() {
        Type::Primitive(P::String) => return array.as_string::<i32>().value(row).as_bytes(),
        Type::Primitive(P::Binary) => return array.as_binary::<i64>().value(row),
        Type::Primitive(P::Fixed(_)) => return array.as_fixed_size_binary().value(row),
        Type::Primitive(P::Boolean) => scratch.push(array.as_boolean().value(row).into()),
        Type::Primitive(P::Uuid) => scratch.extend(uuid_text(fixed(array.as_fixed_size_binary().value(row)))),
        _ if field.is_float_list() => push_floats(scratch, array, row),
        kind => {
            let mut text = String::new();
            write_text(&mut text, array, kind, row);
            *scratch = text.into_bytes();
        }
    }
    scratch
}

fn push_floats(out: &mut Vec<u8>, lists: &ArrayRef, row: usize) {
    for element in lists.as_list::<i32>().value(row).as_primitive::<Float32Type>() {
        push_value(out, element.map(f32::to_le_bytes).as_ref().map(|bytes| &bytes[..]));
    }
}

pub fn fixed<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().expect("a value has the width of its type")
}

pub fn uuid_text(bytes: [u8; 16]) -> [u8; 36] {
    let mut text = [0; 36];
    Uuid::from_bytes(bytes).hyphenated().encode_lower(&mut text);
    text
}

/// Writes what `coldfront_nested_text` returns in a scan.
fn write_text(out: &mut String, array: &ArrayRef, kind: &Type, row: usize) {
    match kind {
        Type::List(list) => {
            let elements = array.as_list::<i32>().value(row);
            let write = |at, out: &mut String| write_text(out, &elements, &list.element_field.field_type, at);
            nested::write_array(out, elements.len(), |at| elements.is_valid(at), write);
        }
        Type::Struct(members) => {
            let (columns, members) = (array.as_struct().columns(), members.fields());
            let write = |at: usize, out: &mut String| write_text(out, &columns[at], &members[at].field_type, row);
            nested::write_record(out, columns.len(), |at| columns[at].is_valid(row), write);
        }
        Type::Primitive(P::String) => out.push_str(array.as_string::<i32>().value(row)),
        Type::Primitive(P::Binary) => text::write_bytes(out, array.as_binary::<i64>().value(row)),
        Type::Primitive(P::Fixed(_)) => text::write_bytes(out, array.as_fixed_size_binary().value(row)),
        Type::Primitive(P::Boolean) => out.push(if array.as_boolean().value(row) { 't' } else { 'f' }),
        Type::Primitive(P::Int) => debug(out, array.as_primitive::<Int32Type>().value(row)),
        Type::Primitive(P::Long) => debug(out, array.as_primitive::<Int64Type>().value(row)),
        Type::Primitive(P::Float) => debug(out, array.as_primitive::<Float32Type>().value(row)),
        Type::Primitive(P::Double) => debug(out, array.as_primitive::<Float64Type>().value(row)),
        Type::Primitive(P::Uuid) => debug(out, Uuid::from_bytes(fixed(array.as_fixed_size_binary().value(row)))),
        Type::Primitive(P::Date) => text::write_date(out, array.as_primitive::<Date32Type>().value(row)),
        Type::Primitive(P::Time) => text::write_time(out, array.as_primitive::<Time64MicrosecondType>().value(row)),
        Type::Primitive(P::Timestamp | P::Timestamptz) => {
            text::write_timestamp(out, array.as_primitive::<TimestampMicrosecondType>().value(row))
        }
        Type::Primitive(P::Decimal { scale, .. }) => {
            out.push_str(&numeric::to_text(array.as_primitive::<Decimal128Type>().value(row), *scale as u8))
        }
        Type::Map(_) | Type::Primitive(P::TimestampNs | P::TimestamptzNs) => unreachable!("no field has this type"),
    }
}

fn debug(out: &mut String, value: impl Debug) {
    // Writing to a string cannot fail.
    let _ = write!(out, "{value:?}");
}

/// Returns a list of floats as the text of an array. It is the only Iceberg type that clients read in two forms.
pub fn float_list_text(list: &[u8]) -> String {
    let (mut out, elements) = (String::new(), Values(list).collect::<Vec<_>>());
    let write = |at: usize, out: &mut String| debug(out, f32::from_le_bytes(elements[at].map_or([0; 4], fixed)));
    nested::write_array(&mut out, elements.len(), |at| elements[at].is_some(), write);
    out
}

/// Converts a default, a partition value or a bound, if the type can hold it.
pub fn of_scalar(value: &Scalar, kind: &Type) -> Option<Vec<u8>> {
    if let (Type::List(_) | Type::Struct(_), Scalar::Bytes(text)) = (kind, value) {
        if !matches!(kind, Type::List(list) if *list.element_field.field_type == Type::Primitive(P::Float)) {
            return Some(text.to_vec());
        }
        let literal = PrimitiveLiteral::String(str::from_utf8(text).ok()?.to_owned());
        let mut bytes = Vec::new();
        push_floats(&mut bytes, &adapt::repeat(&literal, &type_to_arrow_type(kind).ok()?, 1).ok()?, 0);
        return Some(bytes);
    }
    Some(match (kind.as_primitive_type()?, value) {
        (P::Boolean, Scalar::Integer(number)) => vec![u8::from(*number != 0)],
        (P::Int | P::Date, Scalar::Integer(number)) => i32::try_from(*number).ok()?.to_le_bytes().into(),
        (P::Long | P::Time | P::Timestamp | P::Timestamptz, Scalar::Integer(number)) => {
            i64::try_from(*number).ok()?.to_le_bytes().into()
        }
        (P::Decimal { .. }, Scalar::Integer(number)) => number.to_le_bytes().into(),
        (P::Uuid, Scalar::Integer(number)) => uuid_text(Scalar::uuid_bytes(*number)).into(),
        (P::Float, Scalar::Float(number)) => (*number as f32).to_le_bytes().into(),
        (P::Double, Scalar::Float(number)) => number.to_le_bytes().into(),
        (P::String | P::Binary | P::Fixed(_), Scalar::Bytes(bytes)) => bytes.to_vec(),
        _ => return None,
    })
}
