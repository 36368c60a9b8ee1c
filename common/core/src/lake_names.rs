//! Finds the lake tables in a statement, and rewrites their namespaces.
//!
//! This is a scanner and not a parser: it skips literals and comments, and looks for `ice.namespace.table`.

use crate::ident::{CATALOG_ALIAS, PURGE_ALIAS, TableRef};
use crate::quote;

/// The tables of the lake that `sql` names, each once.
pub fn tables(sql: &str) -> Vec<TableRef> {
    let mut found = Vec::new();
    rename(sql, &mut |namespace, table| {
        if let Some(table) = table.map(|table| TableRef::new(namespace, table))
            && !found.contains(&table)
        {
            found.push(table);
        }
        namespace.to_owned()
    });
    found
}

/// Replaces each lake namespace in `sql` with the result of `name`, which receives the namespace and the table, if any.
pub fn rename(sql: &str, name: &mut dyn FnMut(&str, Option<&str>) -> String) -> String {
    let tokens = scan(sql);
    let text = |at: usize| tokens.get(at).map(|(token, from, to)| (*token, &sql[*from..*to]));
    let mut out = String::with_capacity(sql.len() + 16);
    let mut copied = 0;
    for (at, &(token, from, to)) in tokens.iter().enumerate() {
        let replacement = match token {
            // The namespace in `ice . namespace . table`, or in a statement about a schema.
            Token::Word | Token::Quoted if at >= 2 && is_lake(text(at - 2)) && is(text(at - 1), Token::Dot) => {
                let is_first = at < 3 || !is(text(at - 3), Token::Dot);
                let table = text(at + 2).filter(|_| is(text(at + 1), Token::Dot)).and_then(identifier);
                let is_named = table.is_some() || (0..at).any(|i| is_word(text(i), "schema"));
                let namespace = identifier((token, &sql[from..to])).filter(|_| is_first && is_named);
                namespace.map(|namespace| quote::ident(&name(&namespace, table.as_deref())))
            }
            // Functions such as iceberg_snapshots take the table's name as a string.
            Token::Literal if at >= 2 && is(text(at - 1), Token::Open) && is_function(text(at - 2)) => {
                unquoted(&sql[from..to], '\'').map(|inner| quote::literal(&rename(&inner, name)))
            }
            _ => None,
        };
        if let Some(replacement) = replacement {
            out.push_str(&sql[copied..from]);
            out.push_str(&replacement);
            copied = to;
        }
    }
    out.push_str(&sql[copied..]);
    out
}

/// A table in a FROM clause, written as `ice.namespace.table [AT (VERSION => n)] [WITHOUT coldfront_input(n)]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableUse {
    pub table: TableRef,
    pub snapshot: Option<i64>,
    /// An input with the file names and positions of rows to leave out.
    pub tombstones: Option<u64>,
}

/// Replaces each table in a query that the extension has generated.
pub fn replace<E>(sql: &str, mut source: impl FnMut(&TableUse) -> Result<String, E>) -> Result<String, E> {
    let (mut out, mut copied) = (String::with_capacity(sql.len()), 0);
    for tokens in scan(sql).windows(5) {
        let text = |at: usize| tokens.get(at).map(|(token, from, to)| (*token, &sql[*from..*to]));
        if tokens[0].1 >= copied
            && is(text(1), Token::Dot)
            && is(text(3), Token::Dot)
            && is_lake(text(0))
            && let [Some(namespace), Some(name)] = [2, 4].map(|at| text(at).and_then(identifier))
        {
            let mut rest = &sql[tokens[4].2..];
            let snapshot = take_clause(&mut rest, " AT (VERSION => ");
            let tombstones = take_clause(&mut rest, " WITHOUT coldfront_input(");
            out.push_str(&sql[copied..tokens[0].1]);
            out.push_str(&source(&TableUse { table: TableRef::new(namespace, name), snapshot, tombstones })?);
            copied = sql.len() - rest.len();
        }
    }
    Ok(out + &sql[copied..])
}

/// Consumes `opening`, a number and a closing parenthesis.
fn take_clause<T: std::str::FromStr>(sql: &mut &str, opening: &str) -> Option<T> {
    let (number, rest) = sql.strip_prefix(opening)?.split_once(')')?;
    number.parse().ok().inspect(|_| *sql = rest)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token {
    Word,
    Quoted,
    Literal,
    Dot,
    Open,
    Other,
}

fn is(token: Option<(Token, &str)>, kind: Token) -> bool {
    token.is_some_and(|(token, _)| token == kind)
}

fn is_word(token: Option<(Token, &str)>, word: &str) -> bool {
    token.is_some_and(|(token, text)| token == Token::Word && text.eq_ignore_ascii_case(word))
}

fn is_lake(token: Option<(Token, &str)>) -> bool {
    let name = token.and_then(identifier);
    name.is_some_and(|name| [CATALOG_ALIAS, PURGE_ALIAS].iter().any(|alias| name.eq_ignore_ascii_case(alias)))
}

fn is_function(token: Option<(Token, &str)>) -> bool {
    token.is_some_and(|(token, text)| token == Token::Word && text.to_ascii_lowercase().starts_with("iceberg_"))
}

/// Returns the name of a plain or quoted identifier.
fn identifier((token, text): (Token, &str)) -> Option<String> {
    match token {
        Token::Word => Some(text.to_owned()),
        Token::Quoted => unquoted(text, '"'),
        _ => None,
    }
}

/// Removes the enclosing quotes and unescapes the rest. Returns `None` if the closing quote is missing.
fn unquoted(text: &str, quote: char) -> Option<String> {
    let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
    Some(inner.replace(&format!("{quote}{quote}"), &quote.to_string()))
}

/// Returns the kind, start and end of each token, skipping whitespace and comments.
fn scan(sql: &str) -> Vec<(Token, usize, usize)> {
    let mut tokens = Vec::new();
    let mut from = 0;
    while let Some(c) = sql[from..].chars().next() {
        let rest = &sql[from..];
        let (token, length) = match c {
            '\'' => {
                let has_escapes =
                    from > 0 && sql[..from].ends_with(['e', 'E']) && ends_at_word_boundary(&sql[..from - 1]);
                (Some(Token::Literal), quoted(rest, '\'', has_escapes))
            }
            '"' => (Some(Token::Quoted), quoted(rest, '"', false)),
            '$' => match dollar_quoted(rest) {
                // Dollar-quoted strings are opaque.
                Some(length) => (Some(Token::Other), length),
                None => (Some(Token::Other), 1),
            },
            '-' if rest.starts_with("--") => (None, rest.find('\n').unwrap_or(rest.len())),
            '/' if rest.starts_with("/*") => (None, rest.find("*/").map_or(rest.len(), |at| at + 2)),
            '.' => (Some(Token::Dot), 1),
            '(' => (Some(Token::Open), 1),
            c if c.is_alphanumeric() || c == '_' => {
                let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
                (Some(Token::Word), rest.find(|c| !is_part(c)).unwrap_or(rest.len()))
            }
            c if c.is_whitespace() => (None, c.len_utf8()),
            c => (Some(Token::Other), c.len_utf8()),
        };
        tokens.extend(token.map(|token| (token, from, from + length)));
        from += length;
    }
    tokens
}

/// Whether a letter after this text would start a new word.
fn ends_at_word_boundary(before: &str) -> bool {
    !before.ends_with(|c: char| c.is_alphanumeric() || c == '_')
}

/// Returns the length of a quoted token, including its quotes.
fn quoted(text: &str, quote: char, has_escapes: bool) -> usize {
    let mut chars = text.char_indices().skip(1).peekable();
    while let Some((at, c)) = chars.next() {
        if has_escapes && c == '\\' {
            chars.next();
        } else if c == quote && chars.next_if(|(_, next)| *next == quote).is_none() {
            return at + 1;
        }
    }
    text.len()
}

/// Returns the length of the dollar-quoted string at the start of `text`, if there is one.
fn dollar_quoted(text: &str) -> Option<usize> {
    let end = text[1..].find('$')? + 2;
    let tag = &text[..end];
    let is_tag = tag[1..end - 1].chars().all(|c| c.is_alphanumeric() || c == '_');
    is_tag.then(|| text[end..].find(tag).map_or(text.len(), |at| end + at + end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_replaced_with_their_clauses() {
        let sql =
            r#"SELECT 'ice.a.b' FROM "ice"."ice"."t""" AT (VERSION => -5) WITHOUT coldfront_input(7) AS r, ice.n.u"#;
        let replaced =
            replace(sql, |used| Ok::<_, ()>(format!("{} {:?} {:?}", used.table.name, used.snapshot, used.tombstones)));
        assert_eq!(replaced.unwrap(), r#"SELECT 'ice.a.b' FROM t" Some(-5) Some(7) AS r, u None None"#);
    }

    fn numbered(sql: &str) -> String {
        rename(sql, &mut |namespace, _| format!("{namespace}~7"))
    }

    #[test]
    fn namespaces_are_renamed_and_nothing_else_changes() {
        for (sql, expected) in [
            (r#"SELECT * FROM "ice"."a"."b" WHERE x = 1"#, r#"SELECT * FROM "ice"."a~7"."b" WHERE x = 1"#),
            ("insert into ICE . a . b select 1", r#"insert into ICE . "a~7" . b select 1"#),
            (r#"DROP TABLE "ice_drop_purge"."q""q"."b""#, r#"DROP TABLE "ice_drop_purge"."q""q~7"."b""#),
            ("CREATE SCHEMA IF NOT EXISTS ice.n", r#"CREATE SCHEMA IF NOT EXISTS ice."n~7""#),
            (
                r#"SELECT value FROM iceberg_table_properties('"ice"."a"."b''c"')"#,
                r#"SELECT value FROM iceberg_table_properties('"ice"."a~7"."b''c"')"#,
            ),
        ] {
            assert_eq!(numbered(sql), expected);
        }
        for sql in [
            r#"SELECT '"ice"."a"."b"', 'it''s ice.a.b' FROM t"#,
            r#"SELECT E'\' ice.a.b', $$ ice.a.b $$, $x$ ice.a.b $x$ -- ice.a.b"#,
            "/* ice.a.b */ SELECT ice.x, t.ice.x.y, device.a.b, price FROM t AS ice",
            r#"SELECT "unclosed"#,
            "SELECT 'unclosed ice.a.b",
            "",
        ] {
            assert_eq!(numbered(sql), sql);
        }
    }

    #[test]
    fn tables_are_found_once() {
        let sql = r#"DELETE FROM "ice"."a"."b" USING ice.c.d, iceberg_snapshots('ice.e.f') WHERE 'ice.g.h' <> ice.a.b"#;
        let expected = [("a", "b"), ("c", "d"), ("e", "f")].map(|(namespace, name)| TableRef::new(namespace, name));
        assert_eq!(tables(sql), expected);
    }
}
