//! The client for Iceberg REST catalogs that the engine and the compactor share.
//!
//! `client` sends one request, with authentication and with the retries that are safe. `commit` follows a commit until
//! its outcome is known. [`crate::catalog`] builds the table operations on them.

pub mod acknowledged;
mod auth;
mod client;
mod commit;
pub mod config;
mod delegation;
mod failures;
pub mod history;
mod lifecycle;
mod list;
mod oauth;
mod options;
mod retry;
mod signer;
mod table_commit;
mod token;
mod transport;
mod trim;

pub use client::{Client, LocalCatalog, TableId};
pub use commit::{SEND_LIMIT, Sender};
pub use table_commit::TableCommit;
pub use transport::{Request, Response};

/// The names of the counters that this module increments.
pub mod metric {
    pub const FAILURES_TOTAL: &str = "coldfront_gateway_upstream_failures_total";
    pub const RETRIES_TOTAL: &str = "coldfront_gateway_upstream_retries_total";
    pub const TOKEN_REQUESTS_TOTAL: &str = "coldfront_gateway_token_requests_total";
    pub const COMMITS_TOTAL: &str = "coldfront_gateway_commits_total";
}
