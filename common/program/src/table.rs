//! Parses and prints schema-qualified table names.

use coldfront_core::quote::ident;

use crate::error::ProgramError;

/// A schema-qualified table name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Table {
    pub schema: String,
    pub name: String,
}

impl Table {
    /// Parses `schema.table`. Unquoted parts are folded to lower case.
    pub fn parse(text: &str) -> Result<Self, ProgramError> {
        let invalid = || ProgramError::TableName(text.to_owned());
        let mut parts = vec![String::new()];
        let mut quoted = false;
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            let part = parts.last_mut().ok_or_else(invalid)?;
            match c {
                '"' if quoted && chars.next_if_eq(&'"').is_some() => part.push('"'),
                '"' => quoted = !quoted,
                '.' if !quoted => parts.push(String::new()),
                other if quoted => part.push(other),
                other => part.extend(other.to_lowercase()),
            }
        }
        match <[String; 2]>::try_from(parts) {
            Ok([schema, name]) if !quoted && !schema.is_empty() && !name.is_empty() => Ok(Self { schema, name }),
            _ => Err(invalid()),
        }
    }
}

impl std::fmt::Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let part = |name: &str| {
            let plain = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
                && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
            if plain { name.to_owned() } else { ident(name) }
        };
        write!(f, "{}.{}", part(&self.schema), part(&self.name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_postgresql_reads_them() {
        for (text, schema, name) in
            [("app.Events", "app", "events"), ("\"A.b\".\"c\"\"d\"", "A.b", "c\"d"), ("s.\"select\"", "s", "select")]
        {
            assert_eq!(Table::parse(text).unwrap(), Table { schema: schema.into(), name: name.into() });
        }
        for text in ["events", "a.b.c", ".x", "a.\"b", ""] {
            assert!(Table::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn shown_names_parse_back() {
        for (schema, name) in [("app", "events"), ("A.b", "c\"d"), ("s", "1st")] {
            let table = Table { schema: schema.into(), name: name.into() };
            assert_eq!(Table::parse(&table.to_string()).unwrap(), table);
        }
    }
}
