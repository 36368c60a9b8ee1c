//! Engine SQL with placeholders for values that are known only at execution time.

use coldfront_core::{ident::TableRef, quote, types::ColumnType};
use serde::{Deserialize, Serialize};

/// One piece of a statement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Piece {
    Text(String),
    /// The scanned table, in the state that the statement reads.
    Table(String),
    /// The n-th run-time value of the plan, of this type.
    Value(usize, ColumnType),
    /// The n-th run-time value, an array whose elements have this type, as a parenthesised list.
    Values(usize, ColumnType),
    /// The n-th run-time value, a vector of this type that is the operand of a distance.
    Vector(usize, ColumnType),
    /// A LIMIT clause for the sum of two run-time values, which are a query's LIMIT and OFFSET.
    Limit {
        count: usize,
        offset: Option<usize>,
    },
    /// The rules of a named time zone, or of the session's, in the format that the engine's functions expect.
    Zone(Option<String>),
    /// The n-th run-time value, an array of rows, as a query with these columns.
    Rows {
        value: usize,
        columns: Vec<(String, ColumnType)>,
    },
    /// A table of a pushed-down query, in the state that the statement reads, with its alias.
    Source {
        table: String,
        alias: String,
    },
    /// A table in a past state. The n-th run-time value is a `timestamptz` or a snapshot ID.
    Past {
        table: TableRef,
        relation: String,
        value: usize,
        is_time: bool,
    },
    /// The n-th heap table of the statement, whose rows are sent to the engine.
    Heap {
        number: usize,
        name: String,
        alias: String,
    },
    /// Text that is included only under a run-time condition.
    When {
        when: When,
        text: String,
    },
}

/// The condition under which a [`Piece::When`] is included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum When {
    /// The statement is being retried after a decimal overflow.
    Wide,
    /// No decimal overflow has occurred.
    Short,
}

/// A statement, or part of one, as it is stored in the plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template(pub Vec<Piece>);

impl Template {
    pub fn text(text: &str) -> Self {
        Self(vec![Piece::Text(text.to_owned())])
    }

    pub fn when(when: When, text: &str) -> Self {
        Self(vec![Piece::When { when, text: text.to_owned() }])
    }

    /// Replaces each `{}` in the pattern with the next argument. User-supplied text must never be part of the pattern.
    pub fn format(pattern: &str, arguments: &[&Self]) -> Self {
        assert!(pattern.matches("{}").count() <= arguments.len(), "a pattern has more placeholders than values");
        let mut out = Self::default();
        let mut parts = pattern.split("{}");
        out.push(parts.next().unwrap_or_default());
        for (part, argument) in parts.zip(arguments) {
            out.append((*argument).clone());
            out.push(part);
        }
        out
    }

    pub fn push(&mut self, text: &str) {
        match self.0.last_mut() {
            Some(Piece::Text(last)) => last.push_str(text),
            _ => self.0.push(Piece::Text(text.to_owned())),
        }
    }

    pub fn append(&mut self, other: Self) {
        for piece in other.0 {
            match piece {
                Piece::Text(text) => self.push(&text),
                value => self.0.push(value),
            }
        }
    }

    /// Returns the rest of a template that begins with this text.
    pub fn strip_prefix(&self, prefix: &str) -> Option<Self> {
        let [Piece::Text(first), others @ ..] = &self.0[..] else { return None };
        let mut rest = Self::text(first.strip_prefix(prefix)?);
        rest.0.extend_from_slice(others);
        Some(rest)
    }

    /// Whether the statement can be retried with wide decimals.
    pub fn may_be_wide(&self) -> bool {
        self.0.iter().any(|piece| matches!(piece, Piece::When { when: When::Wide, .. }))
    }

    /// Whether the statement reads the present state of a table, which includes its delta.
    pub fn reads_present(&self, table: &TableRef) -> bool {
        let name = table.to_string();
        self.0.iter().any(|piece| matches!(piece, Piece::Table(table) | Piece::Source { table, .. } if *table == name))
    }

    /// Returns how often the statement reads a table, in any state.
    pub fn uses(&self, table: &TableRef) -> usize {
        let name = table.to_string();
        let reads = |piece: &&Piece| match piece {
            Piece::Table(read) | Piece::Source { table: read, .. } => *read == name,
            Piece::Past { table: read, .. } => read == table,
            _ => false,
        };
        self.0.iter().filter(reads).count()
    }

    /// Formats the template for display, with placeholders such as `$1`.
    pub fn display(&self) -> String {
        let piece = |piece: &Piece| match piece {
            Piece::Text(text) | Piece::Table(text) | Piece::When { when: When::Short, text } => text.clone(),
            Piece::Value(n, _) | Piece::Vector(n, _) => format!("${}", n + 1),
            Piece::Values(n, _) => format!("(${})", n + 1),
            Piece::Limit { count, offset: None } => format!(" LIMIT ${}", count + 1),
            Piece::Limit { count, offset: Some(offset) } => format!(" LIMIT ${} + ${}", count + 1, offset + 1),
            Piece::Zone(name) => quote::literal(name.as_deref().unwrap_or("TimeZone")),
            Piece::Rows { value, columns } => {
                let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
                format!("SELECT {} FROM ${}", names.join(", "), value + 1)
            }
            Piece::When { .. } => String::new(),
            Piece::Source { table, alias } => format!("{table} AS {alias}"),
            Piece::Past { table, value, is_time, .. } => {
                format!("{table} AT ({} => ${})", if *is_time { "TIMESTAMP" } else { "VERSION" }, value + 1)
            }
            Piece::Heap { name, alias, .. } => format!("{name} AS {alias}"),
        };
        self.0.iter().map(piece).collect()
    }
}
