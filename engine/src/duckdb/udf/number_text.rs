//! Conversions between numbers and their text. A `numeric` without a precision is stored as text, in its output format.

use std::{borrow::Cow, cmp::Ordering};

use coldfront_core::numeric::{TEXT_PRECISION, TEXT_SCALE};

use super::{
    checked, json,
    scalar::{Decimal, function},
    unsupported,
};
use crate::duckdb::{Connection, Error};

const SYNTAX: &str = "this form of a number";

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_decimal", |text: &str| -> Decimal {
        short_decimal(text).map_or_else(|| long_decimal(text), Ok).map(Decimal)
    });
    function!(c, c"coldfront_scale", |text: &str| -> i32 {
        Ok(text.bytes().rev().position(|byte| byte == b'.').unwrap_or(0) as i32)
    });
    function!(c, c"coldfront_rescale", |text: &str, scale: i32| -> Cow<str> { rescale(text, scale as usize) });
    function!(c, c"coldfront_parse_numeric", |text: &str| -> Cow<str> { numeric(text) });
    function!(c, c"coldfront_parse_integer", |text: &str| -> i64 {
        text.parse::<i64>().or_else(|_| unsupported(SYNTAX))
    });
    function!(c, c"coldfront_parse_double", |text: &str| -> f64 { float(text, f64::is_normal) });
    function!(c, c"coldfront_parse_real", |text: &str| -> f32 { float(text, f32::is_normal) });
    function!(c, c"coldfront_parse_boolean", |text: &str| -> bool { boolean(text) });
    function!(c, c"coldfront_float_numeric", |x: f64, digits: i32| -> String { from_float(x, digits) });
    function!(c, c"coldfront_divisor", |divisor: i64| -> i64 { checked(divisor != 0, divisor, "division by zero") });
    function!(c, c"coldfront_floor_quotient", |dividend: i64, divisor: i64| -> i64 {
        floor_quotient(dividend, divisor)
    });
    Ok(())
}

/// Splits a plain decimal number into its sign, its integer digits and its fractional digits.
#[inline]
pub(super) fn parts(text: &str) -> Result<(&str, &str, &str), String> {
    let (sign, digits) = text.split_at(usize::from(text.starts_with('-')));
    let (whole, rest) = digits.split_at(digits.bytes().take_while(u8::is_ascii_digit).count());
    let fraction = rest.strip_prefix('.').unwrap_or(rest);
    let is_plain = !whole.is_empty() && fraction.bytes().all(|digit| digit.is_ascii_digit());
    checked(is_plain, (sign, whole, fraction), SYNTAX)
}

/// Compares two numbers of any length, in the output format of `numeric`.
pub(super) fn compare(one: &str, other: &str) -> Result<Ordering, String> {
    let [one, other] = [parts(one)?, parts(other)?]
        .map(|(sign, whole, fraction)| (sign.is_empty(), (whole.len(), whole, fraction.trim_end_matches('0'))));
    Ok(one.0.cmp(&other.0).then(if one.0 { one.1.cmp(&other.1) } else { other.1.cmp(&one.1) }))
}

/// Converts a number that has few enough digits for 64 bits, in one pass. Nearly all values qualify.
#[inline]
fn short_decimal(text: &str) -> Option<i128> {
    let digits = text.strip_prefix('-').unwrap_or(text).as_bytes();
    (1..=usize::from(TEXT_PRECISION - TEXT_SCALE)).contains(&digits.len()).then_some(())?;
    let (mut value, mut scale) = (0_i64, None);
    for (at, byte) in digits.iter().enumerate() {
        match byte {
            b'0'..=b'9' => value = value * 10 + i64::from(byte - b'0'),
            b'.' if at > 0 && scale.is_none() => scale = Some(digits.len() - at - 1),
            _ => return None,
        }
    }
    let factor = 10_i64.pow(u32::from(TEXT_SCALE).checked_sub(scale.unwrap_or(0) as u32)?);
    Some(i128::from(if digits.len() < text.len() { -value } else { value }) * i128::from(factor))
}

fn long_decimal(text: &str) -> Result<i128, String> {
    let (sign, whole, fraction) = parts(text)?;
    let fraction = fraction.trim_end_matches('0');
    if whole.len() > usize::from(TEXT_PRECISION - TEXT_SCALE) || fraction.len() > usize::from(TEXT_SCALE) {
        return unsupported("a numeric value with so many digits");
    }
    let value = |digits: &str| digits.bytes().fold(0_u64, |value, digit| value * 10 + u64::from(digit - b'0'));
    let fraction = value(fraction) * 10_u64.pow(u32::from(TEXT_SCALE) - fraction.len() as u32);
    let unscaled = i128::from(value(whole)) * 10_i128.pow(TEXT_SCALE.into()) + i128::from(fraction);
    Ok(if sign.is_empty() { unscaled } else { -unscaled })
}

/// Rounds to at most `scale` fractional digits, with ties away from zero. The result is meant for a cast, so it can be
/// a negative zero.
fn rescale(text: &str, scale: usize) -> Result<Cow<'_, str>, String> {
    let (sign, whole, fraction) = parts(text)?;
    let decimals = scale.min(fraction.len());
    let kept = &text[..sign.len() + whole.len() + usize::from(decimals > 0) + decimals];
    if fraction.as_bytes().get(scale).is_none_or(|digit| *digit < b'5') {
        return Ok(kept.into());
    }
    let (head, nines) = kept.split_at(kept.trim_end_matches(['9', '.']).len());
    let mut rounded = String::with_capacity(kept.len() + 1);
    match head.as_bytes() {
        [before @ .., digit @ b'0'..=b'8'] => {
            rounded.push_str(&head[..before.len()]);
            rounded.push(char::from(digit + 1));
        }
        _ => rounded.extend([sign, "1"]),
    }
    rounded.extend(nines.bytes().map(|byte| if byte == b'9' { '0' } else { '.' }));
    Ok(rounded.into())
}

/// Whether a text is a number in the output format of `numeric`.
#[inline]
pub(super) fn is_printed(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text).as_bytes();
    let (mut points, mut is_plain, mut is_zero) = (0, true, true);
    for byte in digits {
        points += usize::from(*byte == b'.');
        is_plain &= byte.is_ascii_digit() | (*byte == b'.');
        is_zero &= *byte <= b'0';
    }
    let has_odd_end = matches!(digits, [] | [b'.', ..] | [.., b'.'] | [b'0', b'0'..=b'9', ..]);
    is_plain && points <= 1 && !has_odd_end && !(is_zero && digits.len() < text.len())
}

/// Returns the output format of a decimal number with an optional exponent.
#[inline]
fn numeric(text: &str) -> Result<Cow<'_, str>, String> {
    if is_printed(text) { Ok(text.into()) } else { reprinted(text).map(Cow::Owned) }
}

fn reprinted(text: &str) -> Result<String, String> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    parts(mantissa)?;
    checked(exponent.parse::<i16>().is_ok_and(|exponent| exponent.unsigned_abs() < 1000), (), SYNTAX)?;
    let mut out = String::new();
    json::write_number(text, &mut out)?;
    Ok(out)
}

fn float<T: std::str::FromStr + Copy>(text: &str, is_normal: fn(T) -> bool) -> Result<T, String> {
    let is_zero = || text.bytes().all(|byte| matches!(byte, b'0' | b'.'));
    match text.parse() {
        Ok(value) if is_normal(value) || is_zero() => Ok(value),
        _ => unsupported(SYNTAX),
    }
}

fn boolean(text: &str) -> Result<bool, String> {
    let is = |words: [&str; 6]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let value = is(["true", "t", "yes", "y", "on", "1"]);
    checked(value || is(["false", "f", "no", "n", "off", "0"]), value, "this form of a boolean")
}

/// Converts a float to `numeric` as PostgreSQL does, by printing it with a fixed number of significant digits.
fn from_float(x: f64, digits: i32) -> Result<String, String> {
    let printed = format!("{x:.precision$e}", precision = digits as usize - 1);
    let Some((mantissa, exponent)) = printed.split_once('e') else { return unsupported(SYNTAX) };
    let mut out = String::new();
    json::write_number(&format!("{}e{exponent}", mantissa.trim_end_matches('0').trim_end_matches('.')), &mut out)?;
    Ok(out)
}

/// PostgreSQL rounds a quotient to at least 16 significant digits, which cannot change its floor below this size.
fn floor_quotient(dividend: i64, divisor: i64) -> Result<i64, String> {
    checked(divisor > 0 && dividend.unsigned_abs() < 10_u64.pow(16), (), "so large a dividend")?;
    Ok(dividend.div_euclid(divisor))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all texts of up to `length` of these characters.
    fn texts(characters: &str, length: usize) -> Vec<String> {
        let shorter = if length == 0 { Vec::new() } else { texts(characters, length - 1) };
        let longer = shorter.iter().flat_map(|text| characters.chars().map(move |last| format!("{text}{last}")));
        longer.chain([String::new()]).collect()
    }

    #[test]
    fn a_number_is_printed_if_printing_keeps_it() {
        for text in texts("-.01e ", 6) {
            assert_eq!(is_printed(&text), reprinted(&text).is_ok_and(|printed| printed == text), "{text}");
        }
    }

    #[test]
    fn texts_compare_as_their_numbers() {
        let numbers: Vec<_> = texts("-.019", 4).into_iter().filter(|text| is_printed(text)).collect();
        for one in &numbers {
            for other in &numbers {
                assert_eq!(compare(one, other), Ok(short_decimal(one).cmp(&short_decimal(other))), "{one} {other}");
            }
        }
    }

    #[test]
    fn ties_are_rounded_away_from_zero() {
        for text in texts("-.0459", 6).iter().filter(|text| is_printed(text)) {
            for scale in 0..4 {
                let (exact, unit) = (long_decimal(text).unwrap(), 10_i128.pow(u32::from(TEXT_SCALE) - scale));
                let rounded = rescale(text, scale as usize).unwrap();
                assert_eq!(short_decimal(&rounded), Some((exact + exact.signum() * unit / 2) / unit * unit), "{text}");
                assert!(parts(&rounded).unwrap().2.len() <= scale as usize && !rounded.ends_with('.'), "{text}");
            }
        }
    }
}
