//! Parses libpq connection strings, in both URL and keyword/value form.

use std::{borrow::Cow, iter::Peekable, str::Chars};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

const SCHEMES: [&str; 2] = ["postgres://", "postgresql://"];

/// Converts a connection string to a URL. Returns `None` if it is invalid.
pub fn as_url(text: &str) -> Option<Cow<'_, str>> {
    if SCHEMES.iter().any(|scheme| text.starts_with(scheme)) {
        return Some(text.into());
    }
    let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let parameters: Vec<String> =
        pairs(text)?.iter().map(|(keyword, value)| format!("{keyword}={}", encode(value))).collect();
    (!parameters.is_empty()).then(|| format!("postgres:///?{}", parameters.join("&")).into())
}

/// Parses `host=/run port = 5432 password='a b'`. An unquoted value ends at whitespace, and a backslash escapes the
/// next character.
fn pairs(text: &str) -> Option<Vec<(String, String)>> {
    let mut chars = text.chars().peekable();
    let mut pairs = Vec::new();
    loop {
        skip_space(&mut chars);
        if chars.peek().is_none() {
            return Some(pairs);
        }
        let mut keyword = String::new();
        while let Some(c) = chars.next_if(|c| c.is_ascii_lowercase() || *c == '_') {
            keyword.push(c);
        }
        skip_space(&mut chars);
        if keyword.is_empty() || chars.next() != Some('=') {
            return None;
        }
        skip_space(&mut chars);
        pairs.push((keyword, value(&mut chars)?));
    }
}

fn value(chars: &mut Peekable<Chars>) -> Option<String> {
    let quoted = chars.next_if_eq(&'\'').is_some();
    let mut value = String::new();
    loop {
        match chars.next() {
            None => return (!quoted).then_some(value),
            Some('\'') if quoted => return Some(value),
            Some(c) if !quoted && c.is_whitespace() => return Some(value),
            Some('\\') => value.push(chars.next()?),
            Some(c) => value.push(c),
        }
    }
}

fn skip_space(chars: &mut Peekable<Chars>) {
    while chars.next_if(|c| c.is_whitespace()).is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_urls() {
        for (text, url) in [
            ("postgres://me@h/app", "postgres://me@h/app"),
            ("postgresql:///app?host=/run", "postgresql:///app?host=/run"),
            ("host=/run dbname=app", "postgres:///?host=%2Frun&dbname=app"),
            (" port = 5432  password='a b\\'c' ", "postgres:///?port=5432&password=a%20b%27c"),
            (r"user=o\ s options=''", "postgres:///?user=o%20s&options="),
        ] {
            assert_eq!(as_url(text).as_deref(), Some(url), "{text}");
        }
    }

    #[test]
    fn other_texts_are_none() {
        for text in ["", " ", "app", "mysql://h/app", "host=a b", "host='a", "=a", "Host=a", "host\\"] {
            assert_eq!(as_url(text), None, "{text}");
        }
    }
}
