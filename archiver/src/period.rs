//! Validates the intervals of a lifecycle. PostgreSQL reads a number without a unit as seconds, which is never intended
//! here and would archive or delete everything.

use serde::{Deserialize, Deserializer};

/// Returns the interval unchanged, or an error if it has no unit.
pub fn with_unit(text: &str) -> Result<String, String> {
    let number = text.trim().trim_start_matches(['+', '-']);
    // Zero needs no unit. It is rejected later for its value.
    if number.chars().all(|c| c.is_ascii_digit() || c == '.') && number.parse::<f64>().is_ok_and(|n| n > 0.0) {
        return Err(format!("{text} has no unit: write, for example, '{number} days'"));
    }
    Ok(text.to_owned())
}

/// Reads a key of a YAML file. It accepts a plain number, so that `import` can refuse it with the name of its table.
pub fn from_file<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Written {
        Number(f64),
        Text(String),
    }
    Ok(Option::<Written>::deserialize(from)?.map(|written| match written {
        Written::Number(number) => number.to_string(),
        Written::Text(text) => text,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_alone_is_no_period() {
        for wrong in ["90", " 7.5", "-3", "+3 "] {
            assert!(with_unit(wrong).unwrap_err().contains("days"), "{wrong}");
        }
        for right in ["0", "", "90 days", "3 mons", "none", "P3M", "1-2", "12:00", "1year"] {
            assert_eq!(with_unit(right).as_deref(), Ok(right));
        }
    }
}
