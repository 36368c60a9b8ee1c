//! A `numeric` value with its display scale, and its packed form, in which it passes from one function to the next.

use arrow_buffer::i256;

use super::digits::{Computed, Digits, Failure};
use super::number_text;

/// A blob of this size is stored in DuckDB's vector itself. As a number, it holds the scale and 26 digits.
pub const SHORT_BYTES: usize = 12;
pub const LONG_BYTES: usize = 33;

pub enum Blob<const LONG: usize> {
    /// The blob consists of the first [`SHORT_BYTES`] of this, least significant first.
    Short(u128),
    Long([u8; LONG]),
}

/// With the default type, it has about 76 digits at most.
#[derive(Clone, Copy)]
pub struct Number<D = i256> {
    pub unscaled: D,
    pub scale: i32,
}

#[derive(Clone, Copy)]
pub enum Rounding {
    /// Ties are rounded away from zero.
    Nearest,
    TowardZero,
    Floor,
    Ceiling,
}

impl<D: Digits> Number<D> {
    /// Fails unless the scale can be packed.
    #[inline(always)]
    pub fn new(unscaled: D, scale: i32) -> Computed<Self> {
        if u8::try_from(scale).is_ok() { Ok(Self { unscaled, scale }) } else { Err(Failure::TooLong) }
    }

    #[inline(always)]
    pub fn parse(text: &str) -> Computed<Self> {
        let (sign, whole, fraction) = number_text::parts(text).map_err(|_| Failure::Syntax)?;
        let append =
            |value, digits: &[u8]| digits.iter().fold(value, |value: u64, digit| value * 10 + u64::from(digit - b'0'));
        let mut size = D::ZERO;
        if whole.len() + fraction.len() <= 19 {
            size = D::from_short(append(append(0, whole.as_bytes()), fraction.as_bytes()).into());
        } else {
            for digits in whole.as_bytes().chunks(19).chain(fraction.as_bytes().chunks(19)) {
                size = size.times(D::power(digits.len() as i32)?)?.plus(D::from_short(append(0, digits).into()))?;
            }
        }
        Self::new(size.negated_if(!sign.is_empty()), fraction.len() as i32)
    }

    /// Returns the scale and then the two's complement, least significant byte first.
    #[inline(always)]
    pub fn pack(self) -> Blob<LONG_BYTES> {
        match self.unscaled.to_short() {
            Ok(value) if value << 40 >> 40 == value => Blob::Short((value << 8 | i128::from(self.scale)) as u128),
            _ => {
                let mut bytes = [self.scale as u8; LONG_BYTES];
                bytes[1..].copy_from_slice(&self.unscaled.to_long().to_le_bytes());
                Blob::Long(bytes)
            }
        }
    }

    /// Any other length stands for a number that was too long.
    #[inline(always)]
    pub fn unpack(bytes: &[u8]) -> Computed<Self> {
        let unscaled = match (bytes.len(), bytes.first_chunk(), bytes.last_chunk(), bytes.last_chunk()) {
            (SHORT_BYTES, Some(low), Some(high), _) => {
                D::from_short((i128::from(i32::from_le_bytes(*high)) << 64 | i128::from(u64::from_le_bytes(*low))) >> 8)
            }
            (LONG_BYTES, .., Some(all)) => D::from_long(i256::from_le_bytes(*all))?,
            _ => return Err(Failure::TooLong),
        };
        Ok(Self { unscaled, scale: bytes[0].into() })
    }

    #[inline(always)]
    pub fn negated(self) -> Self {
        Self { unscaled: self.unscaled.negated_if(true), ..self }
    }

    #[inline(always)]
    pub fn size(self) -> Self {
        Self { unscaled: self.unscaled.size(), ..self }
    }

    #[inline(always)]
    pub fn sum(self, other: Self) -> Computed<Self> {
        let (finer, coarser) = if self.scale >= other.scale { (self, other) } else { (other, self) };
        Ok(Self { unscaled: finer.unscaled.plus(coarser.unscaled_to(finer.scale)?)?, ..finer })
    }

    #[inline(always)]
    pub fn product(self, other: Self) -> Computed<Self> {
        Self::new(self.unscaled.times(other.unscaled)?, self.scale + other.scale)
    }

    /// Returns PostgreSQL's output, which has all decimal places.
    pub fn text(self) -> String {
        // Printing an `i256` is many times slower than printing an `i128`.
        let (size, scale) = (self.unscaled.size(), self.scale as usize);
        let digits = size.to_short().map_or_else(|_| size.to_string(), |size| size.to_string());
        let (whole, fraction) = digits.split_at(digits.len().saturating_sub(scale));
        let mut text = String::with_capacity(whole.len() + scale + 3);
        text.push_str(if self.unscaled < D::ZERO { "-" } else { "" });
        text.push_str(if whole.is_empty() { "0" } else { whole });
        text.push_str(if scale > 0 { "." } else { "" });
        text.extend(std::iter::repeat_n('0', scale - fraction.len()));
        text + fraction
    }

    /// Returns the unscaled value at a larger scale. A smaller one leaves it as it is.
    #[inline(always)]
    pub fn unscaled_to(self, scale: i32) -> Computed<D> {
        self.unscaled.times(D::power((scale - self.scale).max(0))?)
    }

    /// Returns the unscaled value at any scale, which may be negative.
    #[inline(always)]
    pub fn rounded_to(self, scale: i32, rounding: Rounding) -> Computed<D> {
        if scale >= self.scale {
            return self.unscaled_to(scale);
        }
        divided(self.unscaled, D::power(self.scale - scale)?, rounding)
    }
}

/// Divides to an integer. The divisor must not be zero.
#[inline(always)]
pub fn divided<D: Digits>(dividend: D, divisor: D, rounding: Rounding) -> Computed<D> {
    let (is_negative, by) = ((dividend < D::ZERO) != (divisor < D::ZERO), divisor.size());
    let (whole, rest) = dividend.size().split(by);
    let grows = match rounding {
        Rounding::Nearest => rest >= by.plus(rest.negated_if(true))?,
        Rounding::TowardZero => false,
        Rounding::Floor => is_negative && rest != D::ZERO,
        Rounding::Ceiling => !is_negative && rest != D::ZERO,
    };
    Ok(whole.plus(D::from_short(grows.into()))?.negated_if(is_negative))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_survives_packing_and_printing() {
        for digits in 1..=76 {
            let nines = "9".repeat(digits);
            for text in [format!("-{nines}"), format!("0.00{nines}"), format!("1{}", "0".repeat(digits - 1))] {
                let number = <Number>::parse(&text).unwrap();
                assert_eq!(number.unscaled.count(), digits as i32);
                let unpacked = match number.pack() {
                    Blob::Short(bytes) => <Number>::unpack(&bytes.to_le_bytes()[..SHORT_BYTES]),
                    Blob::Long(bytes) => <Number>::unpack(&bytes),
                };
                assert_eq!(unpacked.unwrap().text(), text);
                assert_eq!(Number::<i128>::parse(&text).map(Number::text).unwrap_or(text.clone()), text);
            }
        }
        assert!(<Number>::parse(&"9".repeat(78)).is_err() && <Number>::parse("NaN").is_err());
        assert!(<Number>::unpack(&[]).is_err());
    }

    #[test]
    fn each_rounding_has_its_direction() {
        use Rounding::*;
        for (text, expected) in [("2.5", [3, 2, 2, 3]), ("-2.5", [-3, -2, -3, -2]), ("-0.49", [0, 0, -1, 0])] {
            let rounded = |rounding| Number::<i128>::parse(text).unwrap().rounded_to(0, rounding).unwrap();
            assert_eq!([Nearest, TowardZero, Floor, Ceiling].map(rounded), expected, "{text}");
        }
    }
}
