//! Exact arithmetic beyond the precision of DuckDB's decimals. The results match PostgreSQL's in every digit, and in
//! their scale. They are packed numbers, except that the entries of the table of functions take and return strings.

use arrow_buffer::i256;
use libduckdb_sys as ffi;

use super::digits::{Computed, Digits, Failure};
use super::number::{Number, Rounding};
use super::number_order::{self, Key};
use super::number_vector::{self, any, cf_return_last_type, cf_set_fallible, on_numbers};
use super::quotient::{self, quotient};
use super::scalar::{self, SqlType, function};
use super::{checked, unsupported};
use crate::duckdb::{Connection, Error};

/// Registers a function that rounds its first argument to the type of its second, which is an integer or a decimal.
macro_rules! rounding {
    ($connection:expr, $name:literal, $rounding:expr) => {{
        unsafe extern "C" fn call(
            info: ffi::duckdb_function_info,
            input: ffi::duckdb_data_chunk,
            out: ffi::duckdb_vector,
        ) {
            // SAFETY: this is the callback.
            unsafe { number_vector::round(info, input, out, $rounding) }
        }
        scalar::add_adjusted($connection, $name, &[any, any], i32::logical, call, None, &[cf_return_last_type])?;
    }};
}

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    on_numbers!(c, c"coldfront_number", |number| -> Number<D> { Ok(number) });
    on_numbers!(c, c"coldfront_with_scale", |number, scale| -> Number<D> { with_scale(number, scale) });
    on_numbers!(c, c"coldfront_digits", |number| -> String { Ok(number.text()) });
    on_numbers!(c, c"coldfront_order", |number| -> Key { number_order::order(number) });
    on_numbers!(c, c"coldfront_size", |number| -> Number<D> { Ok(number.size()) });
    on_numbers!(c, c"coldfront_sum", |a, b| -> Number<D> { a.sum(b) });
    on_numbers!(c, c"coldfront_difference", |a, b| -> Number<D> { a.sum(b.negated()) });
    on_numbers!(c, c"coldfront_product", |a, b| -> Number<D> { a.product(b) });
    on_numbers!(c, c"coldfront_quotient", |a, b| -> Number<D> { quotient(a, b) }, cf_set_fallible);
    on_numbers!(c, c"coldfront_quotient_scale", |a, b| -> i32 { quotient::scale(a, b) });
    on_numbers!(c, c"coldfront_var_pop", |n, sum, squares| -> Number<D> { variance([n, sum, squares], 0) });
    on_numbers!(c, c"coldfront_var_samp", |n, sum, squares| -> Number<D> { variance([n, sum, squares], 1) });
    on_numbers!(c, c"coldfront_deviation", |variance| -> Number<D> { deviation(variance) });
    rounding!(c, c"coldfront_round_as", Rounding::Nearest);
    rounding!(c, c"coldfront_trunc_as", Rounding::TowardZero);
    rounding!(c, c"coldfront_floor_as", Rounding::Floor);
    rounding!(c, c"coldfront_ceil_as", Rounding::Ceiling);
    function!(c, c"coldfront_remainder", |a: &str, b: &str| -> String {
        divide_whole(a, b).map(|(_, rest)| rest.text())
    });
    function!(c, c"coldfront_whole_quotient", |a: &str, b: &str| -> String {
        divide_whole(a, b).map(|(unscaled, _)| Number { unscaled, scale: 0 }.text())
    });
    function!(c, c"coldfront_numeric_sign", |number: &str| -> String {
        Ok(<Number>::parse(number)?.unscaled.signum().as_i128().to_string())
    });
    function!(c, c"coldfront_round_to", |number: &str, scale: i32, rounds: bool| -> String {
        to_scale(number, scale, if rounds { Rounding::Nearest } else { Rounding::TowardZero })
    });
    function!(c, c"coldfront_numeric_bucket", |x: &str, low: &str, high: &str, count: i32| -> i32 {
        width_bucket([x, low, high], count)
    });
    Ok(())
}

/// Gives a decimal its display scale, which only adds or removes zeros.
#[inline(always)]
fn with_scale<D: Digits>(number: Number<D>, scale: Number<D>) -> Computed<Number<D>> {
    let scale = u8::try_from(scale.unscaled.to_short()?).map_err(|_| Failure::TooLong)?.into();
    Ok(Number { unscaled: number.rounded_to(scale, Rounding::Nearest)?, scale })
}

/// Returns the quotient, truncated to an integer, and the remainder.
fn divide_whole(left: &str, right: &str) -> Result<(i256, Number), String> {
    let (left, right) = (<Number>::parse(left)?, <Number>::parse(right)?);
    let scale = left.scale.max(right.scale);
    let (left, right) = (left.unscaled_to(scale)?, right.unscaled_to(scale)?);
    checked(right != i256::ZERO, (), "division by zero")?;
    Ok((left.wrapping_div(right), Number { unscaled: left.wrapping_rem(right), scale }))
}

/// Rounds or truncates to a number of fractional digits, which may be negative.
fn to_scale(number: &str, scale: i32, rounding: Rounding) -> Result<String, String> {
    checked((-30..=30).contains(&scale), (), "this number of digits")?;
    let rounded = Number { unscaled: <Number>::parse(number)?.rounded_to(scale, rounding)?, scale };
    Ok(Number::new(rounded.unscaled_to(0)?, scale.max(0))?.text())
}

fn width_bucket(numbers: [&str; 3], count: i32) -> Result<i32, String> {
    let [x, low, high] = numbers.map(<Number>::parse);
    let (x, low, high) = (x?, low?, high?);
    let scale = x.scale.max(low.scale).max(high.scale);
    let (x, low, high) = (x.unscaled_to(scale)?, low.unscaled_to(scale)?, high.unscaled_to(scale)?);
    // Before version 18, PostgreSQL rounds the quotient to 16 digits, which can reach the next integer for a wide range.
    let width = high.checked_sub(low).filter(|width| (1..10_i128.pow(12)).contains(&width.to_i128().unwrap_or(0)));
    match width.filter(|_| (1..=10_000).contains(&count)) {
        None => unsupported("these bounds of width_bucket"),
        Some(_) if x < low => Ok(0),
        Some(_) if x >= high => Ok(count + 1),
        Some(width) => Ok((x.wrapping_sub(low).as_i128() * i128::from(count) / width.as_i128()) as i32 + 1),
    }
}

/// Computes a variance from the count, the sum and the sum of squares, as PostgreSQL's `numeric_stddev_internal` does.
/// That of a sample has one degree of freedom less.
fn variance<D: Digits>([count, sum, squares]: [Number<D>; 3], lost_degrees: i128) -> Computed<Number<D>> {
    let spread = count.product(squares)?.sum(sum.product(sum)?.negated())?;
    if spread.unscaled <= D::ZERO {
        return Number::new(D::ZERO, 0);
    }
    quotient(spread, count.product(count.sum(Number::new(D::from_short(-lost_degrees), 0)?)?)?)
}

/// Returns the root of a variance, at its scale.
fn deviation<D: Digits>(variance: Number<D>) -> Computed<Number<D>> {
    if variance.unscaled <= D::ZERO {
        return Ok(variance);
    }
    // Compute one extra digit for rounding.
    let scale = variance.scale + 1;
    let longer = Number { unscaled: D::from_long(root(variance.unscaled_to(2 * scale)?.to_long()))?, scale };
    Number::new(longer.rounded_to(variance.scale, Rounding::Nearest)?, variance.scale)
}

/// Returns the integer square root of a positive number.
fn root(number: i256) -> i256 {
    let half = number.to_string().len().div_ceil(2);
    let mut root = (0..half).fold(i256::ONE, |power, _| power.wrapping_mul(i256::from_i128(10)));
    loop {
        let next = root.wrapping_add(number.wrapping_div(root)).wrapping_div(i256::from_i128(2));
        if next >= root {
            return root;
        }
        root = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from PostgreSQL 18.
    #[test]
    fn results_are_those_of_postgresql() {
        let number = |text: &str| <Number>::parse(text).unwrap();
        assert_eq!(number("1.50").sum(number("-2")).unwrap().text(), "-0.50");
        assert_eq!(number("1.50").sum(number("1.500").negated()).unwrap().text(), "0.000");
        assert_eq!(number("2.50").product(number("1.000")).unwrap().text(), "2.50000");
        // The inputs are (1, 2, 4), (1.5, 1.5) and (10.25, -3.75, 0).
        for (aggregate, count, sum, squares, expected) in [
            ("stddev_samp", "3", "7", "21", "1.5275252316519467"),
            ("stddev_pop", "3", "7", "21", "1.2472191289246471"),
            ("var_samp", "3", "7", "21", "2.3333333333333333"),
            ("var_pop", "3", "7", "21", "1.5555555555555556"),
            ("stddev_samp", "2", "3.0", "4.50", "0"),
            ("stddev_samp", "3", "6.50", "119.1250", "7.2471258670822969"),
        ] {
            let variance = variance([count, sum, squares].map(number), aggregate.ends_with("samp").into()).unwrap();
            let result = if aggregate.starts_with("var") { variance } else { deviation(variance).unwrap() };
            assert_eq!(result.text(), expected, "{aggregate} of {count}");
        }
    }

    #[test]
    fn roots_are_rounded_down() {
        for (number, expected) in
            [(1, 1), (2, 1), (3, 1), (4, 2), (99, 9), (100, 10), (i128::from(u64::MAX), 4_294_967_295)]
        {
            assert_eq!(root(i256::from_i128(number)), i256::from_i128(expected), "{number}");
        }
    }
}
