//! Handles standbys, whose tables are maintained by the primary's programs. `serve` waits until the server is promoted,
//! and other commands fail.

use std::time::Duration;

use sqlx::postgres::PgConnection;

use crate::database::{DatabaseError, During};
use crate::error::ProgramError;

/// The interval between checks for promotion.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);

async fn is_standby(connection: &mut PgConnection) -> Result<bool, DatabaseError> {
    let result = sqlx::query_scalar("SELECT pg_catalog.pg_is_in_recovery()").fetch_one(connection).await;
    result.during("checking whether the server is a standby")
}

/// Refuses to work on a standby's tables.
pub async fn refuse(connection: &mut PgConnection) -> Result<(), ProgramError> {
    match is_standby(connection).await {
        Ok(true) => Err(ProgramError::Standby),
        // Any other problem will be reported by the next statement.
        _ => Ok(()),
    }
}

/// Tracks whether the server is a standby, and logs each change.
#[derive(Default)]
pub struct StandbyMonitor {
    on_standby: bool,
}

impl StandbyMonitor {
    pub async fn is_standby(&mut self, connection: &mut PgConnection) -> Result<bool, DatabaseError> {
        let on_standby = is_standby(connection).await?;
        if on_standby != self.on_standby {
            let message = if on_standby {
                "the server is a standby: waiting until it is promoted"
            } else {
                "the server was promoted"
            };
            tracing::info!("{message}");
        }
        self.on_standby = on_standby;
        Ok(on_standby)
    }
}
