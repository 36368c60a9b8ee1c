//! Chooses the columns of a table for files. A text format has no schema, so all of its rows are examined, and a column
//! gets the narrowest type that loses nothing.

use std::collections::HashMap;

use arrow_schema::{DataType, Field};
use chrono::{DateTime, NaiveDate, NaiveDateTime};
use coldfront_core::files::{Description, Dialect, Format};
use coldfront_core::frame::Failure;

use super::parquet::{self, Meaning, meaning};
use super::store::{File, FileStore};
use super::{bad_file, csv, json, lines, names};
use crate::request::IsCanceled;

/// PostgreSQL's limit.
const COLUMNS_MAX: usize = 1600;
const DELIMITERS: [u8; 4] = [b'|', b';', b'\t', b','];

/// `pattern` is the path that has found the files.
pub fn run(
    (store, files): (&FileStore, &[File]),
    pattern: &str,
    (format, null): (Format, Option<String>),
    is_canceled: IsCanceled<'_>,
) -> Result<Description, Failure> {
    let (mut table, mut delimiter) = (Table { null, ..Table::default() }, None);
    match format {
        Format::Parquet => drop(parquet::each_file(store, files, is_canceled, |parquet| {
            table.add_all(parquet.file, parquet.fields.iter().map(|field| (field.name().as_str(), of_field(field))))?;
            Ok(true)
        })?),
        Format::Json => lines::each_file(store, files, is_canceled, |file, text| {
            json::each_row(file, text, |_, json::Members(members)| {
                table.add_all(file, members.iter().map(|(name, value)| (name.as_str(), of_json(value.get()))))
            })
        })?,
        Format::Csv(mut dialect) => {
            let mut header = csv::Header::default();
            lines::each_file(store, files, is_canceled, |file, text| {
                table.add_csv(file, csv::Records::new(file, text, dialect), &mut dialect, &mut header)
            })?;
            delimiter = dialect.delimiter;
        }
    }
    // Directories that the pattern spells out are the same for all rows, and CSV is loaded by position.
    if !matches!(format, Format::Csv(_)) {
        let (fixed, stored) = (names::partitions(pattern).collect::<Vec<_>>(), table.columns.len());
        for file in files {
            for (name, value) in names::partitions(&file.name).filter(|found| !fixed.contains(found)) {
                if !table.columns[..stored].iter().any(|(other, _)| other.eq_ignore_ascii_case(&name)) {
                    table.add_all(
                        file,
                        [(name.as_str(), value.as_deref().map_or(Type::Unknown, of_text))].into_iter(),
                    )?;
                }
            }
        }
    }
    if table.columns.is_empty() {
        return Err(bad_file(&files[0], "has no columns"));
    }
    Ok(Description { columns: table.columns.into_iter().map(|(name, ty)| (name, ty.name())).collect(), delimiter })
}

#[derive(Debug, Clone, PartialEq)]
enum Type {
    /// There have only been NULLs.
    Unknown,
    /// The number of bytes, and whether a double can hold all values.
    Integer(u8, bool),
    Double,
    Numeric,
    Decimal(u8, i8),
    Array(Box<Type>),
    Named(&'static str),
}

const TEXT: Type = Type::Named("text");
const JSONB: Type = Type::Named("jsonb");

impl Type {
    fn name(&self) -> String {
        match self {
            Self::Unknown => "text".into(),
            Self::Integer(2, _) => "smallint".into(),
            Self::Integer(4, _) => "integer".into(),
            Self::Integer(..) => "bigint".into(),
            Self::Double => "double precision".into(),
            Self::Numeric => "numeric".into(),
            Self::Decimal(precision, scale) => format!("numeric({precision}, {scale})"),
            Self::Array(element) => format!("{}[]", element.name()),
            Self::Named(name) => (*name).into(),
        }
    }

    fn is_number(&self) -> bool {
        matches!(self, Self::Integer(..) | Self::Double | Self::Numeric | Self::Decimal(..) | Self::Named("real"))
    }

    /// Returns a type that holds the values of both.
    fn join(self, other: Self) -> Self {
        use Type::*;
        match (self, other) {
            (Unknown, one) | (one, Unknown) => one,
            (one, other) if one == other => one,
            (Integer(a, a_fits), Integer(b, b_fits)) => Integer(a.max(b), a_fits && b_fits),
            (Integer(_, true) | Double | Named("real"), Integer(_, true) | Double | Named("real")) => Double,
            (a, b) if a.is_number() && b.is_number() => Numeric,
            (Array(a), Array(b)) => Array(Box::new(a.join(*b))),
            (Named("date"), Named("timestamp")) | (Named("timestamp"), Named("date")) => Named("timestamp"),
            _ => TEXT,
        }
    }
}

#[derive(Default)]
struct Table {
    columns: Vec<(String, Type)>,
    places: HashMap<String, usize>,
    null: Option<String>,
}

impl Table {
    /// Adds the columns of one file or row. Names that differ only in case are one column, unless they occur together.
    fn add_all<'a>(
        &mut self,
        file: &File,
        found: impl Iterator<Item = (&'a str, Type)> + Clone,
    ) -> Result<(), Failure> {
        for (name, ty) in found.clone() {
            let is_alone = || found.clone().filter(|(other, _)| other.eq_ignore_ascii_case(name)).count() == 1;
            let same = || self.columns.iter().position(|(known, _)| known.eq_ignore_ascii_case(name));
            match self.places.get(name).copied().or_else(|| same().filter(|_| is_alone())) {
                Some(at) => self.widen(at, ty),
                None => self.add(file, name, ty)?,
            }
        }
        Ok(())
    }

    fn add(&mut self, file: &File, name: &str, ty: Type) -> Result<(), Failure> {
        match self.places.get(name) {
            Some(at) => self.widen(*at, ty),
            None if self.columns.len() == COLUMNS_MAX => {
                return Err(bad_file(file, format_args!("has more than {COLUMNS_MAX} columns")));
            }
            None => {
                self.places.insert(name.to_owned(), self.columns.len());
                self.columns.push((name.to_owned(), ty));
            }
        }
        Ok(())
    }

    fn widen(&mut self, at: usize, ty: Type) {
        let known = &mut self.columns[at].1;
        *known = std::mem::replace(known, Type::Unknown).join(ty);
    }

    /// The load reports a row with the wrong number of fields.
    fn add_csv(
        &mut self,
        file: &File,
        mut records: csv::Records<'_>,
        dialect: &mut Dialect,
        header: &mut csv::Header,
    ) -> Result<(), Failure> {
        let mut record = Vec::new();
        if !records.next(&mut record)? {
            return Ok(());
        }
        if record.len() == 5 && record.starts_with(b"sep=") {
            return Err(bad_file(file, "begins with Excel's line for the separator, which is not a part of CSV"));
        }
        let likeliest = DELIMITERS.into_iter().max_by_key(|byte| csv::fields(&record, *byte, *dialect).len());
        let delimiter = *dialect.delimiter.get_or_insert(likeliest.unwrap_or(b','));
        if self.columns.is_empty() {
            for (at, name) in csv::fields(&record, delimiter, *dialect).into_iter().enumerate() {
                let name = name.map(|name| name.trim().to_owned());
                let is_usable = |name: &String| {
                    dialect.has_header
                        && !name.is_empty()
                        && self.columns.iter().all(|(other, _)| !other.eq_ignore_ascii_case(name))
                };
                let mut name = name.filter(is_usable).unwrap_or_else(|| format!("column{}", at + 1));
                while self.places.contains_key(&name) {
                    name.push('_');
                }
                self.add(file, &name, Type::Unknown)?;
            }
        }
        if dialect.has_header {
            header.check(file, &record, dialect.quote)?;
        }
        let mut has_record = !dialect.has_header || records.next(&mut record)?;
        while has_record {
            for (at, value) in
                csv::fields(&record, delimiter, *dialect).into_iter().take(self.columns.len()).enumerate()
            {
                if let Some(value) =
                    value.filter(|value| self.columns[at].1 != TEXT && Some(value) != self.null.as_ref())
                {
                    self.widen(at, of_text(&value));
                }
            }
            has_record = records.next(&mut record)?;
        }
        Ok(())
    }
}

fn of_field(field: &Field) -> Type {
    match (meaning(field), field.data_type()) {
        (Meaning::Json, _) | (_, DataType::Struct(_) | DataType::Map(..)) => JSONB,
        (Meaning::Uuid, _) => Type::Named("uuid"),
        (Meaning::Interval, _) => Type::Named("interval"),
        (_, DataType::List(item)) if item.data_type().is_nested() => JSONB,
        (_, DataType::List(item)) => Type::Array(Box::new(of_field(item))),
        (_, DataType::Null) => Type::Unknown,
        (_, DataType::Boolean) => Type::Named("boolean"),
        (_, DataType::Int8 | DataType::Int16 | DataType::UInt8) => Type::Integer(2, true),
        (_, DataType::Int32 | DataType::UInt16) => Type::Integer(4, true),
        (_, DataType::Int64 | DataType::UInt32) => Type::Integer(8, false),
        (_, DataType::UInt64) => Type::Decimal(20, 0),
        (_, DataType::Float16 | DataType::Float32) => Type::Named("real"),
        (_, DataType::Float64) => Type::Double,
        (_, DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale)) => {
            Type::Decimal(*precision, *scale)
        }
        (_, DataType::Binary | DataType::FixedSizeBinary(_)) => Type::Named("bytea"),
        (_, DataType::Date32) => Type::Named("date"),
        (_, DataType::Time32(_) | DataType::Time64(_)) => Type::Named("time"),
        (_, DataType::Timestamp(_, None)) => Type::Named("timestamp"),
        (_, DataType::Timestamp(_, Some(_))) => Type::Named("timestamptz"),
        _ => TEXT,
    }
}

fn of_json(value: &str) -> Type {
    match value.as_bytes()[0] {
        b'n' => Type::Unknown,
        b'[' | b'{' => JSONB,
        b'"' => of_string(&value[1..value.len() - 1]),
        _ => of_text(value),
    }
}

fn of_text(text: &str) -> Type {
    if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
        return Type::Named("boolean");
    }
    // JSON's syntax excludes the leading zeros and plus signs of postal codes and telephone numbers.
    if !text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
        || serde_json::from_str::<serde::de::IgnoredAny>(text).is_err()
    {
        return of_string(text);
    }
    if let Ok(integer) = text.parse::<i64>() {
        return Type::Integer(8, integer.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS);
    }
    let digits = |text: &str| {
        let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['.', '-'], "").trim_matches('0').to_owned()
    };
    match text.parse::<f64>() {
        Ok(double) if text.contains(['.', 'e', 'E']) && digits(&format!("{double:e}")) == digits(text) => Type::Double,
        _ => Type::Numeric,
    }
}

fn of_string(text: &str) -> Type {
    if text.len() == 36 && uuid::Uuid::try_parse(text).is_ok() {
        return Type::Named("uuid");
    }
    let has_date =
        text.as_bytes().first_chunk::<10>().is_some_and(|date| date[0] != b'0' && date[4] == b'-' && date[7] == b'-');
    // A timestamp has at most microseconds.
    let fraction = text.split_once('.').map_or("", |(_, rest)| rest.split(['Z', '+', '-']).next().unwrap_or_default());
    if !has_date || fraction.trim_end_matches('0').len() > 6 {
        return TEXT;
    }
    let spaced = text.replacen('T', " ", 1);
    if NaiveDate::parse_from_str(text, "%F").is_ok() {
        Type::Named("date")
    } else if NaiveDateTime::parse_from_str(&spaced, "%F %T%.f").is_ok() {
        Type::Named("timestamp")
    } else if DateTime::parse_from_str(&spaced, "%F %T%.f%#z").is_ok() {
        Type::Named("timestamptz")
    } else {
        TEXT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_loses_nothing() {
        for (values, expected) in [
            (&["1", "-20"][..], "bigint"),
            (&["1", "01067"], "text"),
            (&["+4930123"], "text"),
            (&["1", "2.50", "1e-3", "0.30000000000000004"], "double precision"),
            (&["0.5", "9007199254740993"], "numeric"),
            (&["0.12345678901234567890"], "numeric"),
            (&["100000000000000000000"], "numeric"),
            (&["1e400"], "numeric"),
            (&["TRUE", "false"], "boolean"),
            (&["2024-02-29", "2024-03-01T10:00:00.5"], "timestamp"),
            (&["2023-02-29"], "text"),
            (&["2024-03-01 10:00:00+02", "2024-03-01T10:00:00Z", "2024-03-01 10:00:00.25-03:30"], "timestamptz"),
            (&["2024-03-01 10:00:00+02", "2024-03-01 10:00:00"], "text"),
            (&["2024-03-01 10:00:00.123456789"], "text"),
            (&["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"], "uuid"),
        ] {
            assert_eq!(
                values.iter().map(|text| of_text(text)).fold(Type::Unknown, Type::join).name(),
                expected,
                "{values:?}"
            );
        }
    }
}
