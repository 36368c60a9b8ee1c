//! Sends the requests that concern the indexes of cold rows.
//!
//! Outside of the write transaction they leave no state in the engine, and can be repeated. The connection is therefore
//! not tested beforehand, which would take a round trip of its own.

use coldfront_core::{
    frame::{Frame, Kind},
    index::{
        requests::Request,
        seek::{self, Seek},
    },
};

use super::{
    client::{Connection, Interrupts, decode},
    session, table_context,
};
use crate::{
    catalog::{embedded, lake, server_identity},
    error::{Error, Result},
};

/// Connects, unless a connection with the current configuration seems to be open.
pub fn connect() -> Result<()> {
    if session::with(|s| s.connection().is_ok_and(|open| open.is_healthy())) && !lake::changed() {
        return server_identity::load();
    }
    lake::require_configured()?;
    session::ensure_connected()
}

/// [`connect`] must have been called.
fn call(is_in_write: bool, send: impl Fn(&mut Connection) -> Result<Frame>) -> Result<Frame> {
    if is_in_write {
        session::ensure_connected()?;
        return session::with(|s| {
            s.txn.mark_used();
            s.refuse_doomed().and_then(|()| s.write_call(send))
        });
    }
    let attempt = || session::with(|s| s.refuse_doomed().and_then(|()| send(s.connection()?)));
    match attempt() {
        Err(Error::EngineLost { .. }) if session::with(|s| !s.txn.used) => {
            session::ensure_connected().and_then(|()| attempt())
        }
        outcome => outcome,
    }
}

pub fn seek(request: &mut Seek, subject: &[u8], is_in_write: bool) -> Result<Frame> {
    request.refresh_heads = request.snapshot.is_none() && !embedded::is_used() && table_context::take_refresh();
    let head = seek::encode(request);
    call(is_in_write, |connection| connection.call_binary(Kind::Seek, &[&head, subject]))
}

pub fn request<T: serde::de::DeserializeOwned>(request: &Request) -> Result<T> {
    use Request::{Add, Cover, Expect, Retain, Verify};
    let (Cover { target, .. } | Add { target, .. } | Expect { target, .. } | Retain { target, .. } | Verify { target }) =
        request;
    decode(&call(target.is_in_write, |connection| {
        connection.call(Kind::Index, Kind::Done, request, Interrupts::Serve)
    })?)
}
