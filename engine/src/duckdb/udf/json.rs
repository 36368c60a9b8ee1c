//! The jsonb operators `->` and `->>`, and the output format of jsonb. The lake stores jsonb as text.

use std::borrow::Cow;
use std::fmt::Write;

use super::{
    checked, json_members,
    json_scan::{each_member, elements, string, valid},
    number_text,
    scalar::function,
};
use crate::duckdb::{Connection, Error};

/// The maximum nesting depth that is examined, which bounds stack usage.
pub(super) const DEPTH_MAX: u32 = 1_000;

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_json_field", |json: &str, key: &str| -> &str { member(json, key) });
    function!(c, c"coldfront_json_field_text", |json: &str, key: &str| -> Cow<str> { field_text(json, key) });
    function!(c, c"coldfront_json_element", |json: &str, position: i32| -> &str { item(json, position) });
    function!(c, c"coldfront_json_text", |json: &str| -> Cow<str> { as_text(valid(json)?) });
    function!(c, c"coldfront_json_output", |json: &str| -> String { output(valid(json)?) });
    // These serve the type `json`, which keeps the text of a value.
    function!(c, c"coldfront_json_plain", |json: &str| -> &str { plain(json) });
    function!(c, c"coldfront_json_item", |json: &str, position: i32| -> &str {
        if json.starts_with('[') { item(json, position) } else { valid(json).map(|_| None) }
    });
    function!(c, c"coldfront_json_verbatim", |json: &str| -> Cow<str> {
        if valid(json)?.starts_with(['"', 'n']) { as_text(json) } else { Ok(Some(json.into())) }
    });
    function!(c, c"coldfront_parse_json", |text: &str| -> &str { valid(text) });
    Ok(())
}

/// Trims a document. It must have no escaped NUL or surrogate, for which PostgreSQL may raise an error.
fn plain(json: &str) -> Result<&str, String> {
    let has_special = json.split("\\u").skip(1).any(|code| code.starts_with("0000") || code.starts_with(['d', 'D']));
    checked(!has_special, json.trim_matches([' ', '\t', '\n', '\r']), "this escape sequence in JSON")
}

/// `json ->> key`
#[inline]
fn field_text<'a>(json: &'a str, key: &str) -> Result<Option<Cow<'a, str>>, String> {
    member(json, key)?.map_or(Ok(None), as_text)
}

/// `json -> key`. Returns `None` if the key is missing or the value is not an object.
#[inline]
pub(super) fn member<'a>(json: &'a str, key: &str) -> Result<Option<&'a str>, String> {
    if json.trim_ascii_start().starts_with('{') { json_members::find(json, key) } else { valid(json).map(|_| None) }
}

/// Returns the members of an object in the order of `jsonb`, which keeps the last of duplicate keys and sorts shorter
/// keys first.
pub(super) fn members<'a>(json: &'a str) -> Result<Vec<(Cow<'a, str>, &'a str)>, String> {
    let mut members = Vec::new();
    each_member(json, |key, value| {
        members.push((key, value));
        Ok(())
    })?;
    members.reverse();
    members.sort_by(|(one, _), (other, _)| (one.len(), one.as_bytes()).cmp(&(other.len(), other.as_bytes())));
    members.dedup_by(|(one, _), (kept, _)| one == kept);
    Ok(members)
}

/// `json -> position`. A negative position counts from the end.
pub(super) fn item(json: &str, position: i32) -> Result<Option<&str>, String> {
    match json.trim_start().as_bytes().first() {
        Some(b'{') => return valid(json).map(|_| None),
        Some(b'[') => {}
        // PostgreSQL treats a scalar as an array of one element.
        _ => return valid(json).map(|scalar| matches!(position, 0 | -1).then_some(scalar)),
    }
    let length = if position < 0 { elements(json)?.try_fold(0, |count, item| item.map(|_| count + 1))? } else { 0 };
    let Ok(at) = usize::try_from(i64::from(position) + length) else { return Ok(None) };
    elements(json)?.enumerate().try_fold(None, |found, (n, item)| item.map(|item| found.or((n == at).then_some(item))))
}

/// Converts a value as `->>` does: a string loses its quotes, null becomes NULL, and the rest is printed as jsonb.
#[inline]
fn as_text(json: &str) -> Result<Option<Cow<'_, str>>, String> {
    Ok(match json.as_bytes().first() {
        Some(b'n') => None,
        Some(b'"') => Some(string(json)?),
        Some(b't' | b'f') => Some(json.into()),
        Some(b'-' | b'0'..=b'9') if number_text::is_printed(json) => Some(json.into()),
        _ => Some(output(json)?.into()),
    })
}

fn output(json: &str) -> Result<String, String> {
    let mut out = String::with_capacity(json.len());
    write(json, &mut out, 0).map(|()| out)
}

/// Prints a value in PostgreSQL's jsonb format, however it was formatted in the lake.
fn write(json: &str, out: &mut String, level: u32) -> Result<(), String> {
    if level > DEPTH_MAX {
        // ColdFront stores values in this format already.
        out.push_str(json);
        return Ok(());
    }
    match json.as_bytes().first() {
        Some(b'{') => {
            out.push('{');
            for (i, (key, value)) in members(json)?.iter().enumerate() {
                out.push_str(if i == 0 { "" } else { ", " });
                write_string(key, out);
                out.push_str(": ");
                write(value, out, level + 1)?;
            }
            out.push('}');
        }
        Some(b'[') => {
            out.push('[');
            for (i, value) in elements(json)?.enumerate() {
                out.push_str(if i == 0 { "" } else { ", " });
                write(value?, out, level + 1)?;
            }
            out.push(']');
        }
        Some(b'"') => write_string(&string(json)?, out),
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
pub(super) fn write_number(json: &str, out: &mut String) -> Result<(), String> {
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
        field_text(json, key).unwrap().map(Cow::into_owned)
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
        assert_eq!(member(json, "c").unwrap(), Some("null"));
    }

    #[test]
    fn elements() {
        let at = |json, position| item(json, position).unwrap().and_then(|item| as_text(item).unwrap());
        assert_eq!(at(r#"[1, "a"]"#, -1).as_deref(), Some("a"));
        assert_eq!(at(r#"[1, "a"]"#, 2), None);
        assert_eq!(at(r#"[1, "a"]"#, -3), None);
        assert_eq!(at(r#"{"0": 1}"#, 0), None);
        assert_eq!(at("7", 0).as_deref(), Some("7"));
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
    fn deep_json_is_printed() {
        let json = format!(r#"{{"a":{}{}}}"#, "[".repeat(2000), "]".repeat(2000));
        assert_eq!(text(&json, "a").unwrap().len(), 4000);
    }
}
