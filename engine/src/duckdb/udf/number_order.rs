//! Sort keys for numbers of any precision. DuckDB's decimals have at most 38 digits, and quotients may have more.

use super::digits::{Computed, Digits};
use super::number::{Blob, Number, SHORT_BYTES};

/// A short key holds this many significant digits.
const HEAD_DIGITS: i32 = 23;
const ALL_DIGITS: i32 = 77;
/// The first two bytes of the key of zero. Those of a positive number are its decimal exponent plus `POSITIVE`.
const ZERO: u128 = 0x8000;
const POSITIVE: i32 = 0x8200;

/// Bytes that sort as their number does. Equal numbers have the same key, whatever their scales.
///
/// A short key has the exponent, the leading digits, and a bit that tells whether others follow. A long one adds those.
pub type Key = Blob<{ SHORT_BYTES + 32 }>;

#[inline(always)]
pub fn order<D: Digits>(number: Number<D>) -> Computed<Key> {
    let (digits, size) = (number.unscaled.count(), number.unscaled.size());
    let (head, tail) = match digits - HEAD_DIGITS {
        more @ 1.. => size.split(D::power(more)?),
        more => (size.times(D::power(-more)?)?, D::ZERO),
    };
    let exponent = if digits == 0 { ZERO } else { (POSITIVE + digits - number.scale) as u128 };
    let head = (exponent << 80 | (head.to_short()? as u128) << 1 | u128::from(tail != D::ZERO)) << 32;
    // Negative numbers sort in reverse.
    let is_negative = number.unscaled < D::ZERO;
    let head = if is_negative { !head } else { head };
    if tail == D::ZERO {
        return Ok(Blob::Short(head.swap_bytes()));
    }
    let tail = tail.to_long().times(Digits::power(ALL_DIGITS - digits)?)?.to_be_bytes();
    let mut key = [0; SHORT_BYTES + 32];
    key[..SHORT_BYTES].copy_from_slice(&head.to_be_bytes()[..SHORT_BYTES]);
    key[SHORT_BYTES..].copy_from_slice(&tail.map(|byte| if is_negative { !byte } else { byte }));
    Ok(Blob::Long(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Vec<u8> {
        match order(<Number>::parse(text).unwrap()).unwrap() {
            Blob::Short(bytes) => bytes.to_le_bytes()[..SHORT_BYTES].into(),
            Blob::Long(bytes) => bytes.into(),
        }
    }

    #[test]
    fn keys_are_ordered_like_their_numbers() {
        let numbers = [
            "-123456789012345678901234567890123456789012",
            "-100.500000000000000000000000000000000000000000002",
            "-100.5000000000000000000000000000000000000000000010",
            "-100.5",
            "-100.49",
            "-100",
            "-99.9",
            "-2",
            "-1.23",
            "-1.2",
            "-0.5",
            "-0.05",
            "-0.00000000000000000000000000000000000000000001",
            "0.000",
            "0.00000000000000000000000000000000000000000001",
            "0.0499",
            "0.05",
            "0.5",
            "1.2",
            "1.23",
            "2",
            "99.9",
            "100",
            "100.49",
            "100.5",
            "100.5000000000000000000000000000000000000000000010",
            "100.500000000000000000000000000000000000000000002",
            "123456789012345678901234567890123456789012",
        ];
        let keys = numbers.map(key);
        assert!(keys.is_sorted_by(|left, right| left < right), "{keys:?}");
        for same in [["1", "1.000"], ["-0.00", "0"], ["0010.50", "10.5"], ["-7", "-7.000000000000000000000000000"]] {
            assert_eq!(key(same[0]), key(same[1]));
        }
    }
}
