//! The engine's part of the commit protocol for REST catalogs. The decisions are in [`coldfront_core::commit::rules`].

mod metadata;
mod progress;
mod publisher;
mod request;
mod view;

use coldfront_core::commit::Standing;
use coldfront_core::commit::rules::Refusal;
use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
pub use metadata::{CatalogTable, without_history};
pub use progress::progress;
pub use publisher::{drop_abandoned, publish, recover, set_tag};
pub use request::{Publication, set_property};
pub use view::{inspect, require_current, resolve};

use crate::error::{self, failure};

pub fn refusal(table: &TableRef, refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Moved => error::conflict(&format!("Another writer changed {table} concurrently.")),
        Refusal::Reserved(tag) => {
            let server = if tag.node == 0 { "Another server".to_owned() } else { format!("Server {}", tag.node) };
            let hint = "Retry the transaction. If that server is down, start it or promote its standby. \
                If it is lost, call coldfront.mesh_leave() or coldfront.take_over().";
            let detail = format!("{server} has changed rows of {table} and has not published its commit yet.");
            Failure { hint: Some(hint.into()), ..error::conflict(&detail) }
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

fn malformed(table: &TableRef, cause: impl std::fmt::Display) -> Failure {
    failure(sqlstate::IO_ERROR, format!("could not parse the metadata of Iceberg table {table}: {cause}"))
}
