//! Finds the members and elements of JSON text without parsing them, which is several times faster than a parser that
//! validates what it skips. Malformed text gives an error or an arbitrary part of itself.

use std::borrow::Cow;

type Result<T> = std::result::Result<T, String>;

fn malformed() -> String {
    "invalid JSON: a value is incomplete".into()
}

/// Iterates over the elements of an array, or alternately over the keys and values of an object.
pub(super) struct Parts<'a> {
    json: &'a str,
    at: usize,
}

impl<'a> Parts<'a> {
    fn of(json: &'a str, opening: u8) -> Result<Self> {
        let at = json.bytes().position(|byte| !byte.is_ascii_whitespace()).filter(|at| json.as_bytes()[*at] == opening);
        at.map(|at| Self { json, at: at + 1 }).ok_or_else(|| "a JSON value has the wrong type".into())
    }

    #[inline]
    fn part(&mut self) -> Result<Option<&'a str>> {
        let bytes = self.json.as_bytes();
        let mut start = self.at;
        let end = loop {
            match *bytes.get(start).ok_or_else(malformed)? {
                b',' | b':' | ..=b' ' => start += 1,
                b']' | b'}' => return Ok(None),
                b'"' => break string_end(bytes, start),
                b'[' | b'{' => break container_end(bytes, start),
                _ => {
                    break bytes[start..]
                        .iter()
                        .position(|byte| matches!(byte, b',' | b']' | b'}' | ..=b' '))
                        .map(|n| start + n);
                }
            }
        };
        self.at = end.ok_or_else(malformed)?;
        self.json.get(start..self.at).map(Some).ok_or_else(malformed)
    }
}

impl<'a> Iterator for Parts<'a> {
    type Item = Result<&'a str>;

    fn next(&mut self) -> Option<Self::Item> {
        self.part().transpose()
    }
}

/// Returns the position after the string that begins at `start`.
#[inline]
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        match *bytes.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

fn container_end(bytes: &[u8], start: usize) -> Option<usize> {
    let (mut at, mut depth) = (start, 0_usize);
    loop {
        match *bytes.get(at)? {
            b'"' => at = string_end(bytes, at)? - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' if depth == 1 => return Some(at + 1),
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
}

pub(super) fn elements(array: &str) -> Result<Parts<'_>> {
    Parts::of(array, b'[')
}

/// Calls a function with the key and the value of each member, including duplicates.
#[inline]
pub(super) fn each_member<'a>(
    object: &'a str,
    mut visit: impl FnMut(Cow<'a, str>, &'a str) -> Result<()>,
) -> Result<()> {
    let mut parts = Parts::of(object, b'{')?;
    while let Some(key) = parts.part()? {
        visit(string(key)?, parts.part()?.ok_or_else(malformed)?)?;
    }
    Ok(())
}

/// Returns the content of a JSON string.
#[inline]
pub(super) fn string(json: &str) -> Result<Cow<'_, str>> {
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(content) if content.bytes().all(|byte| byte != b'\\') => Ok(content.into()),
        _ => serde_json::from_str::<String>(json).map(Cow::Owned).map_err(|error| format!("invalid JSON: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_and_quotes_in_strings_are_skipped() {
        let found: Result<Vec<_>> = elements(r#" [ "a\\","]\"" ,{"}":[{}]},-1e2,null]"#).unwrap().collect();
        assert_eq!(found.unwrap(), [r#""a\\""#, r#""]\"""#, r#"{"}":[{}]}"#, "-1e2", "null"]);
    }

    #[test]
    fn every_prefix_of_a_document_is_an_error() {
        let json = r#"{"é\"": [1, {"a": "\\"}], "b": 12}"#;
        for (end, _) in json.char_indices() {
            assert!(each_member(&json[..end], |_, _| Ok(())).is_err(), "{end}");
        }
        assert!(each_member(json, |_, _| Ok(())).is_ok());
    }
}
