//! The scalar function `coldfront_order(text)`, which maps a decimal number of any precision to a string sort key.
//! DuckDB's decimals have at most 38 digits, and quotients may have more.

/// Added to the decimal exponent so that it is never negative.
const EXPONENT_BIAS: i64 = 5_000;

pub(super) fn order([number]: [&str; 1]) -> Result<String, String> {
    let (is_negative, unsigned) = number.strip_prefix('-').map_or((false, number), |rest| (true, rest));
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    if unsigned.len() <= usize::from(unsigned.contains('.'))
        || !whole.bytes().chain(fraction.bytes()).all(|b| b.is_ascii_digit())
    {
        return Err(format!("{number} is not a decimal number"));
    }
    let whole = whole.trim_start_matches('0');
    let digits = format!("{whole}{fraction}");
    let significant = digits.trim_start_matches('0');
    let exponent = whole.len() as i64 - (digits.len() - significant.len()) as i64;
    let significant = significant.trim_end_matches('0');
    if significant.is_empty() {
        return Ok("1".into());
    }
    let size = format!("{:04}{significant}", exponent + EXPONENT_BIAS);
    if !is_negative {
        return Ok(format!("2{size}"));
    }
    // Negative numbers sort in reverse: complement the digits, and add `~` so that a prefix sorts after its extensions.
    let mirrored: String = size.bytes().map(|digit| char::from(b'0' + b'9' - digit)).collect();
    Ok(format!("0{mirrored}~"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_ordered_like_their_numbers() {
        let numbers = [
            "-123456789012345678901234567890123456789012",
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
            "123456789012345678901234567890123456789012",
        ];
        let keys: Vec<String> = numbers.iter().map(|number| order([number]).unwrap()).collect();
        assert!(keys.is_sorted_by(|left, right| left < right), "{keys:?}");
        for same in [["1", "1.000"], ["-0.00", "0"], ["0010.50", "10.5"]] {
            assert_eq!(order([same[0]]), order([same[1]]));
        }
        assert!(order(["1e5"]).is_err() && order([""]).is_err() && order(["NaN"]).is_err());
    }
}
