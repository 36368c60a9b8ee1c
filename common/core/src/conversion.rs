//! The changes of type for which PostgreSQL keeps its values, although the lake stores them differently afterward.
//!
//! Except between timestamps, a conversion is defined on the text of a stored value, so that it has one definition for all
//! readers of data files.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub enum Conversion {
    ToTimestamp,
    ToTimestamptz,
    /// From a decimal to the text of a `numeric`.
    Decimal,
    /// From `cidr` to `inet`, which does not print the netmask of a single host.
    Host,
    /// From `integer` to `oid`, which has the same bits and no sign.
    Unsigned,
    /// From `oid` to `integer`.
    Signed,
    /// From `char(n)`, which is stored without its padding, to a type that has no length to restore it from.
    Pad(u32),
    /// From such a type to `char(n)`.
    Trim,
}

const NAMES: [(Conversion, &str); 7] = [
    (Conversion::ToTimestamp, "timestamp"),
    (Conversion::ToTimestamptz, "timestamptz"),
    (Conversion::Decimal, "decimal"),
    (Conversion::Host, "host"),
    (Conversion::Unsigned, "unsigned"),
    (Conversion::Signed, "signed"),
    (Conversion::Trim, "trim"),
];
const PAD_PREFIX: &str = "pad-";

fn host_mask(address: &str) -> &'static str {
    if address.contains(':') { "/128" } else { "/32" }
}

impl Conversion {
    /// Returns the name of the Iceberg type that the conversion reads, without a precision, and of the one that it gives.
    pub fn types(self) -> (&'static str, &'static str) {
        match self {
            Self::ToTimestamp => ("timestamptz", "timestamp"),
            Self::ToTimestamptz => ("timestamp", "timestamptz"),
            Self::Decimal => ("decimal", "string"),
            Self::Unsigned => ("int", "string"),
            Self::Signed => ("string", "int"),
            Self::Host | Self::Pad(_) | Self::Trim => ("string", "string"),
        }
    }

    /// Converts a value. Another program may have stored a text that is not valid for the former type. It stays as it is,
    /// so that reading it fails as it did before.
    pub fn apply(self, text: &str) -> Cow<'_, str> {
        match self {
            Self::ToTimestamp | Self::ToTimestamptz => text.into(),
            // DuckDB prints no digit before the point if the type has none.
            Self::Decimal if text.trim_start_matches('-').starts_with('.') => text.replacen('.', "0.", 1).into(),
            Self::Decimal => text.into(),
            Self::Host => text.strip_suffix(host_mask(text)).unwrap_or(text).into(),
            Self::Unsigned => text.parse().map_or(text.into(), |number: i32| number.cast_unsigned().to_string().into()),
            Self::Signed => text.parse().map_or(text.into(), |number: u32| number.cast_signed().to_string().into()),
            Self::Pad(length) => {
                let missing = (length as usize).saturating_sub(text.chars().count());
                [text, &" ".repeat(missing)].concat().into()
            }
            Self::Trim => text.trim_end_matches(' ').into(),
        }
    }

    /// Returns a value of the former type that converts to this one, if there is any.
    pub fn revert(self, text: &str) -> Option<String> {
        let former = match self {
            Self::Host if !text.contains('/') => [text, host_mask(text)].concat().into(),
            Self::Unsigned => text.parse::<u32>().ok()?.cast_signed().to_string().into(),
            Self::Signed => text.parse::<i32>().ok()?.cast_unsigned().to_string().into(),
            Self::Pad(_) => Self::Trim.apply(text),
            _ => Cow::from(text),
        };
        (self.apply(&former) == text).then(|| former.into_owned())
    }
}

/// Applies some conversions in their order.
pub fn apply_all<'a>(steps: &[Conversion], text: &'a str) -> Cow<'a, str> {
    steps.iter().fold(text.into(), |text, step| match text {
        Cow::Borrowed(text) => step.apply(text),
        Cow::Owned(text) => step.apply(&text).into_owned().into(),
    })
}

/// Tables store these names in their properties.
impl fmt::Display for Conversion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pad(length) => write!(out, "{PAD_PREFIX}{length}"),
            _ => NAMES.iter().filter(|(other, _)| other == self).try_for_each(|(_, name)| out.write_str(name)),
        }
    }
}

impl FromStr for Conversion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = NAMES.iter().find(|(_, name)| *name == text).map(|(conversion, _)| *conversion);
        let padding = || text.strip_prefix(PAD_PREFIX)?.parse().ok().map(Self::Pad);
        named.or_else(padding).ok_or_else(|| format!("the conversion \"{text}\" is unknown"))
    }
}

impl From<Conversion> for String {
    fn from(conversion: Conversion) -> Self {
        conversion.to_string()
    }
}

impl TryFrom<String> for Conversion {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::Conversion::*;
    use super::*;

    #[test]
    fn values_are_converted_in_both_directions() {
        let cases = [
            (Host, "10.0.0.1/32", "10.0.0.1"),
            (Host, "10.0.0.0/8", "10.0.0.0/8"),
            (Host, "2001:db8::/32", "2001:db8::/32"),
            (Host, "::ffff:10.1.2.3/128", "::ffff:10.1.2.3"),
            (Unsigned, "-1", "4294967295"),
            (Signed, "2147483648", "-2147483648"),
            (Pad(3), "é", "é  "),
            (Pad(3), "", "   "),
            (Decimal, "-0.50", "-0.50"),
        ];
        for (conversion, former, new) in cases {
            assert_eq!(conversion.apply(former), new);
            assert_eq!(conversion.revert(new).as_deref(), Some(former));
            assert_eq!(conversion.to_string().parse(), Ok(conversion));
        }
        assert_eq!(Decimal.apply("-.5"), "-0.5");
        assert_eq!(apply_all(&[Unsigned, Signed, Unsigned], "-2"), "4294967294");
    }

    #[test]
    fn a_value_that_would_read_back_differently_has_no_former_one() {
        for (conversion, new) in [(Pad(3), "a"), (Pad(3), "a   "), (Signed, "4294967296"), (Trim, "a ")] {
            assert_eq!(conversion.revert(new), None, "{new}");
        }
    }
}
