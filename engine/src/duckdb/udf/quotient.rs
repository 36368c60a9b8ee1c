//! The scalar function `coldfront_quotient(text, text)`: PostgreSQL's division of two numerics, digit for digit. DuckDB
//! divides decimals as floating-point numbers.

use arrow_buffer::i256;

/// The decimal digits in one of PostgreSQL's base-10000 digits.
const GROUP: i32 = 4;
/// The minimum number of significant digits in a quotient (`NUMERIC_MIN_SIG_DIGITS`).
const SIGNIFICANT: i32 = 16;

/// A number of at most 76 digits.
pub(super) struct Number {
    pub unscaled: i256,
    pub scale: i32,
}

impl Number {
    pub fn parse(text: &str) -> Result<Self, String> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let digits = [whole, fraction].concat();
        let unscaled = digits.parse().ok().map(i256::from_i128).or_else(|| i256::from_string(&digits));
        let unscaled = unscaled.ok_or_else(|| format!("{text} is not a number of at most 76 digits"))?;
        Ok(Self { unscaled, scale: fraction.len() as i32 })
    }

    /// Returns the digits of the unscaled value. Printing an `i256` is many times slower than printing an `i128`.
    fn digits(&self) -> String {
        let size = self.unscaled.wrapping_abs();
        size.to_i128().map_or_else(|| size.to_string(), |size| size.to_string())
    }

    /// Returns the unscaled value at a larger scale.
    pub fn unscaled_to(&self, scale: i32) -> Result<i256, String> {
        // Each factor fits in an `i128`.
        (self.scale..scale)
            .step_by(38)
            .try_fold(self.unscaled, |number, at| {
                number.checked_mul(i256::from_i128(10_i128.pow((scale - at).min(38) as u32)))
            })
            .ok_or_else(too_long)
    }

    /// Returns the weight and the value of the first nonzero base-10000 digit.
    fn first_group(&self) -> (i32, i128) {
        if self.unscaled == i256::ZERO {
            return (0, 0);
        }
        let digits = self.digits();
        let place = (digits.len() as i32 - 1 - self.scale).div_euclid(GROUP);
        // Digits of the number that are in this group or before it.
        let taken = digits.len() as i32 - self.scale - GROUP * place;
        let group = format!("{digits:0<width$}", width = taken.max(0) as usize);
        (place, group[..taken as usize].parse().unwrap_or(0))
    }
}

impl std::fmt::Display for Number {
    /// Prints all decimal places, including trailing zeros.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scale = self.scale as usize;
        let sign = if self.unscaled.is_negative() { "-" } else { "" };
        let digits = format!("{:0>width$}", self.digits(), width = scale + 1);
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        write!(f, "{sign}{whole}{}{fraction}", if scale > 0 { "." } else { "" })
    }
}

pub(super) fn too_long() -> String {
    "a number has more than 76 digits".into()
}

/// Returns `dividend / divisor` at the scale that PostgreSQL chooses (`select_div_scale` in `numeric.c`).
pub(super) fn quotient(dividend: &Number, divisor: &Number) -> Result<Number, String> {
    if divisor.unscaled == i256::ZERO {
        return Err("division by zero".into());
    }
    let ((place, first), (other_place, other_first)) = (dividend.first_group(), divisor.first_group());
    let weight = place - other_place - i32::from(first <= other_first);
    let scale = (SIGNIFICANT - weight * GROUP).max(dividend.scale).max(divisor.scale);
    let size = |number: &Number| Number { unscaled: number.unscaled.wrapping_abs(), scale: number.scale };
    let shifted = size(dividend).unscaled_to(scale + divisor.scale)?;
    let by = size(divisor).unscaled;
    let mut out = shifted.checked_div(by).ok_or_else(too_long)?;
    let rest = shifted.checked_rem(by).ok_or_else(too_long)?;
    if rest.checked_add(rest).ok_or_else(too_long)? >= by {
        out = out.checked_add(i256::ONE).ok_or_else(too_long)?;
    }
    let is_negative = dividend.unscaled.is_negative() != divisor.unscaled.is_negative();
    Ok(Number { unscaled: if is_negative { out.wrapping_neg() } else { out }, scale })
}

/// The body of the SQL function. An error aborts the statement.
pub(super) fn divide([dividend, divisor]: [&str; 2]) -> Result<String, String> {
    Ok(quotient(&Number::parse(dividend)?, &Number::parse(divisor)?)?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let sql = "SELECT CASE WHEN coldfront_quotient(10::VARCHAR, x) IS DISTINCT FROM y THEN error(x) END
                     FROM (VALUES ('3', '3.3333333333333333'), (NULL, NULL), ('-4.0', '-2.5000000000000000')) AS t(x, y)";
        connection.execute(sql).unwrap();
    }
}
