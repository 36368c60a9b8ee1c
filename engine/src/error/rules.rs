//! Rules that map DuckDB's error messages to SQLSTATEs. The first match wins.
//!
//! DuckDB has few error classes and no error codes, so the rules match on message text. Each pattern was observed in
//! DuckDB 1.5.5, and the integration tests trigger most of them.

use coldfront_core::sqlstate;

use crate::duckdb::Kind;

/// SQLSTATEs of PostgreSQL that only this table uses.
pub mod state {
    pub const IN_FAILED_TRANSACTION: &str = "25P02";
    pub const READ_ONLY_TRANSACTION: &str = "25006";
    pub const CARDINALITY_VIOLATION: &str = "21000";
    pub const INVALID_DATETIME: &str = "22007";
    pub const INVALID_TEXT: &str = "22P02";
    pub const INVALID_LOGARITHM: &str = "2201E";
    pub const INVALID_POWER: &str = "2201F";
    pub const INVALID_REGULAR_EXPRESSION: &str = "2201B";
    pub const NOT_NULL: &str = "23502";
    pub const CONSTRAINT: &str = "23000";
    pub const DUPLICATE_SCHEMA: &str = "42P06";
    pub const UNDEFINED_FUNCTION: &str = "42883";
    pub const AMBIGUOUS_COLUMN: &str = "42702";
    pub const DATATYPE_MISMATCH: &str = "42804";
}

/// A message pattern and its SQLSTATE.
pub struct Rule {
    /// The error classes that the rule applies to. An empty list matches all of them.
    pub kinds: &'static [Kind],
    /// All of these must occur.
    pub words: &'static [&'static str],
    pub sqlstate: &'static str,
}

const fn rule(kinds: &'static [Kind], words: &'static [&'static str], sqlstate: &'static str) -> Rule {
    Rule { kinds, words, sqlstate }
}

const DATA: &[Kind] = &[Kind::Conversion, Kind::OutOfRange, Kind::InvalidInput];
const NAMES: &[Kind] = &[Kind::Catalog, Kind::Binder];

/// Errors of the statement and its data.
pub const STATEMENT: &[Rule] = &[
    rule(&[], &["database has been invalidated"], sqlstate::SYSTEM_ERROR),
    rule(&[], &["is not a valid Iceberg Type"], sqlstate::FEATURE_NOT_SUPPORTED),
    rule(&[], &["Can't drop column", "partition spec"], sqlstate::FEATURE_NOT_SUPPORTED),
    // DuckDB reuses a schema ID if a column is added, dropped and added again in one transaction.
    rule(&[], &["Attempted to add schema with id"], sqlstate::FEATURE_NOT_SUPPORTED),
    // The snapshot never existed, or is older than those that the gateway exposes.
    rule(&[], &["Could not find snapshot with id"], sqlstate::SNAPSHOT_TOO_OLD),
    rule(&[Kind::Transaction], &["transaction is aborted"], state::IN_FAILED_TRANSACTION),
    rule(&[Kind::Transaction, Kind::InvalidInput], &["read-only mode"], state::READ_ONLY_TRANSACTION),
    rule(DATA, &["Invalid unicode", "in value construction"], sqlstate::UNTRANSLATABLE_CHARACTER),
    rule(DATA, &["ivision by zero"], sqlstate::DIVISION_BY_ZERO),
    rule(DATA, &["date field value out of range"], sqlstate::DATETIME_OVERFLOW),
    rule(DATA, &["not in timestamp range"], sqlstate::DATETIME_OVERFLOW),
    rule(DATA, &["imestamp", "out of range"], sqlstate::DATETIME_OVERFLOW),
    rule(DATA, &["Date", "out of range"], sqlstate::DATETIME_OVERFLOW),
    rule(DATA, &["infinity"], sqlstate::DATETIME_OVERFLOW),
    rule(DATA, &["invalid date field format"], state::INVALID_DATETIME),
    rule(DATA, &["invalid timestamp field format"], state::INVALID_DATETIME),
    rule(DATA, &["square root of a negative"], state::INVALID_POWER),
    rule(DATA, &["logarithm"], state::INVALID_LOGARITHM),
    rule(DATA, &["verflow"], sqlstate::NUMERIC_OUT_OF_RANGE),
    rule(DATA, &["out of range"], sqlstate::NUMERIC_OUT_OF_RANGE),
    rule(DATA, &["Could not cast value"], sqlstate::NUMERIC_OUT_OF_RANGE),
    rule(DATA, &["Failed to cast decimal value"], sqlstate::NUMERIC_OUT_OF_RANGE),
    rule(DATA, &["Could not convert"], state::INVALID_TEXT),
    rule(&[Kind::Conversion], &[], state::INVALID_TEXT),
    rule(&[Kind::OutOfRange], &[], sqlstate::NUMERIC_OUT_OF_RANGE),
    rule(&[Kind::InvalidInput], &["More than one row returned by a subquery"], state::CARDINALITY_VIOLATION),
    rule(&[Kind::InvalidInput], &["missing )"], state::INVALID_REGULAR_EXPRESSION),
    rule(&[Kind::InvalidInput], &[], sqlstate::INVALID_PARAMETER),
    rule(&[Kind::Constraint], &["NOT NULL"], state::NOT_NULL),
    rule(&[Kind::Constraint], &[], state::CONSTRAINT),
    rule(&[Kind::Parser], &[], sqlstate::SYNTAX_ERROR),
    rule(NAMES, &["Function", "does not exist"], state::UNDEFINED_FUNCTION),
    rule(NAMES, &["No function matches"], state::UNDEFINED_FUNCTION),
    rule(NAMES, &["because schema"], sqlstate::UNDEFINED_SCHEMA),
    rule(NAMES, &["Schema with name", "already exists"], state::DUPLICATE_SCHEMA),
    rule(NAMES, &["Schema with name"], sqlstate::UNDEFINED_SCHEMA),
    rule(NAMES, &["Table with name", "does not exist"], sqlstate::UNDEFINED_TABLE),
    rule(NAMES, &["Table with name", "already exists"], sqlstate::DUPLICATE_TABLE),
    rule(NAMES, &["Column with name", "already exists"], sqlstate::DUPLICATE_COLUMN),
    rule(NAMES, &["does not have a column"], sqlstate::UNDEFINED_COLUMN),
    rule(NAMES, &["Referenced column"], sqlstate::UNDEFINED_COLUMN),
    rule(NAMES, &["mbiguous"], state::AMBIGUOUS_COLUMN),
    rule(NAMES, &["does not exist"], sqlstate::UNDEFINED_OBJECT),
    rule(NAMES, &["already exists"], sqlstate::DUPLICATE_TABLE),
    rule(NAMES, &["Cannot compare values"], state::DATATYPE_MISMATCH),
    rule(&[Kind::Binder, Kind::Catalog], &[], sqlstate::SYNTAX_OR_ACCESS),
    rule(&[Kind::NotImplemented, Kind::MissingExtension], &[], sqlstate::FEATURE_NOT_SUPPORTED),
    rule(&[Kind::Permission], &[], sqlstate::INSUFFICIENT_PRIVILEGE),
    rule(&[Kind::Io, Kind::Http, Kind::Connection], &[], sqlstate::IO_ERROR),
    rule(&[Kind::Fatal], &[], sqlstate::SYSTEM_ERROR),
];

/// The first rule that applies.
pub fn find(rules: &[Rule], kind: Kind, text: &str) -> Option<&'static str> {
    let applies = |rule: &&Rule| {
        (rule.kinds.is_empty() || rule.kinds.contains(&kind)) && rule.words.iter().all(|word| text.contains(word))
    };
    rules.iter().find(applies).map(|rule| rule.sqlstate)
}
