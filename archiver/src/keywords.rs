//! Parses the keyword values of a YAML lifecycle, ignoring case. An error lists the valid values.

use clap::ValueEnum;
use serde::{Deserialize, Deserializer, de::Error};

/// A value of `T` by its name.
pub fn one_of<'de, D: Deserializer<'de>, T: ValueEnum>(from: D) -> Result<String, D::Error> {
    known::<T>(&String::deserialize(from)?).map_err(D::Error::custom)
}

/// Like [`one_of`], but the key may be absent or empty.
pub fn one_of_or_none<'de, D: Deserializer<'de>, T: ValueEnum>(from: D) -> Result<Option<String>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    text.as_deref().map(known::<T>).transpose().map_err(D::Error::custom)
}

fn known<T: ValueEnum>(text: &str) -> Result<String, String> {
    let name = |value: &T| value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    T::from_str(text.trim(), true).map(|value| name(&value)).map_err(|_| {
        let names: Vec<String> = T::value_variants().iter().map(name).collect();
        format!("\"{text}\" is not one of {}", names.join(", "))
    })
}
