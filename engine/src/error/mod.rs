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
use coldfront_lake::error::answer::Outcome;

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

/// The error for a table that a REST catalog does not show.
pub fn table_not_shown(table: &TableRef, said: &str) -> Failure {
    Failure {
        detail: Some(format!("The catalog responded: {said}.")),
        hint: Some(NOT_SHOWN_HINT.into()),
        ..no_table(table)
    }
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
        SpillError::SessionFull { .. } => Failure {
            hint: Some("Read and change fewer rows at a time, or ask a superuser to raise temp_file_limit.".into()),
            ..failure(sqlstate::CONFIGURATION_LIMIT, error.to_string())
        },
        SpillError::Disk { source, .. } => {
            Failure { detail: Some(source.to_string()), ..failure(sqlstate::DISK_FULL, error.to_string()) }
        }
        SpillError::Io { source, .. } => {
            Failure { detail: Some(source.to_string()), ..failure(sqlstate::IO_ERROR, error.to_string()) }
        }
    }
}

/// The error for a session whose limits would need more memory than is left for the limits of roles.
pub fn no_memory_for_role(wanted_mb: u64, used_mb: u64, total_mb: u64) -> Failure {
    let message = format!("the limits of this session would exceed coldfront.role_memory_total_mb ({total_mb} MiB)");
    Failure {
        detail: Some(format!("It may use {wanted_mb} MiB, and sessions with other limits may use {used_mb} MiB.")),
        hint: Some(
            "Wait until those sessions have ended, lower coldfront.role_memory_limit_mb, or raise the total.".into(),
        ),
        ..failure(sqlstate::CONFIGURATION_LIMIT, message)
    }
}

/// The hint for an unreachable catalog.
const CATALOG_HINT: &str = "Check coldfront.catalog_url (for the token endpoint, token_url of coldfront.set_catalog_secret) and that the service is running. The next statement will reconnect.";

/// The hint for a table whose UUID differs from the registered one.
const OTHER_TABLE_HINT: &str = "Try again if another server has just recreated the table. Otherwise set coldfront.catalog_url and \
                                coldfront.warehouse to their original values for this relation. If its rows were moved to this table on purpose, \
                                SELECT coldfront.take_over(schema, table) binds the relation to it.";

const NOT_SHOWN_HINT: &str =
    "If it exists, check that the warehouse is active and that the catalog's privileges let these credentials see it.";
const REFUSED_HINT: &str = "The catalog will refuse this request until the cause is removed.";

/// Translates the failure of a catalog request that the engine itself sent.
pub fn from_catalog(error: &LakeError) -> Failure {
    let (state, hint) = match error {
        LakeError::Unreachable { .. } => (sqlstate::UNABLE_TO_CONNECT, Some(CATALOG_HINT)),
        LakeError::Unauthorized { .. } | LakeError::Anonymous { .. } => {
            (sqlstate::INVALID_AUTHORIZATION, Some("Set the credentials with coldfront.set_catalog_secret."))
        }
        LakeError::NoWarehouse { .. } => return no_warehouse(error),
        LakeError::NotFound { .. } => (sqlstate::UNDEFINED_TABLE, Some(NOT_SHOWN_HINT)),
        LakeError::OtherTable { .. } => (sqlstate::NOT_IN_PREREQUISITE_STATE, Some(OTHER_TABLE_HINT)),
        LakeError::Forbidden { .. } => (sqlstate::INSUFFICIENT_PRIVILEGE, None),
        LakeError::Conflict { .. } => (sqlstate::SERIALIZATION_FAILURE, None),
        LakeError::InDoubt { .. } | LakeError::PartlyCommitted { .. } => (sqlstate::RESOLUTION_UNKNOWN, None),
        LakeError::Status { status, outcome, .. } => match (outcome, status) {
            (Outcome::Refused, 400) => (sqlstate::INVALID_PARAMETER, Some(REFUSED_HINT)),
            (Outcome::Refused, 413) => (
                sqlstate::NOT_IN_PREREQUISITE_STATE,
                Some("Raise the limit on the size of a request in the catalog, or in a proxy in front of it."),
            ),
            (Outcome::Refused, _) => (sqlstate::NOT_IN_PREREQUISITE_STATE, Some(REFUSED_HINT)),
            (Outcome::LostRace, _) => (sqlstate::SERIALIZATION_FAILURE, None),
            (Outcome::Retry, _) => (sqlstate::IO_ERROR, Some("The statement can be retried later.")),
            (Outcome::Applied | Outcome::Unknown, _) => {
                (sqlstate::IO_ERROR, Some("See the catalog's log. The statement can be retried."))
            }
        },
        _ => (sqlstate::IO_ERROR, None),
    };
    Failure { hint: hint.map(str::to_owned), ..failure(state, error.message()) }
}

/// Translates the failure to stage a new table.
pub fn from_creation(error: &LakeError, lake: &Lake) -> Failure {
    let refused = |state, said| failure(state, format!("the Iceberg catalog refused the request: {said}"));
    match error {
        LakeError::Status { status: 400, outcome: Outcome::Refused, said, .. } => {
            refused(sqlstate::INVALID_PARAMETER, said)
        }
        LakeError::Status { outcome: Outcome::LostRace, said, .. } => refused(sqlstate::DUPLICATE_TABLE, said),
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
        LakeError::Conflict { .. } | LakeError::Status { outcome: Outcome::LostRace, .. } => conflict(&error.message()),
        LakeError::InDoubt { .. } | LakeError::PartlyCommitted { .. } => {
            let hint = "The lake may have the changes. Check for them before you retry the transaction.";
            Failure { hint: Some(hint.into()), ..from_catalog(error) }
        }
        _ => from_catalog(error),
    }
}

/// Translates the failure of a commit that does not decide its transaction, which therefore is not in doubt.
pub fn from_step(error: &LakeError) -> Failure {
    match error {
        LakeError::InDoubt { what, cause } => Failure {
            hint: Some("See the catalog's log. The statement can be retried.".into()),
            ..failure(sqlstate::IO_ERROR, format!("a change to {what} was not confirmed: {cause}"))
        },
        LakeError::PartlyCommitted { source, .. } => from_step(source),
        _ => from_commit(error),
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
        Refusal::Diverged(Standing::Pending) => conflict(&format!("The last commit to {table} is not published yet.")),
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
