//! Asks the mesh member that issued a token to drain its tables. This only shortens the wait, because the reader trusts
//! nothing but the lake.

use std::time::{Duration, Instant};

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::Spi;

use crate::{
    error::{Error, Result},
    pg::{privilege, remote_call::RemoteCall},
};

/// A request is repeated after this time, because the peer forgets it in a crash or a failover.
const REPEAT: Duration = Duration::from_secs(1);
/// A request that has no response after this time is abandoned.
const PATIENCE: Duration = Duration::from_secs(3);

pub struct Peer {
    node: u32,
    /// The connection string of the subscription. It may contain a password.
    dsn: String,
    call: Option<RemoteCall>,
    asked_at: Option<Instant>,
    has_accepted: bool,
}

impl Peer {
    /// Returns the mesh member with a node number, unless this database has no such peer.
    pub fn find(node: u32) -> Result<Option<Self>> {
        let query = include_str!("../../sql/query/peer_connection.sql");
        let read = || Spi::connect(|client| client.select(query, None, &[i64::from(node).into()])?.first().get_one());
        let dsn: Option<String> = privilege::as_bootstrap_superuser(read).map_err(|cause| {
            Error::value(sqlstate::INTERNAL, format!("coldfront: could not list the peers: {cause}"))
        })?;
        Ok(dsn.map(|dsn| Self { node, dsn, call: None, asked_at: None, has_accepted: false }))
    }

    /// Starts or continues a request, for at most `limit`. Returns false if there is nothing to do for now.
    pub fn ask(&mut self, tables: &[&TableRef], limit: Duration) -> bool {
        let pause = if self.call.is_some() { PATIENCE } else { REPEAT };
        if !tables.is_empty() && self.asked_at.is_none_or(|at| at.elapsed() >= pause) {
            let names: Vec<_> = tables.iter().map(|table| pgrx::spi::quote_literal(table.to_string())).collect();
            let sql = format!("SELECT coldfront._request_drains(ARRAY[{}])", names.join(", "));
            self.has_accepted &= self.call.is_none();
            (self.call, self.asked_at) = (Some(RemoteCall::start(&self.dsn, &sql)), Some(Instant::now()));
        }
        let Some(call) = &mut self.call else { return false };
        if let Some(outcome) = call.advance(limit) {
            (self.call, self.has_accepted) = (None, outcome.is_ok());
            if let Err(cause) = outcome {
                // The message names hosts and roles, so it is not for the client, who can lower client_min_messages.
                let message = format!("coldfront: could not ask server {} for a drain: {cause}", self.node);
                pgrx::ereport!(
                    pgrx::PgLogLevel::LOG_SERVER_ONLY,
                    pgrx::PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
                    message
                );
            }
        }
        true
    }

    /// Explains why the peer's rows are not in the lake.
    pub fn describe(&self) -> String {
        match self.has_accepted {
            true => format!("Server {} was asked for a drain, but has not completed it.", self.node),
            false => format!("Server {} has the rows, and could not be asked for a drain.", self.node),
        }
    }
}
