//! Finds the members and elements of JSON text without building values.
//!
//! Another program may have stored any text in a JSON column, so everything that is skipped is checked as the input
//! function of `jsonb` would check it. A caller that reaches the end of a container has validated the whole text.

use std::{borrow::Cow, ops::Range};

use super::{
    byte_runs::{digits_end, plain_end},
    json_keys::Predictor,
};

type Result<T> = std::result::Result<T, String>;

#[cold]
fn malformed() -> String {
    "22P02: invalid input syntax for type json".into()
}

/// Returns a valid document without the surrounding white space.
pub(super) fn valid(json: &str) -> Result<&str> {
    let bytes = json.as_bytes();
    let start = skip_space(bytes, 0);
    let end = value_end(bytes, start, Predictor::first(bytes)).filter(|end| skip_space(bytes, *end) == bytes.len());
    end.map(|end| &json[start..end]).ok_or_else(malformed)
}

/// Returns the position after the opening bracket of a document.
#[inline]
fn opened(json: &str, bracket: u8) -> Result<usize> {
    let at = skip_space(json.as_bytes(), 0);
    if json.as_bytes().get(at) == Some(&bracket) { Ok(at + 1) } else { Err(not_opened(json)) }
}

#[cold]
fn not_opened(json: &str) -> String {
    valid(json).map_or_else(|error| error, |_| "a JSON value has the wrong type".into())
}

/// Whether only this bracket and white space follow.
#[inline]
fn is_closed(bytes: &[u8], at: usize, bracket: u8) -> bool {
    let at = skip_space(bytes, at);
    bytes.get(at) == Some(&bracket) && skip_space(bytes, at + 1) == bytes.len()
}

/// Iterates over the values of an array.
pub(super) struct Elements<'a> {
    json: &'a str,
    /// The position after the opening bracket or the previous value.
    at: usize,
    is_first: bool,
}

impl<'a> Iterator for Elements<'a> {
    type Item = Result<&'a str>;

    fn next(&mut self) -> Option<Self::Item> {
        let bytes = self.json.as_bytes();
        let start = match std::mem::take(&mut self.is_first) {
            _ if is_closed(bytes, self.at, b']') => return None,
            true => Some(skip_space(bytes, self.at)),
            false => after(b',', bytes, self.at),
        };
        let value = start.and_then(|start| {
            self.at = value_end(bytes, start, Predictor::first(bytes))?;
            Some(&self.json[start..self.at])
        });
        Some(value.ok_or_else(malformed))
    }
}

#[inline(always)]
fn skip_space(bytes: &[u8], mut at: usize) -> usize {
    while let Some(b' ' | b'\t' | b'\n' | b'\r') = bytes.get(at) {
        at += 1;
    }
    at
}

/// Skips a comma or a colon, and the white space around it.
#[inline(always)]
fn after(separator: u8, bytes: &[u8], at: usize) -> Option<usize> {
    match bytes.get(at..at + 3) {
        // This is how PostgreSQL prints it.
        Some(&[first, b' ', next]) if first == separator && next > b' ' => Some(at + 2),
        _ => {
            let at = skip_space(bytes, at);
            (*bytes.get(at)? == separator).then(|| skip_space(bytes, at + 1))
        }
    }
}

/// Returns the position after the value that begins at `at`, if the value is valid.
#[inline(always)]
fn value_end(bytes: &[u8], at: usize, keys: Predictor) -> Option<usize> {
    match bytes.get(at)? {
        b'[' | b'{' => container_end(bytes, at, keys),
        _ => scalar_end(bytes, at),
    }
}

#[inline(always)]
fn scalar_end(bytes: &[u8], at: usize) -> Option<usize> {
    match bytes.get(at)? {
        b'"' => string_end(bytes, at),
        ..=b'9' => number_end(bytes, at),
        first => {
            // Booleans are unpredictable, so they take no branch of their own.
            let start = at + usize::from(*first == b'f');
            let word = [b"true", b"alse", b"null"][start - at + 2 * usize::from(*first == b'n')];
            (bytes.get(start..start + 4)? == word).then_some(start + 4)
        }
    }
}

#[inline(always)]
fn number_end(bytes: &[u8], start: usize) -> Option<usize> {
    let whole = start + usize::from(bytes.get(start) == Some(&b'-'));
    let mut at = some_digits_end(bytes, whole)?;
    if (bytes[whole] == b'0') & (at > whole + 1) {
        return None;
    }
    if bytes.get(at) == Some(&b'.') {
        at = some_digits_end(bytes, at + 1)?;
    }
    if let Some(b'e' | b'E') = bytes.get(at) {
        at = some_digits_end(bytes, at + 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Some(at)
}

#[inline(always)]
fn some_digits_end(bytes: &[u8], start: usize) -> Option<usize> {
    Some(digits_end(bytes, start)).filter(|end| *end > start)
}

#[inline(always)]
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let at = plain_end(bytes, start + 1);
    if *bytes.get(at)? == b'"' { Some(at + 1) } else { escaped_string_end(bytes, at) }
}

#[inline(never)]
fn escaped_string_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    while *bytes.get(at)? == b'\\' {
        at = plain_end(bytes, escape_end(bytes, at)?);
    }
    (bytes[at] == b'"').then_some(at + 1)
}

/// Like `jsonb`, this rejects NUL and unpaired surrogates.
fn escape_end(bytes: &[u8], at: usize) -> Option<usize> {
    let unit = |at: usize| {
        let digits = bytes.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit * 16 + char::from(*digit).to_digit(16)?))
    };
    match bytes.get(at + 1)? {
        b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => Some(at + 2),
        _ => match unit(at)? {
            0 | 0xdc00..=0xdfff => None,
            0xd800..=0xdbff => matches!(unit(at + 6)?, 0xdc00..=0xdfff).then_some(at + 12),
            _ => Some(at + 6),
        },
    }
}

struct Key {
    /// The position after the closing quote.
    end: usize,
    is_escaped: bool,
    value_start: usize,
}

#[inline(always)]
fn key(bytes: &[u8], at: usize, keys: &mut Predictor) -> Option<Key> {
    if let Some((key_length, length)) = keys.confirm(bytes.get(at..)?)
        && *bytes.get(at + length)? > b' '
    {
        return Some(Key { end: at + key_length, is_escaped: false, value_start: at + length });
    }
    (*bytes.get(at)? == b'"').then_some(())?;
    let plain = plain_end(bytes, at + 1);
    let is_escaped = *bytes.get(plain)? != b'"';
    let end = if is_escaped { escaped_string_end(bytes, plain)? } else { plain + 1 };
    let value_start = after(b':', bytes, end)?;
    if !is_escaped {
        *keys = keys.learn(&bytes[at..], end - at, value_start - at);
    }
    Some(Key { end, is_escaped, value_start })
}

/// A stack that records which of the open containers are objects. It allocates only beyond 63 levels.
struct Nesting {
    /// One bit for each level, below a leading one.
    inner: u64,
    outer: Vec<u64>,
}

impl Nesting {
    fn open(&mut self, is_object: bool) {
        if self.inner >> 63 == 1 {
            self.outer.push(std::mem::replace(&mut self.inner, 1));
        }
        self.inner = self.inner << 1 | u64::from(is_object);
    }

    /// Returns false if the outermost container was closed.
    fn close(&mut self) -> bool {
        self.inner >>= 1;
        self.inner > 1 || self.outer.pop().map(|outer| self.inner = outer).is_some()
    }

    fn is_object(&self) -> bool {
        self.inner & 1 == 1
    }

    fn closing(&self) -> u8 {
        if self.is_object() { b'}' } else { b']' }
    }
}

fn container_end(bytes: &[u8], mut at: usize, mut keys: Predictor) -> Option<usize> {
    let mut nesting = Nesting { inner: 1, outer: Vec::new() };
    loop {
        let is_opened = matches!(bytes.get(at)?, b'[' | b'{');
        if is_opened {
            nesting.open(bytes[at] == b'{');
        }
        at = if is_opened { skip_space(bytes, at + 1) } else { scalar_end(bytes, at)? };
        if !is_opened || *bytes.get(at)? == nesting.closing() {
            while *bytes.get(at)? != b',' {
                match bytes[at] {
                    b' ' | b'\t' | b'\n' | b'\r' => {}
                    other if other != nesting.closing() => return None,
                    _ if !nesting.close() => return Some(at + 1),
                    _ => {}
                }
                at += 1;
            }
            at = after(b',', bytes, at)?;
        }
        if nesting.is_object() {
            at = key(bytes, at, &mut keys)?.value_start;
        }
    }
}

pub(super) fn elements(array: &str) -> Result<Elements<'_>> {
    Ok(Elements { json: array, at: opened(array, b'[')?, is_first: true })
}

/// The positions of a member in the text of its object.
pub(super) struct Member {
    /// The range includes the quotes.
    pub key: Range<usize>,
    pub has_escaped_key: bool,
    pub value: Range<usize>,
}

#[inline(always)]
fn member_at(bytes: &[u8], at: usize, keys: &mut Predictor) -> Option<Member> {
    let Key { end, is_escaped, value_start } = key(bytes, at, keys)?;
    let value = value_start..value_end(bytes, value_start, keys.nested())?;
    Some(Member { key: at..end, has_escaped_key: is_escaped, value })
}

/// Calls a function with the positions of each member, including duplicates.
#[inline(always)]
pub(super) fn locate_members(object: &str, mut visit: impl FnMut(Member) -> Result<()>) -> Result<()> {
    let bytes = object.as_bytes();
    let (mut at, mut keys) = (skip_space(bytes, opened(object, b'{')?), Predictor::first(bytes));
    if bytes.get(at) != Some(&b'}') {
        loop {
            let member = member_at(bytes, at, &mut keys).ok_or_else(malformed)?;
            at = member.value.end;
            visit(member)?;
            let Some(next) = after(b',', bytes, at) else { break };
            at = next;
        }
    }
    if is_closed(bytes, at, b'}') { Ok(()) } else { Err(malformed()) }
}

/// Calls a function with the key and the value of each member, including duplicates.
#[inline]
pub(super) fn each_member<'a>(
    object: &'a str,
    mut visit: impl FnMut(Cow<'a, str>, &'a str) -> Result<()>,
) -> Result<()> {
    locate_members(object, |member| visit(string(&object[member.key])?, &object[member.value]))
}

/// Returns the content of a JSON string.
#[inline]
pub(super) fn string(json: &str) -> Result<Cow<'_, str>> {
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(content) if content.bytes().all(|byte| byte != b'\\') => Ok(content.into()),
        _ => serde_json::from_str::<String>(json).map(Cow::Owned).map_err(|_| malformed()),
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

    #[test]
    fn changed_documents_are_judged_as_a_parser_judges_them() {
        let object = r#"{"a":[1,-0.5e+3,{"b":[]},{}],"long é key":"\ud83d\ude0a\n and more text","c":[true,null]}"#;
        for json in [object.to_owned(), format!("[{object}, false]")] {
            for (at, old) in json.char_indices() {
                for new in "{}[],:\"\\ \n\u{c}01.-eux".split("") {
                    for rest in [at, at + old.len_utf8()] {
                        let text = format!("{}{new}{}", &json[..at], &json[rest..]);
                        let expected = serde_json::from_str::<serde_json::Value>(&text).is_ok();
                        let by_parts = each_member(&text, |_, _| Ok(())).is_ok()
                            || elements(&text).is_ok_and(|mut all| all.all(|element| element.is_ok()));
                        assert_eq!((valid(&text).is_ok(), by_parts), (expected, expected), "{text}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_predicted_key_is_compared_in_every_byte() {
        for length in 0..40 {
            let json = format!(r#"{{"first": 1, "{}": 2, "the last key": [3]}}"#, "k".repeat(length));
            for (at, new) in (0..json.len()).flat_map(|at| ["x", " ", "\"", "\\", "\n", ""].map(|new| (at, new))) {
                for rest in [at, at + 1] {
                    assert!(valid(&json).is_ok() && each_member(&json, |_, _| Ok(())).is_ok());
                    let text = format!("{}{new}{}", &json[..at], &json[rest..]);
                    let mut found = serde_json::Map::new();
                    let scanned = each_member(&text, |key, value| {
                        found.insert(key.into(), serde_json::from_str(value).unwrap());
                        Ok(())
                    });
                    assert_eq!(scanned.ok().map(|()| found), serde_json::from_str(&text).ok(), "{text}");
                }
            }
        }
    }

    #[test]
    fn brackets_match_at_any_depth() {
        for depth in [31, 32, 63, 64, 200] {
            let json = format!("{}1{}", r#"[{"a":"#.repeat(depth), "}]".repeat(depth));
            assert!(valid(&json).is_ok());
            for (at, _) in json.match_indices('}') {
                assert!(valid(&format!("{}]{}", &json[..at], &json[at + 1..])).is_err());
            }
        }
    }
}
