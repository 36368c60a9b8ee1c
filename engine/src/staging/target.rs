//! Finds the tables that a statement writes, in its text.
//!
//! A scanner, not a parser: it skips literals and comments and looks for the words that name a target. A target it
//! misses costs an orphaned object, never a wrong removal: see `Attribution::committed`.

use coldfront_core::ident::{CATALOG_ALIAS, PURGE_ALIAS, TableRef};

#[derive(Debug, PartialEq, Eq)]
enum Token {
    /// Unquoted word, in upper case for comparison, and as written.
    Word(String, String),
    Quoted(String),
    Dot,
    Other,
}

/// A table that a statement writes.
#[derive(Debug, PartialEq, Eq)]
pub struct Target {
    pub table: TableRef,
    pub effect: Effect,
}

/// What a statement does to a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The table itself is created or altered.
    Defines,
    Inserts,
    /// Rows that are there already are updated or deleted.
    ChangesRows,
}

/// Targets of INSERT, UPDATE, DELETE, MERGE, COPY, TRUNCATE, CREATE TABLE and ALTER TABLE in the attached lake.
pub fn written_tables(sql: &str) -> Vec<Target> {
    let tokens = scan(sql);
    let mut found = Vec::new();
    for at in 0..tokens.len() {
        let Some(table) = name_start(&tokens[at..]).and_then(|start| table_at(&tokens[at + start..])) else { continue };
        let effect = match &tokens[at] {
            Token::Word(verb, _) if ["UPDATE", "DELETE", "MERGE", "TRUNCATE"].contains(&&**verb) => Effect::ChangesRows,
            Token::Word(verb, _) if ["CREATE", "ALTER"].contains(&&**verb) => Effect::Defines,
            _ => Effect::Inserts,
        };
        let target = Target { table, effect };
        if !found.contains(&target) {
            found.push(target);
        }
    }
    found
}

/// The table of a `DROP TABLE ice_drop_purge.…`, and the statement as DuckDB knows it.
pub fn purging_drop(sql: &str) -> Option<(TableRef, String)> {
    let tokens = scan(sql);
    let (drop, name) = match &tokens[..] {
        [Token::Word(a, _), Token::Word(b, _), Token::Word(c, _), Token::Word(d, _), name @ ..]
            if [&**a, b, c, d] == ["DROP", "TABLE", "IF", "EXISTS"] =>
        {
            ("DROP TABLE IF EXISTS", name)
        }
        [Token::Word(a, _), Token::Word(b, _), name @ ..] if [&**a, b] == ["DROP", "TABLE"] => ("DROP TABLE", name),
        _ => return None,
    };
    let table = table_of(PURGE_ALIAS, name)?;
    let plain = format!("{drop} {table}");
    Some((table, plain))
}

/// Number of tokens before the name, if `tokens` begins a clause that names a target.
fn name_start(tokens: &[Token]) -> Option<usize> {
    const CLAUSES: &[&[&str]] = &[
        &["INSERT", "INTO"],
        &["INSERT", "OR", "REPLACE", "INTO"],
        &["INSERT", "OR", "IGNORE", "INTO"],
        &["UPDATE"],
        &["DELETE", "FROM"],
        &["MERGE", "INTO"],
        &["COPY"],
        &["TRUNCATE"],
        &["TRUNCATE", "TABLE"],
        &["CREATE", "TABLE"],
        &["CREATE", "TABLE", "IF", "NOT", "EXISTS"],
        &["CREATE", "OR", "REPLACE", "TABLE"],
        &["ALTER", "TABLE"],
        &["ALTER", "TABLE", "IF", "EXISTS"],
    ];
    let matches = |clause: &&&[&str]| {
        clause.len() < tokens.len()
            && clause.iter().zip(tokens).all(|(word, token)| matches!(token, Token::Word(upper, _) if upper == word))
    };
    CLAUSES.iter().filter(matches).map(|clause| clause.len()).max()
}

fn table_at(tokens: &[Token]) -> Option<TableRef> {
    table_of(CATALOG_ALIAS, tokens)
}

/// The table that `tokens` begin with, if it is in the attachment `catalog`.
fn table_of(catalog: &str, tokens: &[Token]) -> Option<TableRef> {
    match tokens {
        [alias, Token::Dot, namespace, Token::Dot, name, ..]
            if text(alias).is_some_and(|a| a.eq_ignore_ascii_case(catalog)) =>
        {
            Some(TableRef::new(text(namespace)?, text(name)?))
        }
        _ => None,
    }
}

fn text(token: &Token) -> Option<&str> {
    match token {
        Token::Word(_, written) => Some(written),
        Token::Quoted(text) => Some(text),
        _ => None,
    }
}

fn scan(sql: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut rest = sql;
    while let Some(c) = rest.chars().next() {
        let (token, length) = match c {
            '\'' => (Some(Token::Other), quoted(rest, '\'').1),
            '"' => {
                let (text, length) = quoted(rest, '"');
                (Some(Token::Quoted(text)), length)
            }
            '$' if dollar_quoted(rest).is_some() => (Some(Token::Other), dollar_quoted(rest).unwrap_or(1)),
            '-' if rest.starts_with("--") => (None, rest.find('\n').unwrap_or(rest.len())),
            '/' if rest.starts_with("/*") => (None, rest.find("*/").map_or(rest.len(), |at| at + 2)),
            '.' => (Some(Token::Dot), 1),
            c if c.is_alphanumeric() || c == '_' => {
                let length = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '$').unwrap_or(rest.len());
                let word = &rest[..length];
                (Some(Token::Word(word.to_uppercase(), word.to_owned())), length)
            }
            c if c.is_whitespace() => (None, c.len_utf8()),
            c => (Some(Token::Other), c.len_utf8()),
        };
        tokens.extend(token);
        rest = &rest[length..];
    }
    tokens
}

/// Reads a quoted text with doubled quotes inside; returns it and its length with the quotes.
fn quoted(text: &str, quote: char) -> (String, usize) {
    let mut out = String::new();
    let mut chars = text.char_indices().skip(1).peekable();
    while let Some((at, c)) = chars.next() {
        if c != quote {
            out.push(c);
        } else if chars.next_if(|(_, next)| *next == quote).is_some() {
            out.push(quote);
        } else {
            return (out, at + 1);
        }
    }
    (out, text.len())
}

/// Length of a text that begins with `$tag$`, if it does.
fn dollar_quoted(text: &str) -> Option<usize> {
    let end = text[1..].find('$')? + 2;
    let tag = &text[..end];
    let is_tag = tag[1..end - 1].chars().all(|c| c.is_alphanumeric() || c == '_');
    is_tag.then(|| text[end..].find(tag).map_or(text.len(), |at| end + at + tag.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(sql: &str) -> Vec<String> {
        let name = |Target { table, effect }| {
            let effect = match effect {
                Effect::Defines => " itself",
                Effect::Inserts => "",
                Effect::ChangesRows => " rows",
            };
            format!("{}/{}{effect}", table.namespace, table.name)
        };
        written_tables(sql).into_iter().map(name).collect()
    }

    #[test]
    fn a_purging_drop_is_a_drop_to_duckdb() {
        for (sql, expected) in [
            (r#"DROP TABLE "ice_drop_purge"."a.b"."c""d""#, Some(r#"DROP TABLE "ice"."a.b"."c""d""#)),
            ("drop table if exists ICE_DROP_PURGE . a.b", Some(r#"DROP TABLE IF EXISTS "ice"."a"."b""#)),
            (r#"DROP TABLE "ice"."a"."b""#, None),
            (r#"SELECT 'DROP TABLE "ice_drop_purge"."a"."b"'"#, None),
        ] {
            assert_eq!(purging_drop(sql).map(|(_, plain)| plain).as_deref(), expected, "{sql}");
        }
    }

    #[test]
    fn targets_are_found_and_sources_are_not() {
        for (sql, expected) in [
            (r#"INSERT INTO "ice"."a"."b" (x) SELECT * FROM "ice"."a"."c""#, vec!["a/b"]),
            ("insert into ice.a.b select 1", vec!["a/b"]),
            (r#"WITH q AS (SELECT 1) UPDATE "ice"."a b"."c""d" AS t SET x = 1"#, vec![r#"a b/c"d rows"#]),
            (r#"DELETE FROM "ice" . "a"."b" USING "ice"."a"."s""#, vec!["a/b rows"]),
            (r#"/* UPDATE "ice"."x"."y" */ MERGE INTO "ice"."a"."b" USING t"#, vec!["a/b rows"]),
            (r#"CREATE TABLE IF NOT EXISTS "ice"."a"."b" (i int)"#, vec!["a/b itself"]),
            ("ALTER TABLE ice.a.b ADD COLUMN x int", vec!["a/b itself"]),
            (r#"SELECT 'INSERT INTO "ice"."a"."b"' FROM "ice"."a"."b""#, vec![]),
            (r#"SELECT $x$ UPDATE ice.a.b $x$, $1"#, vec![]),
            (r#"SELECT * FROM "ice"."a"."b" -- DELETE FROM ice.a.b"#, vec![]),
            (r#"INSERT INTO local SELECT * FROM "ice"."a"."b""#, vec![]),
            ("DELETE FROM ice.a.b; UPDATE ice.c.d SET x = 1; DELETE FROM ice.a.b", vec!["a/b rows", "c/d rows"]),
            ("SELECT \"unclosed", vec![]),
            ("COPY ice.a.b FROM 'x.csv'", vec!["a/b"]),
            ("UPDATE", vec![]),
        ] {
            assert_eq!(names(sql), expected, "{sql}");
        }
    }
}
