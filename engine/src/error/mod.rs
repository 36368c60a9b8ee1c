//! Translates errors into PostgreSQL's form: SQLSTATE, message, detail and hint.
//!
//! The `duckdb` submodule handles DuckDB's errors. The rest of the engine builds each [`Failure`] here.

mod duckdb;
mod lake;
mod rules;

use coldfront_core::commit::Standing;
use coldfront_core::commit::rules::Refusal;
use coldfront_core::frame::{Failure, Lake};
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_lake::LakeError;

use duckdb::from_problem;
pub use duckdb::{ErrorContext, from_duckdb};
pub use lake::{embed, extract, from_lake};

use crate::catalog::embedded;
use crate::catalog::problem::ProblemKind;
use crate::spill::SpillError;

/// A failure without detail and hint.
pub fn failure(sqlstate: &str, message: impl Into<String>) -> Failure {
    Failure { sqlstate: sqlstate.into(), message: message.into(), detail: None, hint: None }
}

/// The error for a protocol violation by the client.
pub fn protocol(message: impl Into<String>) -> Failure {
    failure(sqlstate::PROTOCOL_VIOLATION, message)
}

pub fn no_table(table: &TableRef) -> Failure {
    let message = format!("Iceberg table \"{}\".\"{}\" does not exist", table.namespace, table.name);
    failure(sqlstate::UNDEFINED_TABLE, message)
}

/// The error for a change that is based on an outdated state of its table.
pub fn conflict(detail: &str) -> Failure {
    Failure {
        detail: Some(detail.to_owned()),
        ..failure(sqlstate::SERIALIZATION_FAILURE, "another writer changed a table first")
    }
}

/// Translates a spill file error.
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

/// The hint for an unreachable catalog.
const CATALOG_HINT: &str = "Check coldfront.lakekeeper_endpoint (for the token endpoint, token_url of coldfront.set_catalog_secret) and that the service is running. The next statement will reconnect.";

/// The hint for a table whose UUID differs from the registered one.
const OTHER_TABLE_HINT: &str = "Try again if another server has just recreated the table. Otherwise set coldfront.lakekeeper_endpoint and \
                                coldfront.warehouse to their original values for this relation. If its rows were moved to this table on purpose, \
                                SELECT coldfront.take_over(schema, table) binds the relation to it.";

/// Translates the failure of a catalog request that the engine itself sent.
pub fn from_catalog(error: &LakeError) -> Failure {
    let state = match error {
        LakeError::Unreachable { .. } => sqlstate::UNABLE_TO_CONNECT,
        LakeError::Unauthorized { .. } | LakeError::Anonymous { .. } => sqlstate::INVALID_AUTHORIZATION,
        LakeError::NotFound { .. } => sqlstate::UNDEFINED_TABLE,
        LakeError::OtherTable { .. } => sqlstate::NOT_IN_PREREQUISITE_STATE,
        LakeError::Forbidden { .. } => sqlstate::INSUFFICIENT_PRIVILEGE,
        LakeError::Conflict { .. } => sqlstate::SERIALIZATION_FAILURE,
        LakeError::InDoubt { .. } | LakeError::PartlyCommitted { .. } => sqlstate::RESOLUTION_UNKNOWN,
        _ => sqlstate::IO_ERROR,
    };
    let hint = match error {
        LakeError::Unreachable { .. } => Some(CATALOG_HINT.to_owned()),
        LakeError::OtherTable { .. } => Some(OTHER_TABLE_HINT.to_owned()),
        LakeError::Unauthorized { .. } | LakeError::Anonymous { .. } => {
            Some("Set the credentials with coldfront.set_catalog_secret.".to_owned())
        }
        LakeError::Status { .. } => Some("See the catalog's log. The statement can be retried.".to_owned()),
        _ => None,
    };
    Failure { hint, ..failure(state, error.message()) }
}

/// Translates the failure to stage a new table.
pub fn from_creation(error: &LakeError, lake: &Lake) -> Failure {
    let refused = |state, said| failure(state, format!("the Iceberg catalog refused the request: {said}"));
    match error {
        LakeError::Status { status: 400, said, .. } => refused(sqlstate::INVALID_PARAMETER, said),
        LakeError::Status { status: 409, said, .. } => refused(sqlstate::DUPLICATE_TABLE, said),
        LakeError::NotFound { said, .. } => refused(sqlstate::UNDEFINED_SCHEMA, said),
        LakeError::Status { said, .. } if lake.is_embedded() => from_problem(ProblemKind::StoreFailing, said, None),
        LakeError::Forbidden { said, .. } if lake.is_embedded() => {
            from_problem(ProblemKind::StoreForbidden, said, None)
        }
        _ => from_catalog(error),
    }
}

/// Translates an error of the embedded catalog.
pub fn from_embedded(error: &embedded::Refusal) -> Failure {
    failure(sqlstate::IO_ERROR, error.to_string())
}

/// Translates a commit that failed or whose outcome is unknown.
pub fn from_commit(error: &LakeError) -> Failure {
    match error {
        LakeError::Conflict { .. } | LakeError::Status { status: 409, .. } => conflict(&error.message()),
        LakeError::InDoubt { .. } | LakeError::PartlyCommitted { .. } => {
            let hint = "The lake may have the changes. Check for them before you retry the transaction.";
            Failure { hint: Some(hint.into()), ..from_catalog(error) }
        }
        _ => from_catalog(error),
    }
}

pub fn canceled() -> Failure {
    failure(sqlstate::QUERY_CANCELED, "the statement was cancelled")
}

pub fn no_warehouse(error: &LakeError) -> Failure {
    let hint = "Check coldfront.warehouse, or create the warehouse.";
    Failure { hint: Some(hint.into()), ..failure(sqlstate::UNDEFINED_OBJECT, error.message()) }
}

/// Explains why the commit protocol refuses a change.
pub fn refusal(table: &TableRef, refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Moved => conflict(&format!("Another writer changed {table} concurrently.")),
        Refusal::Reserved(tag) => {
            let server = if tag.node == 0 { "Another server".to_owned() } else { format!("Server {}", tag.node) };
            let hint = "Retry the transaction. If that server is down, start it or promote its standby. \
                If it is lost, call coldfront.mesh_leave() or coldfront.take_over().";
            let detail = format!("{server} has changed rows of {table} and has not published its commit yet.");
            Failure { hint: Some(hint.into()), ..conflict(&detail) }
        }
        Refusal::Diverged(standing) => {
            let (what, detail) = match standing {
                Standing::Ahead => (
                    "has commits that this database lacks",
                    "The database is a copy, was restored to an earlier state, or lost transactions in a failover.",
                ),
                _ => (
                    "lacks commits of this database",
                    "The catalog was restored to an earlier state, or a copy of the database has changed the table.",
                ),
            };
            let hint = "Call coldfront.take_over(schema, table, 'database') to continue with the rows that this \
                database shows, or with 'lake' to accept those in the catalog.";
            Failure {
                detail: Some(detail.into()),
                hint: Some(hint.into()),
                ..failure(sqlstate::NOT_IN_PREREQUISITE_STATE, format!("Iceberg table {table} {what}"))
            }
        }
    }
}

pub fn malformed(table: &TableRef, cause: impl std::fmt::Display) -> Failure {
    failure(sqlstate::IO_ERROR, format!("could not parse the metadata of Iceberg table {table}: {cause}"))
}
