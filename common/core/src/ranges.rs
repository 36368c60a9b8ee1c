//! Encodes sets of numbers as range lists, such as `1-5,9`.

use std::ops::RangeInclusive;

/// Encodes numbers, which must be in ascending order.
pub fn encode(numbers: impl IntoIterator<Item = u64>) -> String {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(number) => *last = number,
            _ => ranges.push((number, number)),
        }
    }
    let text = |(first, last): (u64, u64)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    ranges.into_iter().map(text).collect::<Vec<_>>().join(",")
}

/// Parses a range list. Returns `None` if it is invalid.
pub fn decode(text: &str) -> Option<Vec<RangeInclusive<u64>>> {
    let range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse().ok()?)
    };
    text.split(',').filter(|part| !part.is_empty()).map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip() {
        for (numbers, text) in
            [(vec![], ""), (vec![7], "7"), (vec![1, 2, 3, 5, 8, 9, u64::MAX], "1-3,5,8-9,18446744073709551615")]
        {
            assert_eq!(encode(numbers.clone()), text);
            assert_eq!(decode(text).unwrap().into_iter().flatten().collect::<Vec<_>>(), numbers);
        }
        for text in ["x", "1-", "1,,b", "-1", "1-2-3"] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
