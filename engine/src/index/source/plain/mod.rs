//! Converts the values that the [direct reader](coldfront_lake::parquet::direct) returns to the bytes of a reply. It must
//! agree with [`Cells`](super::values::Cells), which does the same for Arrow.

use arrow_schema::{DataType as D, TimeUnit::Microsecond};
use coldfront_core::index::seek::push_value;
use iceberg::spec::{PrimitiveType as P, Type};
use parquet::basic::Type as Physical;

use super::values::uuid_text;

#[derive(Clone, Copy)]
pub enum Conversion {
    None,
    Text,
    Uuid,
    IntToLong,
    FloatToDouble,
    /// Parquet stores short decimals as integers, and long ones as bytes in big-endian order.
    IntegerToDecimal,
    BytesToDecimal,
}

impl Conversion {
    /// `stored` is the type that Arrow gives the column. Returns `None` if the conversion is left to Arrow.
    pub fn between(stored: &D, physical: Physical, current: &Type) -> Option<Self> {
        Some(match (stored, current.as_primitive_type()?) {
            (D::Boolean, P::Boolean)
            | (D::Int32, P::Int)
            | (D::Int64, P::Long)
            | (D::Float32, P::Float)
            | (D::Float64, P::Double)
            | (D::Date32, P::Date)
            | (D::Time64(Microsecond), P::Time)
            | (D::Timestamp(Microsecond, _), P::Timestamp | P::Timestamptz)
            | (D::Binary, P::Binary) => Self::None,
            (D::FixedSizeBinary(stored), P::Fixed(current)) if u64::try_from(*stored) == Ok(*current) => Self::None,
            (D::FixedSizeBinary(16), P::Uuid) => Self::Uuid,
            (D::Utf8, P::String) => Self::Text,
            (D::Int32, P::Long) => Self::IntToLong,
            (D::Float32, P::Double) => Self::FloatToDouble,
            (D::Decimal128(digits, places), P::Decimal { precision, scale })
                if u32::from(*digits) <= *precision && u32::try_from(*places) == Ok(*scale) =>
            {
                match physical {
                    Physical::INT32 | Physical::INT64 => Self::IntegerToDecimal,
                    Physical::FIXED_LEN_BYTE_ARRAY => Self::BytesToDecimal,
                    _ => return None,
                }
            }
            _ => return None,
        })
    }

    /// Appends a value to a row. Returns `None` if it is not valid for its type.
    pub fn push(self, row: &mut Vec<u8>, value: Option<&[u8]>) -> Option<()> {
        let mut push = |bytes: &[u8]| push_value(row, Some(bytes));
        match (self, value) {
            (Self::None, _) | (_, None) => push_value(row, value),
            (Self::Text, Some(value)) => push(str::from_utf8(value).ok()?.as_bytes()),
            (Self::Uuid, Some(value)) => push(&uuid_text(value.try_into().ok()?)),
            (Self::IntToLong, Some(value)) => {
                push(&i64::from(i32::from_le_bytes(value.try_into().ok()?)).to_le_bytes())
            }
            (Self::FloatToDouble, Some(value)) => {
                push(&f64::from(f32::from_le_bytes(value.try_into().ok()?)).to_le_bytes())
            }
            (Self::IntegerToDecimal, Some(value)) => push(&signed(value.iter().rev())?.to_le_bytes()),
            (Self::BytesToDecimal, Some(value)) => push(&signed(value.iter())?.to_le_bytes()),
        }
        Some(())
    }
}

/// Reads a number in two's complement, beginning with its most significant byte.
pub(super) fn signed<'a>(mut bytes: impl ExactSizeIterator<Item = &'a u8>) -> Option<i128> {
    let first = i128::from(bytes.next()?.cast_signed());
    (bytes.len() < size_of::<i128>()).then(|| bytes.fold(first, |number, byte| number << 8 | i128::from(*byte)))
}

#[cfg(test)]
mod tests;
