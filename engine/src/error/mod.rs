//! Says in PostgreSQL's terms what went wrong: SQLSTATE, message, detail, hint.
//!
//! `duckdb` maps DuckDB's errors; everything else in the engine makes a [`Failure`] here.

mod duckdb;
mod rules;

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;

pub use duckdb::{Surroundings, from_duckdb};

use crate::gateway::client::ClientError;
use crate::gateway::embedded::Refusal;
use crate::spill::SpillError;
use crate::staging::CommitError;

/// A failure without detail and hint.
pub fn failure(sqlstate: &str, message: impl Into<String>) -> Failure {
    Failure { sqlstate: sqlstate.into(), message: message.into(), detail: None, hint: None }
}

/// The client broke the protocol.
pub fn protocol(message: impl Into<String>) -> Failure {
    failure(sqlstate::PROTOCOL_VIOLATION, message)
}

/// UPDATE or DELETE of a table with several partition specs.
pub fn partitioned_anew(table: &TableRef) -> Failure {
    let message =
        format!("another program changed the partitioning of {table}, so its rows cannot be updated or deleted");
    let hint = "Let that program change them, or copy the rows to a new table. SELECT and INSERT work.";
    Failure { hint: Some(hint.into()), ..failure(sqlstate::FEATURE_NOT_SUPPORTED, message) }
}

/// A second table in a transaction, where the catalog cannot commit two at once.
pub fn one_by_one(first: &TableRef, second: &TableRef) -> Failure {
    let message = format!(
        "the Iceberg catalog commits one table at a time, so {second} cannot be changed in the transaction that changed {first}"
    );
    let hint = "Change each cold table in a transaction of its own, or use a catalog that has the endpoint transactions/commit.";
    Failure { hint: Some(hint.into()), ..failure(sqlstate::FEATURE_NOT_SUPPORTED, message) }
}

/// Maps trouble with the spill directory.
pub fn from_spill(error: &SpillError) -> Failure {
    match error {
        SpillError::Full { .. } => Failure {
            hint: Some("Raise coldfront.engine_spill_limit_mb.".into()),
            ..failure(sqlstate::DISK_FULL, error.to_string())
        },
        SpillError::Disk { source, .. } => {
            Failure { detail: Some(source.to_string()), ..failure(sqlstate::DISK_FULL, error.to_string()) }
        }
        SpillError::Io { source, .. } => {
            Failure { detail: Some(source.to_string()), ..failure(sqlstate::IO_ERROR, error.to_string()) }
        }
    }
}

/// What to do about a catalog that does not answer.
const CATALOG_HINT: &str = "Check coldfront.lakekeeper_endpoint, or token_url of coldfront.set_catalog_secret where it is the \
                            token endpoint, and that the service runs; the next statement tries again.";

/// What to do about another table than the relation's.
const OTHER_TABLE_HINT: &str = "Try again if another server has just made the table anew. Otherwise set coldfront.lakekeeper_endpoint and \
                                coldfront.warehouse to what they were for this relation. If its rows were moved to this table on purpose, \
                                SELECT coldfront.take_over(schema, table) makes it the relation's.";

/// Maps an answer of the catalog to a question of the engine itself.
pub fn from_catalog(error: &ClientError) -> Failure {
    let state = match error {
        ClientError::Unreachable(_) => sqlstate::UNABLE_TO_CONNECT,
        ClientError::Unauthorized(_) => sqlstate::INVALID_AUTHORIZATION,
        ClientError::NotFound { .. } => sqlstate::UNDEFINED_TABLE,
        ClientError::OtherTable { .. } => sqlstate::NOT_IN_PREREQUISITE_STATE,
        ClientError::Status { status: 403, .. } => sqlstate::INSUFFICIENT_PRIVILEGE,
        ClientError::Status { .. } | ClientError::Malformed { .. } | ClientError::Behind { .. } => sqlstate::IO_ERROR,
    };
    let hint = match error {
        ClientError::Unreachable(_) => Some(CATALOG_HINT.to_owned()),
        ClientError::OtherTable { .. } => Some(OTHER_TABLE_HINT.to_owned()),
        _ => None,
    };
    Failure { hint, ..failure(state, error.to_string()) }
}

/// Maps what the embedded catalog refuses.
pub fn from_embedded(error: &Refusal) -> Failure {
    failure(sqlstate::IO_ERROR, error.to_string())
}

/// Maps a commit that is not known to have succeeded.
pub fn from_commit(error: &CommitError, surroundings: &Surroundings<'_>) -> Failure {
    if let CommitError::Refused { status: 409, error } = error {
        // Plain words first: this one is met in ordinary operation, and asks for a retry.
        let detail = Some(surroundings.plain(&error.message));
        return Failure { detail, ..failure(sqlstate::SERIALIZATION_FAILURE, "another writer changed a table first") };
    }
    let state = match error {
        CommitError::DuckDb(error) => return from_duckdb(error, surroundings),
        CommitError::Refused { status: 401, .. } => sqlstate::INVALID_AUTHORIZATION,
        CommitError::Refused { status: 403, .. } => sqlstate::INSUFFICIENT_PRIVILEGE,
        CommitError::Refused { .. } => sqlstate::IO_ERROR,
        CommitError::Partial { .. } | CommitError::Lost { .. } | CommitError::Unknown { .. } => {
            sqlstate::RESOLUTION_UNKNOWN
        }
    };
    failure(state, surroundings.plain(&error.to_string()))
}
