//! Asks the engine for its limits. The settings do not tell them, because the engine may have started before a change, or
//! may run as a service with its own configuration and control group.

use coldfront_core::frame::{self, Hello, Kind, Lake, Ready, SessionLimits, Sizing};

use super::client::{Connection, Interrupts, decode};
use crate::{error::Result, gucs, pg::xact};

/// Uses a new connection, because only the response to a hello has the limits.
pub fn current() -> Result<Option<Sizing>> {
    let hello = Hello {
        version: frame::PROTOCOL_VERSION,
        database: xact::database_name(),
        pid: std::process::id().cast_signed(),
        lake: Lake::default(),
        limits: SessionLimits::default(),
        landmark: None,
    };
    let mut connection = Connection::without_session(&gucs::engine_socket(), gucs::engine_wait_ms())?;
    let ready: Ready = decode(&connection.call(Kind::Hello, Kind::Ready, &hello, Interrupts::Serve)?)?;
    Ok(ready.sizing)
}
