//! Turns the rows of a reply to `Seek` into Arrow columns, so that they become datums like those of any scan.

use std::sync::Arc;

use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BinaryArray, BooleanArray, ListArray, PrimitiveArray, StringArray, types,
};
use arrow_schema::DataType;
use coldfront_core::{index::seek::Values, types::ColumnType};

type Value<'a> = Option<&'a [u8]>;

/// Returns `None` unless the bytes are `rows` rows of these types.
pub fn columns(bytes: &[u8], rows: usize, types: &[ColumnType]) -> Option<Vec<ArrayRef>> {
    let mut values = Vec::with_capacity(rows * types.len());
    values.extend(Values(bytes));
    (values.len() == rows * types.len()).then_some(())?;
    let of = |at| values.iter().copied().skip(at).step_by(types.len());
    types.iter().enumerate().map(|(at, ty)| column(of(at), ty.arrow_type())).collect()
}

fn parse<'a, T>(
    values: impl Iterator<Item = Value<'a>>,
    read: impl Fn(&'a [u8]) -> Option<T>,
) -> Option<Vec<Option<T>>> {
    values.map(|value| value.map_or(Some(None), |bytes| read(bytes).map(Some))).collect()
}

fn numbers<'a, T: ArrowPrimitiveType, const N: usize>(
    values: impl Iterator<Item = Value<'a>>,
    read: fn([u8; N]) -> T::Native,
    ty: DataType,
) -> Option<ArrayRef> {
    let values = parse(values, |bytes| bytes.try_into().ok().map(read))?;
    let nulls = values.iter().any(Option::is_none).then(|| values.iter().map(Option::is_some).collect());
    let values = values.iter().map(|value| value.unwrap_or_default()).collect();
    Some(Arc::new(PrimitiveArray::<T>::new(values, nulls).with_data_type(ty)))
}

fn column<'a>(values: impl Iterator<Item = Value<'a>>, ty: DataType) -> Option<ArrayRef> {
    match ty {
        DataType::Int32 => numbers::<types::Int32Type, _>(values, i32::from_le_bytes, ty),
        DataType::Int64 => numbers::<types::Int64Type, _>(values, i64::from_le_bytes, ty),
        DataType::Float32 => numbers::<types::Float32Type, _>(values, f32::from_le_bytes, ty),
        DataType::Float64 => numbers::<types::Float64Type, _>(values, f64::from_le_bytes, ty),
        DataType::Decimal128(..) => numbers::<types::Decimal128Type, _>(values, i128::from_le_bytes, ty),
        DataType::Date32 => numbers::<types::Date32Type, _>(values, i32::from_le_bytes, ty),
        DataType::Time64(_) => numbers::<types::Time64MicrosecondType, _>(values, i64::from_le_bytes, ty),
        DataType::Timestamp(..) => numbers::<types::TimestampMicrosecondType, _>(values, i64::from_le_bytes, ty),
        DataType::Boolean => Some(Arc::new(BooleanArray::from(parse(values, |bytes| Some(*bytes.first()? != 0))?))),
        DataType::Utf8 => Some(Arc::new(StringArray::from(parse(values, |bytes| str::from_utf8(bytes).ok())?))),
        DataType::Binary => Some(Arc::new(values.collect::<BinaryArray>())),
        DataType::List(_) => {
            let floats = |list| parse(Values(list), |bytes| bytes.try_into().ok().map(f32::from_le_bytes));
            Some(Arc::new(ListArray::from_iter_primitive::<types::Float32Type, _, _>(parse(values, floats)?)))
        }
        _ => None,
    }
}
