//! PostgreSQL's division of two numerics, digit for digit. DuckDB divides decimals as floating-point numbers.

use super::digits::{Computed, Digits, Failure, POWERS};
use super::number::{self, Number, Rounding};

/// The decimal digits in one of PostgreSQL's base-10000 digits.
const GROUP: i32 = 4;
/// The minimum number of significant digits in a quotient (`NUMERIC_MIN_SIG_DIGITS`).
const SIGNIFICANT: i32 = 16;

/// Returns the weight and the value of the first nonzero base-10000 digit.
#[inline(always)]
fn first_group<D: Digits>(number: Number<D>) -> Computed<(i32, u64)> {
    let (size, scale) = match number.unscaled.size().to_short().map(u64::try_from) {
        Ok(Ok(0)) => return Ok((0, 0)),
        Ok(Ok(size)) => (size, number.scale),
        _ => leading_digits(number)?,
    };
    let place = (i128::from(size).count() - 1 - scale).div_euclid(GROUP);
    let later_digits = scale + GROUP * place;
    let unit = POWERS[later_digits.unsigned_abs() as usize] as u64;
    Ok((place, if later_digits > 0 { size / unit } else { size * unit }))
}

/// Cuts a long number down to the digits that fit in 64 bits, and returns them with their scale.
#[inline(never)]
fn leading_digits<D: Digits>(number: Number<D>) -> Computed<(u64, i32)> {
    let scale = number.scale - (number.unscaled.count() - u64::MAX.ilog10() as i32);
    Ok((number.size().rounded_to(scale, Rounding::TowardZero)?.to_short()? as u64, scale))
}

/// Returns the scale that PostgreSQL chooses for a quotient (`select_div_scale` in `numeric.c`).
#[inline(always)]
pub(super) fn scale<D: Digits>(dividend: Number<D>, divisor: Number<D>) -> Computed<i32> {
    let ((place, first), (other_place, other_first)) = (first_group(dividend)?, first_group(divisor)?);
    let weight = place - other_place - i32::from(first <= other_first);
    Ok((SIGNIFICANT - weight * GROUP).max(dividend.scale).max(divisor.scale))
}

#[inline(always)]
pub(super) fn quotient<D: Digits>(dividend: Number<D>, divisor: Number<D>) -> Computed<Number<D>> {
    if divisor.unscaled == D::ZERO {
        return Err(Failure::DivisionByZero);
    }
    let scale = scale(dividend, divisor)?;
    let shifted = dividend.unscaled_to(scale + divisor.scale)?;
    Number::new(number::divided(shifted, divisor.unscaled, Rounding::Nearest)?, scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divide([dividend, divisor]: [&str; 2]) -> Result<String, String> {
        Ok(quotient(<Number>::parse(dividend)?, Number::parse(divisor)?)?.text())
    }

    /// The expected values come from PostgreSQL 18.
    #[test]
    fn quotients_are_those_of_postgresql() {
        for (dividend, divisor, expected) in [
            ("10", "3", "3.3333333333333333"),
            ("0", "7.00", "0.00000000000000000000"),
            ("0.01", "3", "0.00333333333333333333"),
            ("-0.01", "30000", "-0.000000333333333333333333"),
            ("1.15", "2", "0.57500000000000000000"),
            ("4.5827", "0.82", "5.5886585365853659"),
            ("99999999999999.99", "7", "14285714285714.2843"),
            ("12345678901234567890.12", "3", "4115226300411522630.04"),
            ("5000", "5000", "1.00000000000000000000"),
            ("10000", "9999", "1.0001000100010001"),
            ("9999", "10000", "0.99990000000000000000"),
            ("0.00", "12345", "0.000000000000000000000000"),
            ("177.30", "-0.07", "-2532.8571428571428571"),
            ("25.5000", "4", "6.3750000000000000"),
            ("99999999999999999999999999999999999999", "3", "33333333333333333333333333333333333333"),
            ("0.00009999", "10000", "0.0000000099990000000000000000"),
            ("2", "3.000000", "0.66666666666666666667"),
            ("123.45", "0.0001", "1234500.000000000000"),
        ] {
            assert_eq!(divide([dividend, divisor]).unwrap(), expected, "{dividend} / {divisor}");
        }
        assert!(divide(["1", "0.00"]).is_err());
    }

    #[test]
    fn the_function_works_in_sql() {
        let database = crate::duckdb::Database::open(&[]).unwrap();
        let mut connection = database.connect().unwrap();
        super::super::register(&connection).unwrap();
        let sql = "SELECT CASE WHEN coldfront_digits(coldfront_quotient(10, x)) IS DISTINCT FROM y THEN error(x) END
                     FROM (VALUES ('3', '3.3333333333333333'), (NULL, NULL), ('-4.0', '-2.5000000000000000')) AS t(x, y)";
        connection.execute(sql).unwrap();
    }
}
