//! Formats the results of raw engine SQL as text or JSON, using PostgreSQL's output functions.

use arrow_array::{Array, ArrayRef, RecordBatch, cast::AsArray, types};
use arrow_schema::{DataType, IntervalUnit, Schema, TimeUnit};
use coldfront_core::types::ColumnType;
use pgrx::pg_sys;

use super::read;
use crate::{error::Result, pg::io};

/// A formatted value.
pub enum Value {
    Null,
    /// A JSON number, boolean, array or object.
    Json(String),
    Text(String),
}

impl Value {
    pub fn text(self) -> String {
        match self {
            Self::Null => "NULL".to_owned(),
            Self::Json(text) | Self::Text(text) => text,
        }
    }

    fn json(self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Json(text) => text,
            Self::Text(text) => serde_json::Value::from(text).to_string(),
        }
    }
}

/// Whether [`column`] supports every type in a schema.
pub fn are_known(schema: &Schema) -> bool {
    schema.fields().iter().all(|field| is_known(field.data_type()))
}

fn is_known(ty: &DataType) -> bool {
    match ty {
        DataType::Int8
        | DataType::Int16
        | DataType::UInt8
        | DataType::UInt16
        | DataType::UInt32
        | DataType::UInt64
        | DataType::Interval(IntervalUnit::MonthDayNano) => true,
        DataType::List(item) => is_known(item.data_type()),
        DataType::Map(entries, _) => is_known(entries.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| is_known(field.data_type())),
        _ => scalar(ty).is_some(),
    }
}

/// Returns the column type and the type OID for a scalar Arrow type.
fn scalar(ty: &DataType) -> Option<(ColumnType, pg_sys::Oid)> {
    Some(match ty {
        DataType::Boolean => (ColumnType::Bool, pg_sys::BOOLOID),
        DataType::Int32 => (ColumnType::Int4, pg_sys::INT4OID),
        DataType::Int64 => (ColumnType::Int8, pg_sys::INT8OID),
        DataType::Float32 => (ColumnType::Float4, pg_sys::FLOAT4OID),
        DataType::Float64 => (ColumnType::Float8, pg_sys::FLOAT8OID),
        DataType::Decimal128(precision, scale) if *scale >= 0 => {
            (ColumnType::Numeric { precision: *precision, scale: *scale }, pg_sys::NUMERICOID)
        }
        DataType::Utf8 => (ColumnType::Text, pg_sys::TEXTOID),
        DataType::Binary => (ColumnType::Bytea, pg_sys::BYTEAOID),
        DataType::Date32 => (ColumnType::Date, pg_sys::DATEOID),
        DataType::Time64(TimeUnit::Microsecond) => (ColumnType::Time, pg_sys::TIMEOID),
        DataType::Timestamp(TimeUnit::Microsecond, None) => (ColumnType::Timestamp, pg_sys::TIMESTAMPOID),
        DataType::Timestamp(TimeUnit::Microsecond, Some(_)) => (ColumnType::Timestamptz, pg_sys::TIMESTAMPTZOID),
        _ => return None,
    })
}

/// The rows of a batch as JSON objects.
pub fn objects(batch: &RecordBatch) -> Result<Vec<String>> {
    let schema = batch.schema();
    let names = schema.fields().iter().map(|field| field.name().as_str()).collect::<Vec<_>>();
    rows(batch).map(|rows| rows.into_iter().map(|row| object(&names, row)).collect())
}

fn object(names: &[&str], values: Vec<Value>) -> String {
    let key = |name: &str| serde_json::Value::from(name).to_string();
    let members = names.iter().zip(values).map(|(name, value)| format!("{}: {}", key(name), value.json()));
    format!("{{{}}}", members.collect::<Vec<_>>().join(", "))
}

/// The rows of a batch.
pub fn rows(batch: &RecordBatch) -> Result<Vec<Vec<Value>>> {
    let columns = batch.columns().iter().map(column).collect::<Result<Vec<_>>>()?;
    Ok(transpose(columns, batch.num_rows()))
}

fn transpose(columns: Vec<Vec<Value>>, count: usize) -> Vec<Vec<Value>> {
    let mut columns: Vec<_> = columns.into_iter().map(Vec::into_iter).collect();
    (0..count).map(|_| columns.iter_mut().filter_map(Iterator::next).collect()).collect()
}

fn column(array: &ArrayRef) -> Result<Vec<Value>> {
    let mut values: Vec<Value> = match array.data_type() {
        DataType::Int8 => numbers(array.as_primitive::<types::Int8Type>().values()),
        DataType::Int16 => numbers(array.as_primitive::<types::Int16Type>().values()),
        DataType::UInt8 => numbers(array.as_primitive::<types::UInt8Type>().values()),
        DataType::UInt16 => numbers(array.as_primitive::<types::UInt16Type>().values()),
        DataType::UInt32 => numbers(array.as_primitive::<types::UInt32Type>().values()),
        DataType::UInt64 => numbers(array.as_primitive::<types::UInt64Type>().values()),
        DataType::Interval(_) => {
            let values = array.as_primitive::<types::IntervalMonthDayNanoType>().values();
            values.iter().map(|v| Value::Text(interval(v.months, v.days, v.nanoseconds / 1_000))).collect()
        }
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            let item = |i: usize| column(&list.value(i)).map(|items| Value::Json(items_of(items)));
            (0..list.len()).map(item).collect::<Result<_>>()?
        }
        DataType::Map(..) => {
            let map = array.as_map();
            let item = |i: usize| {
                let entries = map.value(i);
                let (keys, values) = (column(entries.column(0))?, column(entries.column(1))?);
                let keys: Vec<String> = keys.into_iter().map(Value::text).collect();
                Ok(Value::Json(object(&keys.iter().map(String::as_str).collect::<Vec<_>>(), values)))
            };
            (0..map.len()).map(item).collect::<Result<_>>()?
        }
        DataType::Struct(fields) => {
            let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
            let columns = array.as_struct().columns().iter().map(column).collect::<Result<Vec<_>>>()?;
            transpose(columns, array.len()).into_iter().map(|row| Value::Json(object(&names, row))).collect()
        }
        other => match scalar(other) {
            Some((ty, oid)) => scalars(array, ty, oid)?,
            None => (0..array.len()).map(|_| Value::Text(format!("<{other}>"))).collect(),
        },
    };
    for (i, value) in values.iter_mut().enumerate() {
        if array.is_null(i) {
            *value = Value::Null;
        }
    }
    Ok(values)
}

fn items_of(items: Vec<Value>) -> String {
    format!("[{}]", items.into_iter().map(Value::json).collect::<Vec<_>>().join(", "))
}

fn numbers<T: ToString>(values: &[T]) -> Vec<Value> {
    values.iter().map(|value| Value::Json(value.to_string())).collect()
}

fn scalars(array: &ArrayRef, ty: ColumnType, oid: pg_sys::Oid) -> Result<Vec<Value>> {
    let datums = read::column(array, ty, -1, "")?;
    let value = |(i, datum): (usize, &pg_sys::Datum)| {
        if array.is_null(i) {
            return Value::Null;
        }
        // SAFETY: the datum is a non-null value of type `oid`, and `datums` keeps its memory alive.
        let text = unsafe { io::output_stored(*datum, oid) };
        match ty {
            ColumnType::Bool => Value::Json((text == "t").to_string()),
            ColumnType::Int4 | ColumnType::Int8 | ColumnType::Numeric { .. } => Value::Json(text),
            // JSON numbers must be finite, so NaN and Infinity become strings.
            ColumnType::Float4 | ColumnType::Float8 if !text.contains(['N', 'I']) => Value::Json(text),
            _ => Value::Text(text),
        }
    };
    Ok(datums.datums.iter().enumerate().map(value).collect())
}

fn interval(months: i32, days: i32, micros: i64) -> String {
    let datum = io::interval_from_text(&format!("{months} mons {days} days {micros} microseconds"), -1);
    // SAFETY: `interval_from_text` has returned a valid interval.
    unsafe { io::interval_to_text(datum) }
}
