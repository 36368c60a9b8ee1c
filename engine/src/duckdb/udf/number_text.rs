//! Conversions between numbers and their text. A `numeric` without a precision is stored as text, in its output format.

use std::borrow::Cow;

use coldfront_core::numeric::{TEXT_PRECISION, TEXT_SCALE};

use super::{
    checked, json,
    scalar::{Decimal, function},
    unsupported,
};
use crate::duckdb::{Connection, Error};

const SYNTAX: &str = "this form of a number";

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_decimal", |text: &str| -> Decimal { decimal(text).map(Decimal) });
    function!(c, c"coldfront_scale", |text: &str| -> i32 {
        Ok(text.bytes().rev().position(|byte| byte == b'.').unwrap_or(0) as i32)
    });
    function!(c, c"coldfront_rescale", |text: &str, scale: i32| -> String { rescale(text, scale) });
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
pub(super) fn parts(text: &str) -> Result<(&str, &str, &str), String> {
    let (sign, digits) = text.split_at(usize::from(text.starts_with('-')));
    let (whole, rest) = digits.split_at(digits.bytes().take_while(u8::is_ascii_digit).count());
    let fraction = rest.strip_prefix('.').unwrap_or(rest);
    let is_plain = !whole.is_empty() && fraction.bytes().all(|digit| digit.is_ascii_digit());
    checked(is_plain, (sign, whole, fraction), SYNTAX)
}

/// Converts a number that has few enough digits for 64 bits, in one pass. Nearly all values qualify.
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

fn decimal(text: &str) -> Result<i128, String> {
    if let Some(unscaled) = short_decimal(text) {
        return Ok(unscaled);
    }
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

/// Rounds to `scale` fractional digits, with ties away from zero.
fn rescale(text: &str, scale: i32) -> Result<String, String> {
    let (sign, whole, fraction) = parts(text)?;
    let scale = scale as usize;
    let Ok(kept) = format!("{whole}{fraction:0<scale$.scale$}").parse::<i128>() else { return unsupported(SYNTAX) };
    let rounded = kept.saturating_add(fraction.as_bytes().get(scale).is_some_and(|digit| *digit >= b'5').into());
    let digits = format!("{rounded:0>width$}", width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    Ok(format!("{}{whole}{}{fraction}", if rounded == 0 { "" } else { sign }, if scale == 0 { "" } else { "." }))
}

/// Returns the output format of a decimal number with an optional exponent.
fn numeric(text: &str) -> Result<Cow<'_, str>, String> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (_, whole, _) = parts(mantissa)?;
    checked(exponent.parse::<i16>().is_ok_and(|exponent| exponent.unsigned_abs() < 1000), (), SYNTAX)?;
    if mantissa.len() == text.len() && !whole.starts_with('0') && !text.ends_with('.') {
        return Ok(text.into());
    }
    let mut out = String::new();
    json::write_number(text, &mut out)?;
    Ok(out.into())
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
