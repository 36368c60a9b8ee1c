//! Floating-point functions. PostgreSQL raises an error for overflow, underflow and division by zero, whereas DuckDB
//! returns infinity or zero.

use std::borrow::Cow;

use super::{array, checked, scalar::function, unsupported};
use crate::duckdb::{Connection, Error};

const RANGE: &str = "a floating-point value that is out of range";
/// The squares of numbers up to this size, and the product of two sums of them, cannot overflow.
const MODERATE: f64 = 1e70;
const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_add", |a: f64, b: f64| -> f64 { sum(a + b, a, b) });
    function!(c, c"coldfront_subtract", |a: f64, b: f64| -> f64 { sum(a - b, a, b) });
    function!(c, c"coldfront_multiply", |a: f64, b: f64| -> f64 { multiply(a, b) });
    function!(c, c"coldfront_divide", |a: f64, b: f64| -> f64 { divide(a, b) });
    function!(c, c"coldfront_degrees", |x: f64| -> f64 { divide(x, RADIANS_PER_DEGREE) });
    function!(c, c"coldfront_radians", |x: f64| -> f64 { multiply(x, RADIANS_PER_DEGREE) });
    function!(c, c"coldfront_real", |x: f64| -> f32 { real(x) });
    function!(c, c"coldfront_round", |x: f64| -> f64 { Ok(x.round_ties_even()) });
    function!(c, c"coldfront_sign", |x: f64| -> f64 { Ok(f64::from(i8::from(x > 0.0) - i8::from(x < 0.0))) });
    function!(c, c"coldfront_sqrt", |x: f64| -> f64 { finite(x.sqrt(), x) });
    function!(c, c"coldfront_ln", |x: f64| -> f64 { finite(x.ln(), x) });
    function!(c, c"coldfront_log10", |x: f64| -> f64 { finite(x.log10(), x) });
    function!(c, c"coldfront_exp", |x: f64| -> f64 { normal(x.exp(), x.is_nan()) });
    function!(c, c"coldfront_power", |x: f64, y: f64| -> f64 { power(x, y) });
    function!(c, c"coldfront_sin", |x: f64| -> f64 { finite(x.sin(), x) });
    function!(c, c"coldfront_cos", |x: f64| -> f64 { finite(x.cos(), x) });
    function!(c, c"coldfront_tan", |x: f64| -> f64 { finite(x.tan(), x) });
    function!(c, c"coldfront_asin", |x: f64| -> f64 { finite(x.asin(), x) });
    function!(c, c"coldfront_acos", |x: f64| -> f64 { finite(x.acos(), x) });
    function!(c, c"coldfront_atan", |x: f64| -> f64 { Ok(x.atan()) });
    function!(c, c"coldfront_atan2", |y: f64, x: f64| -> f64 { Ok(y.atan2(x)) });
    function!(c, c"coldfront_width_bucket", |x: f64, low: f64, high: f64, count: i32| -> i32 {
        width_bucket(x, low, high, count)
    });
    // These guard the input of aggregates, in which DuckDB does not detect overflow.
    function!(c, c"coldfront_summand", |x: f64| -> f64 { checked(x.abs() <= MODERATE || !x.is_finite(), x, RANGE) });
    function!(c, c"coldfront_sample", |x: f64| -> f64 {
        checked(x == 0.0 || (1.0 / MODERATE..=MODERATE).contains(&x.abs()), x, RANGE)
    });
    function!(c, c"coldfront_percentile", |values: Vec<f64>, fraction: f64, is_descending: bool| -> f64 {
        percentile(&mut { values }, fraction, is_descending)
    });
    function!(c, c"coldfront_percentiles", |values: Vec<f64>, fractions: &str, is_descending: bool| -> String {
        percentiles(values, fractions, is_descending)
    });
    Ok(())
}

fn sum(result: f64, a: f64, b: f64) -> Result<f64, String> {
    checked(!result.is_infinite() || a.is_infinite() || b.is_infinite(), result, RANGE)
}

fn multiply(a: f64, b: f64) -> Result<f64, String> {
    let result = sum(a * b, a, b)?;
    checked(result != 0.0 || a == 0.0 || b == 0.0, result, RANGE)
}

fn divide(a: f64, b: f64) -> Result<f64, String> {
    let result = a / b;
    let overflows = result.is_infinite() && !a.is_infinite();
    let underflows = result == 0.0 && a != 0.0 && !b.is_infinite();
    checked((b != 0.0 || a.is_nan()) && !overflows && !underflows, result, RANGE)
}

fn real(x: f64) -> Result<f32, String> {
    let result = x as f32;
    checked(result.is_infinite() == x.is_infinite() && (result == 0.0) == (x == 0.0), result, RANGE)
}

fn finite(result: f64, x: f64) -> Result<f64, String> {
    checked(result.is_finite() || x.is_nan(), result, RANGE)
}

fn normal(result: f64, is_exact: bool) -> Result<f64, String> {
    checked(result.is_normal() || is_exact, result, RANGE)
}

fn power(x: f64, y: f64) -> Result<f64, String> {
    checked(!x.is_infinite() && !y.is_infinite(), (), RANGE)?;
    normal(x.powf(y), x.is_nan() || y.is_nan() || (x == 0.0 && y > 0.0))
}

fn width_bucket(x: f64, low: f64, high: f64, count: i32) -> Result<i32, String> {
    if x.is_nan() || !(1..i32::MAX).contains(&count) || !(high - low).is_finite() || low >= high {
        return unsupported("these bounds of width_bucket");
    }
    Ok(match x {
        _ if x < low => 0,
        _ if x >= high => count + 1,
        _ => ((f64::from(count) * ((x - low) / (high - low))) as i32).min(count - 1) + 1,
    })
}

/// `percentile_cont` of an array of fractions. Both arrays are in PostgreSQL's text format.
fn percentiles(mut values: Vec<f64>, fractions: &str, is_descending: bool) -> Result<Option<String>, String> {
    let element = |fraction: Option<Cow<str>>| match fraction.map(|text| text.parse().unwrap_or(f64::NAN)) {
        Some(fraction) => Ok(format!("{:?}", percentile(&mut values, fraction, is_descending)?.unwrap_or_default())),
        None => Ok("NULL".to_owned()),
    };
    let elements: Vec<String> = array::elements(fractions)?.map(element).collect::<Result<_, String>>()?;
    Ok((!values.is_empty()).then(|| format!("{{{}}}", elements.join(","))))
}

/// `percentile_cont`, with the interpolation formula of PostgreSQL.
fn percentile(values: &mut [f64], fraction: f64, is_descending: bool) -> Result<Option<f64>, String> {
    checked((0.0..=1.0).contains(&fraction), (), "this percentile")?;
    if values.is_empty() {
        return Ok(None);
    }
    // NaN is the greatest value, whatever its sign is.
    let ascending = |a: &f64, b: &f64| a.partial_cmp(b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()));
    let order = |a: &f64, b: &f64| if is_descending { ascending(b, a) } else { ascending(a, b) };
    let position = fraction * (values.len() - 1) as f64;
    let (_, &mut low, above) = values.select_nth_unstable_by(position as usize, order);
    let high = above.iter().copied().min_by(order).filter(|_| position.fract() != 0.0);
    Ok(Some(high.map_or(low, |high| low + position.fract() * (high - low))))
}
