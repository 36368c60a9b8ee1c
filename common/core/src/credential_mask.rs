//! Removes the possible credentials from a statement, and keeps the rest for the log.
//!
//! Omitting the whole text would let any user hide any statement behind a comment. The text may fail to parse, so whatever is
//! in doubt is removed.

use crate::credential_text::may_have_credential;

const MASK: &[u8] = b"<masked>";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Comment,
    Literal,
    /// A word, a quoted name or one other character.
    Code,
}

/// Removes each comment that may have a credential. If the rest may have one too, it loses its string constants, the
/// arguments of the function that takes the credential, and what follows the name of such a setting or relation.
pub fn mask(text: &[u8]) -> Vec<u8> {
    let (tokens, is_complete) = tokens(text);
    let code: Vec<u8> = tokens
        .iter()
        .flat_map(|(kind, token)| if *kind == Kind::Comment { &b" "[..] } else { token })
        .copied()
        .collect();
    let is_secret = may_have_credential(&code);
    // After a missing quote, or a backslash whose meaning depends on a setting, the constants cannot be told from the code.
    let has_sure_quotes = is_complete && !text.windows(2).any(|pair| pair == b"\\'");
    let (mut masked, mut words, mut rest) = (Vec::new(), Vec::new(), &tokens[..]);
    while let Some(((kind, token), after)) = rest.split_first() {
        rest = after;
        match kind {
            Kind::Literal if !has_sure_quotes => return [&masked, MASK].concat(),
            Kind::Literal if is_secret => masked.extend(MASK),
            Kind::Comment if is_secret || may_have_credential(token) => masked.extend(MASK),
            _ => masked.extend(*token),
        }
        if *kind == Kind::Code && token.iter().any(|byte| is_word(*byte)) {
            words.push(*token);
            // The longest phrase that names a credential has three words.
            if may_have_credential(&words[words.len().saturating_sub(3)..].join(&b' ')) {
                masked.extend([b" ", MASK].concat());
                rest = &rest[if has_sure_quotes { arguments(rest, may_have_credential(token)) } else { rest.len() }..];
                words.clear();
            }
        }
    }
    masked
}

/// Returns how many tokens the arguments after a name have. Without parentheses, they are the rest of the statement.
fn arguments(tokens: &[(Kind, &[u8])], is_function: bool) -> usize {
    let mut code = tokens.iter().filter(|(kind, token)| *kind != Kind::Comment && !token[0].is_ascii_whitespace());
    let (is_call, mut depth) = (is_function && code.next().is_some_and(|(_, token)| *token == b"("), 0);
    for (at, (_, token)) in tokens.iter().enumerate() {
        match *token {
            b"(" => depth += 1,
            b")" if is_call && depth == 1 => return at + 1,
            b")" => depth -= 1,
            b";" if depth <= 0 => return at,
            _ => {}
        }
    }
    tokens.len()
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Splits a text as PostgreSQL's lexer would. Also returns false if the last token is not terminated.
fn tokens(mut text: &[u8]) -> (Vec<(Kind, &[u8])>, bool) {
    let mut found = Vec::new();
    while !text.is_empty() {
        let through = |start: usize, end: &[u8]| {
            text[start..].windows(end.len()).position(|window| window == end).map(|at| start + at + end.len())
        };
        let run = |start: usize, has: fn(u8) -> bool| start + text[start..].iter().take_while(|it| has(**it)).count();
        let (kind, length) = match text {
            [b'-', b'-', ..] => (Kind::Comment, Some(run(2, |byte| byte != b'\n' && byte != b'\r'))),
            [b'/', b'*', ..] => (Kind::Comment, comment_length(text)),
            [b'\'', ..] => (Kind::Literal, through(1, b"'")),
            [b'"', ..] => (Kind::Code, through(1, b"\"")),
            [b'$', ..] if text.get(run(1, is_word)) == Some(&b'$') => {
                let tag = &text[..=run(1, is_word)];
                (Kind::Literal, through(tag.len(), tag))
            }
            [first, ..] if is_word(*first) => (Kind::Code, Some(run(1, |byte| is_word(byte) || byte == b'$'))),
            _ => (Kind::Code, Some(1)),
        };
        let Some(length) = length else {
            found.push((Kind::Literal, text));
            return (found, false);
        };
        found.push((kind, &text[..length]));
        text = &text[length..];
    }
    (found, true)
}

/// Comments can be nested.
fn comment_length(text: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (2, 1);
    while depth > 0 {
        (at, depth) = match text.get(at..at + 2)? {
            b"/*" => (at + 2, depth + 1),
            b"*/" => (at + 2, depth - 1),
            _ => (at + 1, depth),
        };
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(text: &str) -> String {
        String::from_utf8(mask(text.as_bytes())).unwrap()
    }

    #[test]
    fn no_credential_remains() {
        for text in [
            "SELECT coldfront.set_storage_secret('key', 'hidden')",
            "SELECT coldfront.set_storage_secret(key, \"hidden\", lower(hidden), hidden)",
            "SELECT set_storage_secret('key, 'hidden)",
            "SELECT set_storage_secret 'key', hidden",
            "SELECT set_storage_secret(k, s) FROM (VALUES ('key', $a$hidden$$hidden$a$)) AS v (k, s)",
            "SELECT set_storage_secret(k, s) FROM (VALUES ('key, 'hidden')) AS v (k, s)",
            "SELECT set_storage_secret(E'a\\') hidden', E'hidden\\'')",
            "SELECT set_storage_secret('it''s hidden', /* ) */ hidden) -- hidden",
            "SELECT \"coldfront\".\"set_catalog_token\"(hidden",
            "SELECT 1 /* /* nested */ set_catalog_token('hidden') */",
            "SELECT 1 /* set_catalog_token('hidden')",
            "DO $$DECLARE s text := 'hidden'; BEGIN PERFORM set_catalog_token(s); END$$",
            "SELECT set_config('coldfront.loopback_dsn', 'password=hidden', false)",
            "SET coldfront.loopback_dsn = host=here password=hidden",
            "INSERT INTO coldfront.storage_secret (key, secret) VALUES (hidden, \"hidden\")",
            "CREATE USER MAPPING FOR public SERVER coldfront OPTIONS (key hidden)",
        ] {
            assert!(!masked(text).contains("hidden"), "{}", masked(text));
        }
    }

    #[test]
    fn such_a_name_hides_no_statement() {
        for (text, expected) in [
            ("/* mesh_join */ DELETE FROM jobs WHERE note = 'a'", "<masked> DELETE FROM jobs WHERE note = 'a'"),
            ("DELETE FROM jobs WHERE note = 'set_catalog_token'", "DELETE FROM jobs WHERE note = <masked>"),
            (
                "WITH mesh_join (a) AS (SELECT 1) DELETE FROM jobs",
                "WITH mesh_join <masked> AS (SELECT 1) DELETE FROM jobs",
            ),
            ("SELECT 1 AS mesh_join; DROP TABLE jobs", "SELECT 1 AS mesh_join <masked>; DROP TABLE jobs"),
        ] {
            assert_eq!(masked(text), expected);
        }
    }
}
