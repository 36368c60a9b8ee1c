//! Deparses `to_char` of a timestamp. Without the prefix `TM`, PostgreSQL prints English names, as the engine does.

use coldfront_core::{quote, types::ColumnType};

use super::{
    expression::{Expr, Origin, Shippable, not_shippable},
    template::Template,
};

/// How a pattern is computed from `{}`, which stands for the timestamp.
#[derive(Clone, Copy)]
enum Field {
    /// An integer, and the width to which it is padded with zeros.
    Number(&'static str, usize),
    /// A capitalized name, and the width to which it is padded with spaces.
    Name(&'static str, usize),
}

use Field::{Name, Number};

const HALF_OF_DAY: Field = Name("CASE WHEN hour({}) < 12 THEN 'AM' ELSE 'PM' END", 0);
const HOUR_OF_TWELVE: Field = Number("(hour({}) + 11) % 12 + 1", 2);

/// The supported patterns, each before those that are its prefixes. A `strftime` equivalent is faster, but correct only
/// for four-digit years.
const PATTERNS: [(&str, Field, Option<&str>); 24] = [
    ("Month", Name("monthname({})", 9), None),
    ("Mon", Name("left(monthname({}), 3)", 0), None),
    ("Day", Name("dayname({})", 9), None),
    ("Dy", Name("left(dayname({}), 3)", 0), None),
    ("AM", HALF_OF_DAY, None),
    ("PM", HALF_OF_DAY, None),
    ("IYYY", Number("CASE WHEN isoyear({}) > 0 THEN isoyear({}) ELSE 1 - isoyear({}) END", 4), Some("%G")),
    ("YYYY", Number("CASE WHEN year({}) > 0 THEN year({}) ELSE 1 - year({}) END", 4), Some("%Y")),
    ("YY", Number("CASE WHEN year({}) > 0 THEN year({}) ELSE 1 - year({}) END % 100", 2), Some("%y")),
    ("HH24", Number("hour({})", 2), Some("%H")),
    ("HH12", HOUR_OF_TWELVE, Some("%I")),
    ("HH", HOUR_OF_TWELVE, Some("%I")),
    ("IW", Number("week({})", 2), Some("%V")),
    ("ID", Number("isodow({})", 1), None),
    ("WW", Number("(dayofyear({}) - 1) // 7 + 1", 2), None),
    ("MM", Number("month({})", 2), Some("%m")),
    ("DDD", Number("dayofyear({})", 3), Some("%j")),
    ("DD", Number("day({})", 2), Some("%d")),
    ("D", Number("dayofweek({}) + 1", 1), None),
    ("MI", Number("minute({})", 2), Some("%M")),
    ("MS", Number("millisecond({}) % 1000", 3), Some("%g")),
    ("US", Number("microsecond({}) % 1000000", 6), Some("%f")),
    ("SS", Number("second({})", 2), Some("%S")),
    ("Q", Number("quarter({})", 1), None),
];

/// A part of the format.
struct Part {
    sql: Template,
    strftime: Option<String>,
}

impl Part {
    fn literal(text: &str) -> Self {
        Self { sql: Template::text(&quote::literal(text)), strftime: Some(text.replace('%', "%%")) }
    }

    /// Parses the first part of a format, and returns the rest.
    fn parse<'a>(format: &'a str, local: &Template) -> Option<(Self, &'a str)> {
        if let Some((text, rest)) = format.strip_prefix('"').and_then(|quoted| quoted.split_once('"')) {
            return (!text.contains('\\')).then(|| (Self::literal(text), rest));
        }
        if format.starts_with(|next: char| next.is_ascii_punctuation() && !matches!(next, '"' | '\\') || next == ' ') {
            return Some((Self::literal(&format[..1]), &format[1..]));
        }
        let unpadded = format.strip_prefix("FM").or_else(|| format.strip_prefix("fm"));
        let format = unpadded.unwrap_or(format);
        let (head, rest, (name, field, strftime)) = PATTERNS.iter().find_map(|pattern| {
            let (head, rest) = format.split_at_checked(pattern.0.len())?;
            let spellings = [pattern.0.to_owned(), pattern.0.to_ascii_uppercase(), pattern.0.to_ascii_lowercase()];
            spellings.iter().any(|spelling| spelling == head).then_some((head, rest, pattern))
        })?;
        // Repeating the last letter may form a different pattern. FM does not affect fractions of a second.
        let is_longer = rest.get(..1).is_some_and(|next| next.eq_ignore_ascii_case(&name[name.len() - 1..]));
        (!is_longer && (unpadded.is_none() || !matches!(*name, "MS" | "US"))).then_some(())?;
        let (Number(value, width) | Name(value, width)) = *field;
        let width = if unpadded.is_some() { 0 } else { width };
        let mut sql = Template::format(value, &vec![local; value.matches("{}").count()]);
        if let (Name(..), true) = (field, head != *name) {
            let function = if head == name.to_ascii_uppercase() { "upper" } else { "lower" };
            sql = Template::format(&format!("{function}({{}})"), &[&sql]);
        }
        let pattern = match (field, width) {
            (Number(..), _) => format!("printf('%0{}d', {{}})", width.max(1)),
            (Name(..), 0) => "{}".to_owned(),
            (Name(..), _) => format!("rpad({{}}, {width}, ' ')"),
        };
        let strftime = strftime.filter(|_| unpadded.is_none()).map(str::to_owned);
        Some((Self { sql: Template::format(&pattern, &[&sql]), strftime }, rest))
    }
}

pub fn to_char(local: &Expr, format: &Expr) -> Shippable<Expr> {
    let Origin::Constant(format, _) = &format.origin else {
        return not_shippable("to_char with a format that is not constant");
    };
    if format.is_empty() {
        return not_shippable("to_char with an empty format");
    }
    let (mut rest, mut sql, mut quick) = (format.as_str(), Template::text("concat("), Some(String::new()));
    while !rest.is_empty() {
        let Some((part, after)) = Part::parse(rest, &local.sql) else {
            return not_shippable("to_char with an unsupported format pattern");
        };
        sql.push(if rest.len() == format.len() { "" } else { ", " });
        sql.append(part.sql);
        (rest, quick) = (after, quick.zip(part.strftime).map(|(known, part)| known + &part));
    }
    sql.push(")");
    let quick = quick.filter(|quick| !quick.is_empty()).map_or(Template::text("FALSE THEN NULL"), |quick| {
        let format = Template::text(&quote::literal(&quick));
        Template::format("year({}) BETWEEN 1001 AND 9998 THEN strftime({}, {})", &[&local.sql, &local.sql, &format])
    });
    // concat() ignores NULL arguments, but the result must be NULL for a NULL or infinite input.
    let sql = Template::format("CASE WHEN {} WHEN isfinite({}) THEN {} END", &[&quick, &local.sql, &sql]);
    Ok(Expr::computed(sql, ColumnType::Text))
}
