//! Exact arithmetic beyond the precision of DuckDB's decimals. Arguments and results are strings, and match
//! PostgreSQL in every digit.

use arrow_buffer::i256;

use super::quotient::{self, Number, quotient, too_long};
use super::{checked, number_order, scalar::function, unsupported};
use crate::duckdb::{Connection, Error};

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_sum", |a: &str, b: &str| -> String { sum([a, b]) });
    function!(c, c"coldfront_difference", |a: &str, b: &str| -> String { difference([a, b]) });
    function!(c, c"coldfront_product", |a: &str, b: &str| -> String { product([a, b]) });
    function!(c, c"coldfront_quotient", |a: &str, b: &str| -> String { quotient::divide([a, b]) });
    function!(c, c"coldfront_remainder", |a: &str, b: &str| -> String {
        divide_whole(a, b).map(|(_, rest)| rest.to_string())
    });
    function!(c, c"coldfront_whole_quotient", |a: &str, b: &str| -> String {
        divide_whole(a, b).map(|(quotient, _)| quotient.to_string())
    });
    function!(c, c"coldfront_numeric_sign", |number: &str| -> String {
        Number::parse(number).map(|number| number.unscaled.signum().to_string())
    });
    function!(c, c"coldfront_round_to", |number: &str, scale: i32, rounds: bool| -> String {
        to_scale(number, scale, rounds)
    });
    function!(c, c"coldfront_numeric_bucket", |x: &str, low: &str, high: &str, count: i32| -> i32 {
        width_bucket([x, low, high], count)
    });
    function!(c, c"coldfront_order", |number: &str| -> String { number_order::order([number]) });
    function!(c, c"coldfront_deviation", |name: &str, count: &str, sum: &str, squares: &str| -> String {
        deviation([name, count, sum, squares])
    });
    Ok(())
}

fn sum([left, right]: [&str; 2]) -> Result<String, String> {
    added(&Number::parse(left)?, Number::parse(right)?)
}

fn difference([left, right]: [&str; 2]) -> Result<String, String> {
    let right = Number::parse(right)?;
    added(&Number::parse(left)?, Number { unscaled: right.unscaled.wrapping_neg(), ..right })
}

fn added(left: &Number, right: Number) -> Result<String, String> {
    let scale = left.scale.max(right.scale);
    let unscaled = left.unscaled_to(scale)?.checked_add(right.unscaled_to(scale)?).ok_or_else(too_long)?;
    Ok(Number { unscaled, scale }.to_string())
}

fn product([left, right]: [&str; 2]) -> Result<String, String> {
    let (left, right) = (Number::parse(left)?, Number::parse(right)?);
    let unscaled = left.unscaled.checked_mul(right.unscaled).ok_or_else(too_long)?;
    Ok(Number { unscaled, scale: left.scale + right.scale }.to_string())
}

/// Returns the quotient, truncated to an integer, and the remainder.
fn divide_whole(left: &str, right: &str) -> Result<(i256, Number), String> {
    let (left, right) = (Number::parse(left)?, Number::parse(right)?);
    let scale = left.scale.max(right.scale);
    let (left, right) = (left.unscaled_to(scale)?, right.unscaled_to(scale)?);
    checked(right != i256::ZERO, (), "division by zero")?;
    Ok((left.wrapping_div(right), Number { unscaled: left.wrapping_rem(right), scale }))
}

/// Rounds or truncates to a number of fractional digits, which may be negative.
fn to_scale(number: &str, scale: i32, rounds: bool) -> Result<String, String> {
    let number = Number::parse(number)?;
    checked((-30..=30).contains(&scale), (), "this number of digits")?;
    let unit = Number { unscaled: i256::ONE, scale }.unscaled_to(number.scale)?;
    let half = if rounds { unit.wrapping_div(i256::from_i128(2)) } else { i256::ZERO };
    let moved =
        number.unscaled_to(scale)?.checked_add(half.wrapping_mul(number.unscaled.signum())).ok_or_else(too_long)?;
    let unscaled = Number { unscaled: moved.wrapping_div(unit), scale }.unscaled_to(0)?;
    Ok(Number { unscaled, scale: scale.max(0) }.to_string())
}

fn width_bucket(numbers: [&str; 3], count: i32) -> Result<i32, String> {
    let [x, low, high] = numbers.map(Number::parse);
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

/// Computes the named variance or standard deviation from the count, the sum and the sum of squares, as PostgreSQL's
/// `numeric_stddev_internal` does.
fn deviation([aggregate, count, sum, squares]: [&str; 4]) -> Result<String, String> {
    let (count, sum, squares) = (Number::parse(count)?, Number::parse(sum)?, Number::parse(squares)?);
    let times = |left: i256, right: i256| left.checked_mul(right).ok_or_else(too_long);
    let scale = (2 * sum.scale).max(squares.scale);
    let square = Number { unscaled: times(sum.unscaled, sum.unscaled)?, scale: 2 * sum.scale }.unscaled_to(scale)?;
    let spread = times(count.unscaled, squares.unscaled_to(scale)?)?.checked_sub(square).ok_or_else(too_long)?;
    if spread <= i256::ZERO {
        return Ok("0".into());
    }
    let others = if aggregate.ends_with("_samp") { count.unscaled.wrapping_sub(i256::ONE) } else { count.unscaled };
    let by = Number { unscaled: times(count.unscaled, others)?, scale: 0 };
    let variance = quotient(&Number { unscaled: spread, scale }, &by)?;
    if aggregate.starts_with("var") {
        return Ok(variance.to_string());
    }
    // Compute one extra digit for rounding.
    let root = root(variance.unscaled_to(2 * (variance.scale + 1))?);
    let rounded = root.wrapping_add(i256::from_i128(5)).wrapping_div(i256::from_i128(10));
    Ok(Number { unscaled: rounded, scale: variance.scale }.to_string())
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
        assert_eq!(sum(["1.50", "-2"]).unwrap(), "-0.50");
        assert_eq!(difference(["1.50", "1.500"]).unwrap(), "0.000");
        assert_eq!(product(["2.50", "1.000"]).unwrap(), "2.50000");
        // The inputs are (1, 2, 4), (1.5, 1.5) and (10.25, -3.75, 0).
        for (aggregate, count, sum, squares, expected) in [
            ("stddev_samp", "3", "7", "21", "1.5275252316519467"),
            ("stddev_pop", "3", "7", "21", "1.2472191289246471"),
            ("var_samp", "3", "7", "21", "2.3333333333333333"),
            ("var_pop", "3", "7", "21", "1.5555555555555556"),
            ("stddev_samp", "2", "3.0", "4.50", "0"),
            ("stddev_samp", "3", "6.50", "119.1250", "7.2471258670822969"),
        ] {
            assert_eq!(deviation([aggregate, count, sum, squares]).unwrap(), expected, "{aggregate} of {count}");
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
