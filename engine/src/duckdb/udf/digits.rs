//! The integers that hold the digits of a number. Arithmetic is written once for both: it first runs on an `i128`, which
//! suffices for nearly all values and stays in registers, and again on an `i256` if that fails.

use arrow_buffer::i256;

pub static POWERS: [u128; 39] = {
    let (mut powers, mut at) = ([1; 39], 1);
    while at < powers.len() {
        powers[at] = powers[at - 1] * 10;
        at += 1;
    }
    powers
};

#[derive(Clone, Copy, Debug)]
pub enum Failure {
    TooLong,
    DivisionByZero,
    /// The text is not a plain decimal number.
    Syntax,
}

impl From<Failure> for String {
    #[cold]
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::TooLong => "22000: the engine does not support a number with so many digits here".into(),
            Failure::DivisionByZero => "22012: division by zero".into(),
            Failure::Syntax => "22000: the engine does not support this form of a number".into(),
        }
    }
}

pub type Computed<T> = Result<T, Failure>;

/// No value is the smallest one of its type, so each can be negated.
pub trait Digits: Copy + Ord + ToString {
    const ZERO: Self;

    fn from_short(value: i128) -> Self;
    fn from_long(value: i256) -> Computed<Self>;
    fn to_short(self) -> Computed<i128>;
    fn to_long(self) -> i256;
    /// Returns a power of ten.
    fn power(exponent: i32) -> Computed<Self>;
    /// Returns the number of digits. Zero has none.
    fn count(self) -> i32;
    fn negated_if(self, condition: bool) -> Self;
    fn plus(self, other: Self) -> Computed<Self>;
    fn times(self, other: Self) -> Computed<Self>;
    /// Returns the quotient and the remainder. The value is not negative, and the divisor is positive.
    fn split(self, divisor: Self) -> (Self, Self);

    #[inline(always)]
    fn size(self) -> Self {
        self.negated_if(self < Self::ZERO)
    }
}

impl Digits for i128 {
    const ZERO: Self = 0;

    #[inline(always)]
    fn from_short(value: i128) -> Self {
        value
    }

    #[inline(always)]
    fn from_long(value: i256) -> Computed<Self> {
        value.to_short()
    }

    #[inline(always)]
    fn to_short(self) -> Computed<i128> {
        Ok(self)
    }

    #[inline(always)]
    fn to_long(self) -> i256 {
        i256::from_i128(self)
    }

    #[inline(always)]
    fn power(exponent: i32) -> Computed<Self> {
        POWERS.get(exponent as usize).map(|power| *power as i128).ok_or(Failure::TooLong)
    }

    #[inline(always)]
    fn count(self) -> i32 {
        // The factor is the decimal logarithm of two. Unlike `ilog10`, this needs no division.
        let size = self.unsigned_abs();
        let at_least = ((u128::BITS - size.leading_zeros()) * 1233) >> 12;
        at_least as i32 + i32::from(size >= POWERS[at_least as usize])
    }

    #[inline(always)]
    fn negated_if(self, condition: bool) -> Self {
        if condition { self.wrapping_neg() } else { self }
    }

    #[inline(always)]
    fn plus(self, other: Self) -> Computed<Self> {
        self.checked_add(other).filter(|sum| *sum != Self::MIN).ok_or(Failure::TooLong)
    }

    #[inline(always)]
    fn times(self, other: Self) -> Computed<Self> {
        // The check for an overflow is much cheaper without signs.
        let size = self.unsigned_abs().checked_mul(other.unsigned_abs()).and_then(|size| i128::try_from(size).ok());
        Ok(size.ok_or(Failure::TooLong)?.negated_if((self < 0) != (other < 0)))
    }

    #[inline(always)]
    fn split(self, divisor: Self) -> (Self, Self) {
        let whole = match (self | divisor) >> 64 {
            0 => i128::from(self as u64 / divisor as u64),
            _ => (self as u128 / divisor as u128) as i128,
        };
        (whole, self - whole * divisor)
    }
}

impl Digits for i256 {
    const ZERO: Self = i256::from_i128(0);

    fn from_short(value: i128) -> Self {
        Self::from_i128(value)
    }

    fn from_long(value: i256) -> Computed<Self> {
        if value == Self::MIN { Err(Failure::TooLong) } else { Ok(value) }
    }

    #[inline(always)]
    fn to_short(self) -> Computed<i128> {
        let (low, high) = self.to_parts();
        let short = low as i128;
        if high == short >> 127 && short != i128::MIN { Ok(short) } else { Err(Failure::TooLong) }
    }

    fn to_long(self) -> i256 {
        self
    }

    fn power(exponent: i32) -> Computed<Self> {
        let part = exponent.min(38);
        Self::from_i128(i128::power(part)?).times(Self::from_i128(i128::power(exponent - part)?))
    }

    fn count(self) -> i32 {
        self.to_short().map_or_else(|_| self.size().to_string().len() as i32, Digits::count)
    }

    fn negated_if(self, condition: bool) -> Self {
        if condition { self.wrapping_neg() } else { self }
    }

    fn plus(self, other: Self) -> Computed<Self> {
        Self::from_long(self.checked_add(other).ok_or(Failure::TooLong)?)
    }

    fn times(self, other: Self) -> Computed<Self> {
        Self::from_long(self.checked_mul(other).ok_or(Failure::TooLong)?)
    }

    fn split(self, divisor: Self) -> (Self, Self) {
        let whole = self.wrapping_div(divisor);
        (whole, self.wrapping_sub(whole.wrapping_mul(divisor)))
    }
}
