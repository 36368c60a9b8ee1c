//! Parses and validates the terms of a partition spec.
//!
//! A term is `column` or `transform(column)` or `transform(n, column)`; names may be quoted.

use crate::{quote, sqlstate, types::ColumnType};

/// The transform `bucket`, for a user who accepts that it also applies to a `uuid` column.
pub const ICEBERG_BUCKET: &str = "iceberg_bucket";

/// Why a term was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidTerm {
    pub sqlstate: &'static str,
    pub message: String,
    /// What the user can do instead.
    pub hint: &'static str,
}

type Result<T> = std::result::Result<T, InvalidTerm>;

/// A parsed term.
#[derive(Debug, PartialEq, Eq)]
pub struct Term {
    pub transform: Option<String>,
    pub argument: Option<u32>,
    pub column: String,
}

impl Term {
    /// Returns the name of the transform in Iceberg's metadata.
    pub fn iceberg_transform(&self) -> Option<&str> {
        self.transform.as_deref().map(|name| if name == ICEBERG_BUCKET { "bucket" } else { name })
    }

    /// Renders the term for the engine. The column is always quoted, because its name may be a DuckDB keyword.
    fn sql(&self) -> String {
        let column = quote::ident(&self.column);
        match (&self.transform, self.argument) {
            (None, _) => column,
            (Some(transform), None) => format!("{transform}({column})"),
            (Some(transform), Some(argument)) => format!("{transform}({argument}, {column})"),
        }
    }
}

/// Returns the smallest value that `truncate` supports for each column. Lower values would wrap around to a distant
/// partition.
pub fn smallest_values(terms: &[String], columns: &[(String, ColumnType)]) -> Vec<(String, i64)> {
    let smallest = |term: Term| {
        let (_, ty) = columns.iter().find(|(name, _)| *name == term.column)?;
        let below = i64::from(term.argument.filter(|_| term.transform.as_deref() == Some("truncate"))?);
        match ty {
            ColumnType::Int4 => Some((term.column, i64::from(i32::MIN) + below)),
            ColumnType::Int8 => Some((term.column, i64::MIN + below)),
            _ => None,
        }
    };
    terms.iter().filter_map(|text| parse(text)).filter_map(smallest).collect()
}

/// DuckDB's buckets for `uuid` differ from Iceberg's, so other users of DuckDB would miss rows.
fn is_left_out(term: &Term, ty: ColumnType) -> bool {
    term.transform.as_deref() == Some("bucket") && ty == ColumnType::Uuid
}

/// Rewrites a `bucket` term so that it is not left out for a `uuid` column.
pub fn with_uuid_buckets(text: &str) -> String {
    match parse(text).filter(|term| term.transform.as_deref() == Some("bucket")) {
        Some(term) => Term { transform: Some(ICEBERG_BUCKET.into()), ..term }.sql(),
        None => text.to_owned(),
    }
}

/// Terms that [`checked`] leaves out.
pub fn left_out<'a>(terms: &'a [String], columns: &[(String, ColumnType)]) -> Vec<&'a str> {
    let is_out = |text: &&str| {
        let Some(term) = parse(text) else { return false };
        columns.iter().any(|(name, ty)| *name == term.column && is_left_out(&term, *ty))
    };
    terms.iter().map(String::as_str).filter(is_out).collect()
}

/// Checks the terms against the columns and returns those that a new table gets, in their standard form.
pub fn checked(terms: &[String], columns: &[(String, ColumnType)]) -> Result<Vec<String>> {
    let mut rendered = Vec::with_capacity(terms.len());
    for text in terms {
        let term = parse(text).ok_or_else(|| malformed(text))?;
        let Some((_, ty)) = columns.iter().find(|(name, _)| *name == term.column) else {
            return Err(refused(
                "42703",
                format!("partition term \"{text}\" names column \"{}\", which the table does not have", term.column),
                "Write the column as it is declared, in double quotes where its case matters.",
            ));
        };
        check(text, &term, *ty)?;
        if !is_left_out(&term, *ty) {
            rendered.push(term.sql());
        }
    }
    Ok(rendered)
}

fn check(text: &str, term: &Term, ty: ColumnType) -> Result<()> {
    let transform = term.iceberg_transform().unwrap_or("");
    let allowed = match transform {
        // Engines disagree about the partitions of NaN and of negative zero. PyIceberg finds no rows by a uuid partition.
        "" => !matches!(
            ty,
            ColumnType::Float4Array
                | ColumnType::Vector { .. }
                | ColumnType::Float4
                | ColumnType::Float8
                | ColumnType::Uuid
        ),
        "year" | "month" | "day" => ty.takes_time_transform(),
        "hour" => ty.takes_hour_transform(),
        "bucket" => matches!(
            ty,
            ColumnType::Int2
                | ColumnType::Int4
                | ColumnType::Int8
                | ColumnType::Text
                | ColumnType::Date
                | ColumnType::Time
                | ColumnType::Timestamp
                | ColumnType::Timestamptz
                | ColumnType::Uuid
                | ColumnType::Numeric { .. }
                | ColumnType::Bytea
        ),
        // Decimals are excluded because truncating a negative one can exceed the column's precision.
        "truncate" => {
            matches!(ty, ColumnType::Text | ColumnType::Bytea | ColumnType::Int2 | ColumnType::Int4 | ColumnType::Int8)
        }
        _ => {
            return Err(refused(
                sqlstate::INVALID_PARAMETER,
                format!("partition term \"{text}\" uses the unknown transform \"{transform}\""),
                "Transforms are year, month, day, hour, bucket(n, column) and truncate(n, column).",
            ));
        }
    };
    let needs_argument = matches!(transform, "bucket" | "truncate");
    if needs_argument != term.argument.is_some() || term.argument == Some(0) {
        return Err(malformed(text));
    }
    if term.argument > Some(i32::MAX as u32) {
        let message = format!("the number in partition term \"{text}\" is out of range");
        return Err(refused(sqlstate::NUMERIC_OUT_OF_RANGE, message, "Iceberg allows at most 2147483647."));
    }
    if !allowed {
        return Err(refused(
            sqlstate::INVALID_PARAMETER,
            format!("partition term \"{text}\" does not apply to the type of column \"{}\"", term.column),
            match transform {
                "" | "truncate" if matches!(ty, ColumnType::Uuid | ColumnType::Float4 | ColumnType::Float8) => {
                    "Other engines would miss rows in such partitions. Partition by another column, and use sort_by \
                     to prune files by this one."
                }
                "" | "bucket" => "Partition by another column.",
                "truncate" => "Write bucket(n, column).",
                _ => "Time transforms need a timestamp or date column (hour: a timestamp).",
            },
        ));
    }
    Ok(())
}

fn refused(sqlstate: &'static str, message: String, hint: &'static str) -> InvalidTerm {
    InvalidTerm { sqlstate, message, hint }
}

fn malformed(text: &str) -> InvalidTerm {
    refused(
        sqlstate::INVALID_PARAMETER,
        format!("\"{text}\" is not a partition term"),
        "Write column, month(column) or bucket(16, column).",
    )
}

/// Parses a term without validating its transform.
pub fn parse(text: &str) -> Option<Term> {
    let text = text.trim();
    if let Some(column) = name(text) {
        return Some(Term { transform: None, argument: None, column });
    }
    let (transform, rest) = text.split_once('(')?;
    let inner = rest.trim_end().strip_suffix(')')?.trim();
    let transform = transform.trim().to_ascii_lowercase();
    if let Some(column) = name(inner) {
        return Some(Term { transform: Some(transform), argument: None, column });
    }
    let (argument, column) = inner.split_once(',')?;
    let argument = argument.trim().parse().ok()?;
    Some(Term { transform: Some(transform), argument: Some(argument), column: name(column.trim())? })
}

/// A quoted or plain identifier that takes the whole text. A plain one is folded to lower case, as PostgreSQL does.
fn name(text: &str) -> Option<String> {
    if let Some(inner) = text.strip_prefix('"') {
        let inner = inner.strip_suffix('"')?;
        let unescaped = inner.replace("\"\"", "\u{0}");
        return (!inner.is_empty() && !unescaped.contains('"')).then(|| unescaped.replace('\u{0}', "\""));
    }
    let plain = !text.is_empty()
        && text.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '$')
        && !text.starts_with(|c: char| c.is_ascii_digit());
    plain.then(|| text.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns() -> Vec<(String, ColumnType)> {
        vec![
            ("ts".into(), ColumnType::Timestamptz),
            ("d".into(), ColumnType::Date),
            ("id".into(), ColumnType::Int8),
            ("We,ird \"x".into(), ColumnType::Text),
            ("f".into(), ColumnType::Float8),
            ("n".into(), ColumnType::Numeric { precision: 9, scale: 2 }),
            ("u".into(), ColumnType::Uuid),
            ("b".into(), ColumnType::Bytea),
        ]
    }

    #[test]
    fn names_are_quoted() {
        for (term, sql) in [
            ("month(ts)", r#"month("ts")"#),
            ("ts", r#""ts""#),
            ("hour(TS)", r#"hour("ts")"#),
            ("bucket(16, id)", r#"bucket(16, "id")"#),
            (r#"truncate(3, "We,ird ""x")"#, r#"truncate(3, "We,ird ""x")"#),
            (" Year ( d ) ", r#"year("d")"#),
        ] {
            assert_eq!(checked(&[term.to_owned()], &columns()).unwrap(), [sql]);
        }
        assert!(checked(&[], &columns()).unwrap().is_empty());
    }

    #[test]
    fn truncated_numbers_have_a_smallest_value() {
        let terms = ["truncate(1000, ID)", "truncate(3, ts)", "bucket(2, id)", "id"].map(str::to_owned);
        assert_eq!(smallest_values(&terms, &columns()), [("id".to_owned(), i64::MIN + 1000)]);
    }

    #[test]
    fn bad_terms_are_refused() {
        for term in [
            "hour(d)",
            "identity(id)",
            "month(id)",
            "bucket(id)",
            "bucket(0, id)",
            "bucket(2147483648, id)",
            "bucket(4, f)",
            "void(ts)",
            "nosuch",
            "month(ts",
            "",
            "a b",
            "truncate(2, ts)",
            "f",
            "u",
            "truncate(2, n)",
        ] {
            assert!(checked(&[term.to_owned()], &columns()).is_err(), "{term}");
        }
    }
}
