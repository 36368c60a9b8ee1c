//! Finds the members and elements of JSON text without building values.
//!
//! Another program may have stored any text in a JSON column, so everything that is skipped is checked as the input
//! function of `jsonb` would check it. A caller that reaches the end of a container has validated the whole text.

use std::borrow::Cow;

type Result<T> = std::result::Result<T, String>;

#[cold]
fn malformed() -> String {
    "22P02: invalid input syntax for type json".into()
}

/// Returns a valid document without the surrounding white space.
pub(super) fn valid(json: &str) -> Result<&str> {
    let bytes = json.as_bytes();
    let start = skip_space(bytes, 0);
    let end = value_end(bytes, start).filter(|end| skip_space(bytes, *end) == bytes.len());
    end.map(|end| &json[start..end]).ok_or_else(malformed)
}

/// Iterates over the values of an array or an object.
pub(super) struct Parts<'a> {
    json: &'a str,
    /// The position after the opening bracket or the previous value.
    at: usize,
    closing: u8,
    is_first: bool,
}

impl<'a> Parts<'a> {
    fn of(json: &'a str, opening: u8, closing: u8) -> Result<Self> {
        let at = skip_space(json.as_bytes(), 0);
        if json.as_bytes().get(at) != Some(&opening) {
            return valid(json).and(Err("a JSON value has the wrong type".into()));
        }
        Ok(Self { json, at: at + 1, closing, is_first: true })
    }

    /// Returns the position of the next element or key, or `None` at the end of the text.
    #[inline]
    fn start(&mut self) -> Result<Option<usize>> {
        let bytes = self.json.as_bytes();
        let at = skip_space(bytes, self.at);
        match bytes.get(at) {
            Some(byte) if *byte == self.closing && skip_space(bytes, at + 1) == bytes.len() => Ok(None),
            _ if std::mem::take(&mut self.is_first) => Ok(Some(at)),
            Some(b',') => Ok(Some(skip_space(bytes, at + 1))),
            _ => Err(malformed()),
        }
    }

    #[inline]
    fn value(&mut self, start: usize) -> Result<&'a str> {
        self.at = value_end(self.json.as_bytes(), start).ok_or_else(malformed)?;
        Ok(&self.json[start..self.at])
    }
}

impl<'a> Iterator for Parts<'a> {
    type Item = Result<&'a str>;

    fn next(&mut self) -> Option<Self::Item> {
        self.start().transpose().map(|start| self.value(start?))
    }
}

#[inline]
fn skip_space(bytes: &[u8], mut at: usize) -> usize {
    while let Some(b' ' | b'\t' | b'\n' | b'\r') = bytes.get(at) {
        at += 1;
    }
    at
}

/// Returns the position after the value that begins at `at`, if the value is valid.
#[inline]
fn value_end(bytes: &[u8], at: usize) -> Option<usize> {
    match bytes.get(at)? {
        b'[' | b'{' => container_end(bytes, at),
        _ => scalar_end(bytes, at),
    }
}

#[inline]
fn scalar_end(bytes: &[u8], at: usize) -> Option<usize> {
    let word = |word: &[u8]| bytes[at..].starts_with(word).then_some(at + word.len());
    match bytes.get(at)? {
        b'"' => string_end(bytes, at),
        b't' => word(b"true"),
        b'f' => word(b"false"),
        b'n' => word(b"null"),
        _ => number_end(bytes, at),
    }
}

#[inline]
fn number_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    let digits_end = |start: usize| {
        let mut at = start;
        while let Some(b'0'..=b'9') = bytes.get(at) {
            at += 1;
        }
        (at > start).then_some(at)
    };
    at += usize::from(bytes.get(at) == Some(&b'-'));
    at = if bytes.get(at) == Some(&b'0') { at + 1 } else { digits_end(at)? };
    if bytes.get(at) == Some(&b'.') {
        at = digits_end(at + 1)?;
    }
    if let Some(b'e' | b'E') = bytes.get(at) {
        at = digits_end(at + 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Some(at)
}

#[inline]
fn string_end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at = plain_end(bytes, at);
        match bytes.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at = escape_end(bytes, at)?,
            _ => return None,
        }
    }
}

/// Returns the position of the next quote, backslash or control character. It examines eight bytes at a time.
#[inline]
fn plain_end(bytes: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // The lowest byte whose high bit is set in the result is the first one below the limit.
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7);
    while let Some(chunk) = bytes[at..].first_chunk() {
        let word = u64::from_le_bytes(*chunk);
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let found = equal(b'"') | equal(b'\\') | below(word, b' ');
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at + bytes[at..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' ')).count()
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

/// Returns the end of the key that begins at `at`, and the start of its value.
#[inline]
fn key(bytes: &[u8], at: usize) -> Option<(usize, usize)> {
    let end = (bytes.get(at) == Some(&b'"')).then(|| string_end(bytes, at))??;
    let colon = skip_space(bytes, end);
    (bytes.get(colon) == Some(&b':')).then(|| (end, skip_space(bytes, colon + 1)))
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

fn container_end(bytes: &[u8], mut at: usize) -> Option<usize> {
    let mut nesting = Nesting { inner: 1, outer: Vec::new() };
    loop {
        let is_opened = matches!(bytes.get(at)?, b'[' | b'{');
        if is_opened {
            nesting.open(bytes[at] == b'{');
        }
        at = skip_space(bytes, if is_opened { at + 1 } else { scalar_end(bytes, at)? });
        if !is_opened || *bytes.get(at)? == nesting.closing() {
            while *bytes.get(at)? == nesting.closing() {
                if !nesting.close() {
                    return Some(at + 1);
                }
                at = skip_space(bytes, at + 1);
            }
            at = (bytes[at] == b',').then(|| skip_space(bytes, at + 1))?;
        }
        if nesting.is_object() {
            at = key(bytes, at)?.1;
        }
    }
}

pub(super) fn elements(array: &str) -> Result<Parts<'_>> {
    Parts::of(array, b'[', b']')
}

/// Calls a function with the key and the value of each member, including duplicates.
#[inline]
pub(super) fn each_member<'a>(
    object: &'a str,
    mut visit: impl FnMut(Cow<'a, str>, &'a str) -> Result<()>,
) -> Result<()> {
    let mut parts = Parts::of(object, b'{', b'}')?;
    while let Some(start) = parts.start()? {
        let (end, value) = key(object.as_bytes(), start).ok_or_else(malformed)?;
        visit(string(&object[start..end])?, parts.value(value)?)?;
    }
    Ok(())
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
