//! The jsonb operators `->` and `->>`. The lake stores jsonb as text.

use std::borrow::Cow;
use std::fmt::{self, Write};

use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The maximum nesting depth for output, which bounds stack usage.
const DEPTH_MAX: u32 = 1_000;

/// `json -> key`. Returns `None` if the key is missing or the value is not an object.
pub(super) fn field([json, key]: [&str; 2]) -> Result<Option<String>, String> {
    Ok(member(json, key)?.map(|value| value.get().to_owned()))
}

/// `json ->> key`
pub(super) fn field_text([json, key]: [&str; 2]) -> Result<Option<String>, String> {
    member(json, key)?.map_or(Ok(None), as_text)
}

/// `json -> position`. A negative position counts from the end.
pub(super) fn element([json, position]: [&str; 2]) -> Result<Option<String>, String> {
    Ok(item(json, position)?.map(|value| value.get().to_owned()))
}

/// `json ->> position`
pub(super) fn element_text([json, position]: [&str; 2]) -> Result<Option<String>, String> {
    item(json, position)?.map_or(Ok(None), as_text)
}

fn invalid(error: serde_json::Error) -> String {
    format!("invalid JSON: {error}")
}

fn member<'a>(json: &'a str, key: &str) -> Result<Option<&'a RawValue>, String> {
    if !json.trim_start().starts_with('{') {
        return Ok(None);
    }
    let mut found = None;
    let mut reader = serde_json::Deserializer::from_str(json);
    // If a key is duplicated, the last value wins.
    let each = |name: Cow<'a, str>, value| {
        if name == key {
            found = Some(value);
        }
    };
    reader.deserialize_map(Members(each)).map_err(invalid)?;
    Ok(found)
}

fn item<'a>(json: &'a str, position: &str) -> Result<Option<&'a RawValue>, String> {
    let position: i64 = position.parse().map_err(|_| "JSON array index is not an integer")?;
    let items: Vec<&RawValue> = match json.trim_start().as_bytes().first() {
        Some(b'{') => return Ok(None),
        Some(b'[') => serde_json::from_str(json).map_err(invalid)?,
        // PostgreSQL treats a scalar as an array of one element.
        _ => vec![serde_json::from_str(json).map_err(invalid)?],
    };
    let at = if position < 0 { position + items.len() as i64 } else { position };
    Ok(usize::try_from(at).ok().and_then(|at| items.get(at).copied()))
}

/// Calls a function for each member of an object.
struct Members<F>(F);

/// Deserializes a key, borrowing it unless it contains escapes.
struct Key;

impl<'a, F: FnMut(Cow<'a, str>, &'a RawValue)> Visitor<'a> for Members<F> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some(key) = members.next_key_seed(Key)? {
            (self.0)(key, members.next_value()?);
        }
        Ok(())
    }
}

impl<'a> serde::de::DeserializeSeed<'a> for Key {
    type Value = Cow<'a, str>;

    fn deserialize<D: Deserializer<'a>>(self, source: D) -> Result<Self::Value, D::Error> {
        source.deserialize_str(self)
    }
}

impl<'a> Visitor<'a> for Key {
    type Value = Cow<'a, str>;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a key")
    }

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(text))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Cow::Owned(text.to_owned()))
    }
}

/// Converts a value as `->>` does: a string loses its quotes, null becomes NULL, and the rest is printed as jsonb.
fn as_text(value: &RawValue) -> Result<Option<String>, String> {
    Ok(match value.get().as_bytes().first() {
        Some(b'n') => None,
        Some(b'"') => Some(serde_json::from_str(value.get()).map_err(invalid)?),
        _ => {
            let mut out = String::with_capacity(value.get().len());
            write(value.get(), &mut out, 0)?;
            Some(out)
        }
    })
}

/// Prints a value in PostgreSQL's jsonb format, however it was formatted in the lake.
fn write(json: &str, out: &mut String, level: u32) -> Result<(), String> {
    if level > DEPTH_MAX {
        return Err("JSON value is nested too deeply for the engine".into());
    }
    match json.as_bytes().first() {
        Some(b'{') => {
            let mut members: Vec<(Cow<str>, &RawValue)> = Vec::new();
            let mut reader = serde_json::Deserializer::from_str(json);
            reader.deserialize_map(Members(|key, value| members.push((key, value)))).map_err(invalid)?;
            // Keep the last of duplicate keys, and sort shorter keys first.
            members.reverse();
            members.sort_by(|(one, _), (other, _)| (one.len(), one.as_bytes()).cmp(&(other.len(), other.as_bytes())));
            members.dedup_by(|(one, _), (kept, _)| one == kept);
            out.push('{');
            for (i, (key, value)) in members.iter().enumerate() {
                out.push_str(if i == 0 { "" } else { ", " });
                write_string(key, out);
                out.push_str(": ");
                write(value.get(), out, level + 1)?;
            }
            out.push('}');
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(json).map_err(invalid)?;
            out.push('[');
            for (i, value) in items.iter().enumerate() {
                out.push_str(if i == 0 { "" } else { ", " });
                write(value.get(), out, level + 1)?;
            }
            out.push(']');
        }
        Some(b'"') => write_string(&serde_json::from_str::<Cow<str>>(json).map_err(invalid)?, out),
        Some(b'-' | b'0'..=b'9') => write_number(json, out)?,
        _ => out.push_str(json),
    }
    Ok(())
}

fn write_string(text: &str, out: &mut String) {
    out.push('"');
    for letter in text.chars() {
        match letter {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            control if control < ' ' => {
                let _ = write!(out, "\\u{:04x}", control as u32);
            }
            other => out.push(other),
        }
    }
    out.push('"');
}

/// Prints a number like a `numeric`, without an exponent.
fn write_number(json: &str, out: &mut String) -> Result<(), String> {
    let (sign, digits) = json.strip_prefix('-').map_or(("", json), |digits| ("-", digits));
    let (mantissa, exponent) = digits.split_once(['e', 'E']).unwrap_or((digits, "0"));
    let exponent: i32 = exponent.parse().map_err(|_| format!("unsupported JSON number {json}"))?;
    if exponent.unsigned_abs() > 20_000 {
        return Err(format!("unsupported JSON number {json}"));
    }
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = format!("{whole}{fraction}");
    let point = whole.len() as i32 + exponent;
    let (whole, fraction) = match usize::try_from(point) {
        Ok(point) if point >= all.len() => (format!("{all:0<point$}"), String::new()),
        Ok(point) => (all[..point].to_owned(), all[point..].to_owned()),
        Err(_) => (String::new(), format!("{}{all}", "0".repeat(point.unsigned_abs() as usize))),
    };
    let whole = whole.trim_start_matches('0');
    let is_zero = whole.is_empty() && fraction.bytes().all(|digit| digit == b'0');
    out.push_str(if is_zero { "" } else { sign });
    out.push_str(if whole.is_empty() { "0" } else { whole });
    if !fraction.is_empty() {
        out.push('.');
        out.push_str(&fraction);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(json: &str, key: &str) -> Option<String> {
        field_text([json, key]).unwrap()
    }

    #[test]
    fn texts_of_members() {
        let json = r#"{"a":1,"b":"x\u00e9\"","c":null,"a":2.50,"d":{"bb":1E2,"a":[ ],"a":{}},"\u0065":-0.0}"#;
        assert_eq!(text(json, "a").as_deref(), Some("2.50"));
        assert_eq!(text(json, "b").as_deref(), Some("xé\""));
        assert_eq!(text(json, "c"), None);
        assert_eq!(text(json, "d").as_deref(), Some(r#"{"a": {}, "bb": 100}"#));
        assert_eq!(text(json, "e").as_deref(), Some("0.0"));
        assert_eq!(text(json, "f"), None);
        assert_eq!(text("[1]", "a"), None);
        assert_eq!(field([json, "c"]).unwrap().as_deref(), Some("null"));
    }

    #[test]
    fn elements() {
        let at = |json, position| element_text([json, position]).unwrap();
        assert_eq!(at(r#"[1, "a"]"#, "-1").as_deref(), Some("a"));
        assert_eq!(at(r#"[1, "a"]"#, "2"), None);
        assert_eq!(at(r#"[1, "a"]"#, "-3"), None);
        assert_eq!(at(r#"{"0": 1}"#, "0"), None);
        assert_eq!(at("7", "0").as_deref(), Some("7"));
    }

    #[test]
    fn numbers_without_an_exponent() {
        for (json, written) in [
            ("1e3", "1000"),
            ("1.50e1", "15.0"),
            ("15e-1", "1.5"),
            ("1E-3", "0.001"),
            ("-0", "0"),
            ("-1.5e3", "-1500"),
            ("100e-1", "10.0"),
        ] {
            let mut out = String::new();
            write_number(json, &mut out).unwrap();
            assert_eq!(out, written);
        }
    }

    #[test]
    fn too_deep_json_is_an_error() {
        let json = format!(r#"{{"a":{}{}}}"#, "[".repeat(2000), "]".repeat(2000));
        assert!(field_text([&json, "a"]).is_err());
    }
}
