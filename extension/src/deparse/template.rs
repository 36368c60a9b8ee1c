//! Engine SQL with holes for values that are known only when the statement runs.

use coldfront_core::{quote, types::ColumnType};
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
    /// A LIMIT clause for the sum of two run-time values, which are a query's LIMIT and OFFSET.
    Limit {
        count: usize,
        offset: Option<usize>,
    },
    /// A time zone by its name, or that of the session, in the text that the engine's functions take.
    Zone(Option<String>),
    /// The n-th run-time value, an array of rows, as a query with these columns.
    Rows {
        value: usize,
        columns: Vec<(String, ColumnType)>,
    },
    /// [`UNPRUNED`], where the engine would prune wrongly: if the transaction has changed the table before, or the n-th
    /// run-time value, or one in an array of them, is a moment that it misjudges.
    Unpruned {
        moment: Option<usize>,
        is_array: bool,
    },
    /// A table among others, in the state that the statement reads, and its name in the statement.
    Source {
        table: String,
        alias: String,
    },
    /// The n-th heap table of the statement, whose rows travel to the engine.
    Heap {
        number: usize,
        name: String,
        alias: String,
    },
    /// Text that is only there in some executions.
    When {
        when: When,
        text: String,
    },
}

/// In which executions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum When {
    /// The engine failed at a number that was too long for it.
    Wide,
    /// It has not.
    Short,
    /// The n-th run-time value, or one in an array of them, is a moment that the engine misjudges.
    Misjudged { moment: usize, is_array: bool },
    /// Bounds of a text in a table's manifests may be cut inside a character, at which the engine fails.
    Cut,
}

/// Behind a condition: keeps the engine from pruning files by it. `filename` is never NULL, so the meaning stays.
pub const UNPRUNED: &str = " OR filename IS NULL";

/// A statement as the planner leaves it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template(pub Vec<Piece>);

impl Template {
    pub fn text(text: &str) -> Self {
        Self(vec![Piece::Text(text.to_owned())])
    }

    pub fn when(when: When, text: &str) -> Self {
        Self(vec![Piece::When { when, text: text.to_owned() }])
    }

    /// The pattern with these in the places of its `{}`. Text that comes from a user belongs in a hole, never in the pattern.
    pub fn format(pattern: &str, holes: &[&Self]) -> Self {
        assert!(pattern.matches("{}").count() <= holes.len(), "a pattern has more placeholders than values");
        let mut out = Self::default();
        let mut parts = pattern.split("{}");
        out.push(parts.next().unwrap_or_default());
        for (part, hole) in parts.zip(holes) {
            out.append((*hole).clone());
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

    /// Whether it may have to be run again with longer numbers.
    pub fn may_be_wide(&self) -> bool {
        self.0.iter().any(|piece| matches!(piece, Piece::When { when: When::Wide, .. }))
    }

    /// A column of texts, which the engine does not compare with its bounds where these may be cut inside a character. That
    /// takes an expression of two columns; the file's name is never NULL.
    pub fn text_column(alias: &str, name: &str) -> Self {
        let mut out = Self::when(When::Cut, &format!("CASE WHEN {alias}.filename IS NOT NULL THEN "));
        out.push(name);
        out.append(Self::when(When::Cut, " END"));
        out
    }

    /// For people: holes as `$1`.
    pub fn display(&self) -> String {
        let piece = |piece: &Piece| match piece {
            Piece::Text(text) | Piece::Table(text) | Piece::When { when: When::Short, text } => text.clone(),
            Piece::Value(n, _) => format!("${}", n + 1),
            Piece::Values(n, _) => format!("(${})", n + 1),
            Piece::Limit { count, offset: None } => format!(" LIMIT ${}", count + 1),
            Piece::Limit { count, offset: Some(offset) } => format!(" LIMIT ${} + ${}", count + 1, offset + 1),
            Piece::Zone(name) => quote::literal(name.as_deref().unwrap_or("TimeZone")),
            Piece::Rows { value, columns } => {
                let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
                format!("SELECT {} FROM ${}", names.join(", "), value + 1)
            }
            Piece::Unpruned { .. } | Piece::When { .. } => String::new(),
            Piece::Source { table, alias } => format!("{table} AS {alias}"),
            Piece::Heap { name, alias, .. } => format!("{name} AS {alias}"),
        };
        self.0.iter().map(piece).collect()
    }
}
