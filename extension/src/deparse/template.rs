//! Engine SQL with placeholders for values that are known only at execution time.
//!
//! A failed allocation aborts the process, so a template never grows beyond [`BYTES_MAX`]. It drops its pieces instead.

use std::collections::HashMap;

use coldfront_core::{ident::TableRef, quote, types::ColumnType};
use serde::{Deserialize, Serialize};

use super::time_bounds::TimeBound;

pub const BYTES_MAX: usize = 32 << 20;
/// What a table or a list of values counts as. The engine plans a join for it.
pub const INPUT_PARTS: usize = 200;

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
    /// A comparison of a column with a run-time value of another date or time type.
    TimeBound(Box<TimeBound>),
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

impl Piece {
    /// Returns the number of the run-time value that this piece prints, if its text can have any length.
    pub fn unbounded_value(&self) -> Option<usize> {
        use ColumnType::*;
        match self {
            Self::Value(n, Text | Bpchar | Bytea | Jsonb | AsText { .. }) | Self::Values(n, _) | Self::Vector(n, _) => {
                Some(*n)
            }
            _ => None,
        }
    }

    fn size(&self) -> Size {
        match self {
            Self::Text(text) | Self::When { text, .. } => Size::new(text.len(), 1),
            Self::Value(..) | Self::Vector(..) | Self::Limit { .. } | Self::Zone(_) => Size::new(size_of::<Self>(), 1),
            Self::TimeBound(bound) => Size::new(size_of::<Self>() + bound.display().len(), 3),
            _ => Size::new(size_of::<Self>(), INPUT_PARTS),
        }
    }
}

/// The extent of some SQL.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Size {
    pub bytes: usize,
    /// The number of fragments that it was put together from. Unlike the length of its literals, this determines how long
    /// the engine plans.
    pub parts: usize,
    /// That number after each column of a subquery has been replaced with its expression, as the engine does in conditions.
    pub unfolded_parts: usize,
}

impl Size {
    fn new(bytes: usize, parts: usize) -> Self {
        Self { bytes, parts, unfolded_parts: parts }
    }
}

impl std::ops::Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            parts: self.parts.saturating_add(other.parts),
            unfolded_parts: self.unfolded_parts.saturating_add(other.unfolded_parts),
        }
    }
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
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Template {
    pieces: Vec<Piece>,
    size: Size,
}

impl PartialEq for Template {
    fn eq(&self, other: &Self) -> bool {
        self.pieces == other.pieces
    }
}

impl Eq for Template {}

impl From<Piece> for Template {
    fn from(piece: Piece) -> Self {
        Self { size: piece.size(), pieces: vec![piece] }
    }
}

impl Template {
    pub fn text(text: &str) -> Self {
        Piece::Text(text.to_owned()).into()
    }

    pub fn when(when: When, text: &str) -> Self {
        Piece::When { when, text: text.to_owned() }.into()
    }

    pub fn pieces(&self) -> &[Piece] {
        &self.pieces
    }

    pub fn size(&self) -> Size {
        self.size
    }

    /// Whether the template has outgrown its limit, and must not be used.
    pub fn is_too_long(&self) -> bool {
        self.size.bytes > BYTES_MAX
    }

    /// Sets the number of parts that the engine may put in place of this SQL.
    pub fn unfolding_to(self, unfolded_parts: usize) -> Self {
        Self { size: Size { unfolded_parts, ..self.size }, ..self }
    }

    /// Lets a list of constants count as much as one of run-time values, however many it has.
    pub fn counted_as_input(self) -> Self {
        Self { size: Size::new(self.size.bytes, INPUT_PARTS), ..self }
    }

    /// Replaces each `{}` in the pattern with the next argument. User-supplied text must never be part of the pattern.
    pub fn format(pattern: &str, arguments: &[&Self]) -> Self {
        assert!(pattern.matches("{}").count() <= arguments.len(), "a pattern has more placeholders than values");
        let mut out = Self::default();
        let mut parts = pattern.split("{}");
        out.push(parts.next().unwrap_or_default());
        for (part, argument) in parts.zip(arguments) {
            out.extend(argument);
            out.push(part);
        }
        out
    }

    pub fn push(&mut self, text: &str) {
        if self.grow(Size::new(text.len(), usize::from(!text.is_empty()))) {
            self.write(text);
        }
    }

    pub fn append(&mut self, other: Self) {
        self.extend(&other);
    }

    fn extend(&mut self, other: &Self) {
        if !self.grow(other.size) {
            return;
        }
        for piece in &other.pieces {
            match piece {
                Piece::Text(text) => self.write(text),
                value => self.pieces.push(value.clone()),
            }
        }
    }

    /// Returns whether there is room for that much more.
    fn grow(&mut self, more: Size) -> bool {
        self.size = self.size + more;
        if self.is_too_long() {
            self.pieces = Vec::new();
        }
        !self.is_too_long()
    }

    fn write(&mut self, text: &str) {
        match self.pieces.last_mut() {
            Some(Piece::Text(last)) => last.push_str(text),
            _ => self.pieces.push(Piece::Text(text.to_owned())),
        }
    }

    /// Returns the highest number of times that one run-time value of unbounded length is printed.
    pub fn most_copies(&self) -> usize {
        let mut copies = HashMap::new();
        self.pieces.iter().filter_map(Piece::unbounded_value).for_each(|n| *copies.entry(n).or_insert(0) += 1);
        copies.into_values().max().unwrap_or(0)
    }

    /// Returns the rest of a template that begins with this text.
    pub fn strip_prefix(&self, prefix: &str) -> Option<Self> {
        let [Piece::Text(first), others @ ..] = &self.pieces[..] else { return None };
        let mut rest = Self { size: self.size, ..Self::text(first.strip_prefix(prefix)?) };
        rest.pieces.extend_from_slice(others);
        Some(rest)
    }

    /// Whether the statement can be retried with wide decimals.
    pub fn may_be_wide(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::When { when: When::Wide, .. }))
    }

    /// Whether the statement reads the present state of a table, which includes its delta.
    pub fn reads_present(&self, table: &TableRef) -> bool {
        let name = table.to_string();
        self.pieces
            .iter()
            .any(|piece| matches!(piece, Piece::Table(table) | Piece::Source { table, .. } if *table == name))
    }

    /// Returns how often the statement reads a table, in any state.
    pub fn uses(&self, table: &TableRef) -> usize {
        let name = table.to_string();
        let reads = |piece: &&Piece| match piece {
            Piece::Table(read) | Piece::Source { table: read, .. } => *read == name,
            Piece::Past { table: read, .. } => read == table,
            _ => false,
        };
        self.pieces.iter().filter(reads).count()
    }

    /// Formats the template for display, with placeholders such as `$1`.
    pub fn display(&self) -> String {
        let piece = |piece: &Piece| match piece {
            Piece::Text(text) | Piece::Table(text) | Piece::When { when: When::Short, text } => text.clone(),
            Piece::Value(n, _) | Piece::Vector(n, _) => format!("${}", n + 1),
            Piece::Values(n, _) => format!("(${})", n + 1),
            Piece::TimeBound(bound) => bound.display(),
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
        self.pieces.iter().map(piece).collect()
    }
}
