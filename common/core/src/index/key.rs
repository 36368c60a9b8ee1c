//! Encodes keys so that they compare as bytes in the order of PostgreSQL's B-trees.
//!
//! No encoded value is a prefix of another, so the keys that begin with certain values form one range.

use serde::{Deserialize, Serialize};

/// Runs of any other version are discarded.
pub const VERSION: u32 = 1;

const NULL_FIRST: u8 = 0;
/// Precedes each value.
pub const NOT_NULL: u8 = 1;
const NULL_LAST: u8 = 2;
/// The length of the mark that ends a [`Value::Bytes`].
pub const TERMINATOR_BYTES: usize = 2;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Order {
    pub is_descending: bool,
    pub nulls_first: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Value<'a> {
    Null,
    /// An integer of any width, a boolean, a time, or a date or timestamp in [PostgreSQL's epoch](crate::epoch).
    Integer(i64),
    /// The unscaled value, at the scale of its column.
    Decimal(i128),
    /// A float of either width.
    Float(f64),
    Uuid([u8; 16]),
    /// `bytea`, or text. A `char(n)` has no trailing spaces.
    Bytes(&'a [u8]),
}

/// Appends the value of the next key column.
pub fn push(key: &mut Vec<u8>, value: Value, order: Order) {
    let start = key.len() + 1;
    key.push(NOT_NULL);
    match value {
        Value::Null => key[start - 1] = if order.nulls_first { NULL_FIRST } else { NULL_LAST },
        Value::Integer(number) => key.extend((number ^ i64::MIN).to_be_bytes()),
        Value::Decimal(number) => key.extend((number ^ i128::MIN).to_be_bytes()),
        Value::Float(number) => {
            // All NaNs are equal and greatest, and the addition turns a negative zero into zero.
            let bits = if number.is_nan() { i64::MAX } else { (number + 0.0).to_bits() as i64 };
            key.extend(if bits < 0 { !bits } else { bits ^ i64::MIN }.to_be_bytes());
        }
        Value::Uuid(bytes) => key.extend(bytes),
        Value::Bytes(bytes) => {
            for part in bytes.split(|byte| *byte == 0) {
                key.extend_from_slice(part);
                key.extend([0, u8::MAX]);
            }
            key.pop();
            key.push(0);
        }
    }
    if order.is_descending {
        key[start..].iter_mut().for_each(|byte| *byte = !*byte);
    }
}

/// Returns the least byte string that follows all keys with a prefix.
pub fn after(mut prefix: Vec<u8>) -> Vec<u8> {
    while prefix.pop_if(|byte| *byte == u8::MAX).is_some() {}
    match prefix.last_mut() {
        Some(byte) => *byte += 1,
        None => prefix.push(u8::MAX),
    }
    prefix
}

#[cfg(test)]
mod tests {
    use super::{Value::*, *};

    fn encoded(value: Value, is_descending: bool) -> Vec<u8> {
        let mut key = Vec::new();
        push(&mut key, value, Order { is_descending, nulls_first: is_descending });
        key
    }

    #[test]
    fn keys_sort_like_values_and_prefixes_form_ranges() {
        let floats = [f64::NEG_INFINITY, -1.0, -5e-324, 0.0, 5e-324, f64::MAX, f64::INFINITY, f64::NAN];
        let texts: [&[u8]; 8] = [b"", b"\0", b"\0\0", b"\0\xff", b"\x01", b"a", b"a\0", b"\xff"];
        for mut values in [
            [i64::MIN, -1, 0, 255, 256, i64::MAX].map(Integer).to_vec(),
            [i128::MIN, -1, 0, i128::MAX].map(Decimal).to_vec(),
            [[0; 16], [127; 16], [255; 16]].map(Uuid).to_vec(),
            floats.map(Float).to_vec(),
            texts.map(Bytes).to_vec(),
        ] {
            values.push(Null);
            for pair in values.windows(2) {
                for (low, high, is_descending) in [(pair[0], pair[1], false), (pair[1], pair[0], true)] {
                    let (low, high) = (encoded(low, is_descending), encoded(high, is_descending));
                    assert!([&low[..], &[NULL_LAST]].concat() < after(low.clone()) && after(low) <= high, "{pair:?}");
                }
            }
        }
    }

    #[test]
    fn equal_floats_have_one_key() {
        assert_eq!(encoded(Float(-0.0), false), encoded(Float(0.0), false));
        assert_eq!(encoded(Float(-f64::NAN), false), encoded(Float(f64::NAN), false));
    }
}
