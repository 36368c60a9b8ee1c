//! The client side of the engine protocol.
//!
//! Calls block but can be interrupted. No threads are started.

pub mod address;
mod binary;
pub mod deadline;
pub mod outage;
mod socket;

use std::{
    io::ErrorKind,
    time::{Duration, Instant},
};

use coldfront_core::frame::{self, Frame, Kind};

use super::client::socket::Socket;
use crate::{
    error::{Error, Result},
    pg::interrupts,
};

pub use socket::Interrupts;

/// Interval between connection attempts while the engine starts.
const CONNECT_RETRY_MS: i64 = 20;

/// A session with the engine.
pub struct Connection {
    socket: Socket,
    next_seq: u32,
    /// The request that has not been answered yet.
    in_flight: Option<u32>,
    /// A posted request whose response is outstanding. No request is sent until it arrives, because the engine reads
    /// inputs ahead, and ending one transaction must not affect the inputs of the next.
    posted: Option<u32>,
    /// The engine assumes that the current transaction depends on it, until it gets a `Rollback`.
    is_claimed: bool,
}

impl Connection {
    /// Connects and performs the handshake. Waits up to `wait_ms` for an engine that is starting.
    pub fn open(path: &str, hello: &frame::Hello, wait_ms: i32) -> Result<Self> {
        Self::connect(path, wait_ms, |new| new.call(Kind::Hello, Kind::Ready, hello, Interrupts::Serve).map(drop))
    }

    /// Connects without a handshake, which allows only the use of shared streams and inputs.
    pub fn without_session(path: &str, wait_ms: i32) -> Result<Self> {
        Self::connect(path, wait_ms, |_| Ok(()))
    }

    /// Gives up once any session has waited for `wait_ms` in the current [`outage`].
    fn connect(path: &str, wait_ms: i32, greet: impl Fn(&mut Self) -> Result<()>) -> Result<Self> {
        let (began, limit) = (Instant::now(), Duration::from_millis(u64::try_from(wait_ms).unwrap_or(0)));
        loop {
            let (may_start, error) = match address::connect(path) {
                Ok(socket) => {
                    let mut connection = Self { socket, next_seq: 1, in_flight: None, posted: None, is_claimed: true };
                    match greet(&mut connection) {
                        // An engine that is exiting can still accept connections briefly.
                        Err(error @ Error::EngineLost { .. }) => (true, error),
                        answer => {
                            outage::end();
                            return answer.map(|()| connection);
                        }
                    }
                }
                Err(cause) => (
                    matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused),
                    Error::EngineUnavailable { socket: address::expected(path), cause: cause.to_string() },
                ),
            };
            if !may_start || outage::note_failure(began.elapsed()) >= limit {
                return Err(error);
            }
            interrupts::serve();
            interrupts::wait_latch(CONNECT_RETRY_MS);
        }
    }

    /// Sends a request with a JSON payload and waits for a response of the expected kind.
    pub fn call<T: serde::Serialize>(
        &mut self,
        kind: Kind,
        expected: Kind,
        payload: &T,
        interrupts: Interrupts,
    ) -> Result<Frame> {
        let seq = self.send(kind, payload)?;
        self.wait(seq, expected, interrupts)
    }

    /// Sends a request with a JSON payload. [`Connection::wait`] receives the response.
    pub fn send<T: serde::Serialize>(&mut self, kind: Kind, payload: &T) -> Result<u32> {
        self.await_posted()?;
        let seq = self.take_seq();
        self.socket.send(&frame::encode_json(kind, seq, payload))?;
        (self.in_flight, self.is_claimed) = (Some(seq), true);
        Ok(seq)
    }

    /// Waits for the response to a posted request, if one is outstanding.
    fn await_posted(&mut self) -> Result<()> {
        if let Some(posted) = self.posted.take() {
            while self.socket.receive(Interrupts::Serve, posted)?.seq != posted {}
        }
        Ok(())
    }

    /// Checks that the engine responds, before a transaction depends on it. A round trip is needed because the sockets
    /// of a killed process stay open briefly.
    pub fn is_alive(&mut self) -> bool {
        self.is_healthy()
            && self.await_posted().is_ok()
            && self.post(Kind::Rollback, frame::BEGIN)
            && self.await_posted().is_ok()
    }

    pub fn is_claimed(&self) -> bool {
        self.is_claimed
    }

    /// Sends a one-way message with a JSON payload.
    pub fn tell<T: serde::Serialize>(&mut self, kind: Kind, payload: &T) -> Result<()> {
        self.await_posted()?;
        let seq = self.take_seq();
        self.socket.send(&frame::encode_json(kind, seq, payload))
    }

    /// Sends part of an input. There is no response.
    pub fn send_input(&mut self, kind: Kind, input: u64, payload: &[&[u8]]) -> Result<()> {
        // The engine accepts inputs out of turn, so a rollback that is still queued would discard this one.
        self.await_posted()?;
        let seq = self.take_seq();
        let id = input.to_le_bytes();
        let mut parts: Vec<&[u8]> = vec![&id];
        parts.extend_from_slice(payload);
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if bytes > frame::FRAME_MAX_BYTES - frame::HEAD_BYTES {
            return Err(Error::refused(
                "54000",
                format!("coldfront: a row is larger than {} MiB", frame::FRAME_MAX_BYTES >> 20),
                "Store large objects outside the table and keep only references in it.",
            ));
        }
        self.socket.send(&frame::encode(kind, seq, &parts))
    }

    /// Waits for the response to request `seq`.
    pub fn wait(&mut self, seq: u32, expected: Kind, interrupts: Interrupts) -> Result<Frame> {
        self.wait_either(seq, expected, expected, interrupts)
    }

    /// Waits for the response to request `seq`, which may be of either of two kinds.
    pub fn wait_either(&mut self, seq: u32, expected: Kind, other: Kind, interrupts: Interrupts) -> Result<Frame> {
        loop {
            let frame = match self.socket.receive(interrupts, seq) {
                Ok(frame) => frame,
                Err(error) => {
                    self.in_flight = None;
                    return Err(error);
                }
            };
            // Skip late responses to abandoned requests.
            if frame.seq != seq {
                continue;
            }
            if frame.kind == Kind::Queued {
                self.socket.queued = decode::<bool>(&frame)?.then_some(seq);
                continue;
            }
            self.in_flight = None;
            return check_response(frame, expected, other);
        }
    }

    /// Cancels any request in flight and sends a message, without blocking or failing. Returns whether it was sent.
    pub fn post(&mut self, kind: Kind, payload: &[u8]) -> bool {
        if let Some(seq) = self.in_flight.take()
            && !self.socket.try_send(&frame::encode(Kind::Cancel, seq, &[]))
        {
            return false;
        }
        let seq = self.take_seq();
        let sent = self.socket.try_send(&frame::encode(kind, seq, &[payload]));
        if kind == Kind::Rollback {
            self.is_claimed = payload == frame::BEGIN;
        }
        if sent && matches!(kind, Kind::Rollback | Kind::Undo) {
            self.posted = Some(seq);
        }
        sent
    }

    /// [`Connection::post`] with a JSON payload.
    pub fn post_json<T: serde::Serialize>(&mut self, kind: Kind, payload: &T) -> bool {
        let json = serde_json::to_vec(payload).unwrap_or_default();
        self.post(kind, &json)
    }

    /// Sends a short frame without a response, unless the socket is full or an error has interrupted a request.
    pub fn offer<T: serde::Serialize>(&mut self, kind: Kind, payload: &T) -> bool {
        let (seq, json) = (self.take_seq(), serde_json::to_vec(payload).unwrap_or_default());
        self.in_flight.is_none() && self.socket.offer(&frame::encode(kind, seq, &[&json]))
    }

    /// Whether the connection is still synchronized with the engine's protocol state.
    pub fn is_healthy(&self) -> bool {
        self.socket.is_healthy()
    }

    fn take_seq(&mut self) -> u32 {
        let seq = self.next_seq;
        self.next_seq = self.next_seq.wrapping_add(1);
        seq
    }
}

/// Returns the frame if it is of an expected kind, and converts it to an error otherwise.
fn check_response(frame: Frame, expected: Kind, other: Kind) -> Result<Frame> {
    match frame.kind {
        kind if kind == expected || kind == other => Ok(frame),
        Kind::Error => Err(Error::Engine(decode(&frame)?)),
        kind => Err(lost(format!("Expected {expected:?} from the engine, but received {kind:?}."))),
    }
}

/// Decodes the JSON payload of a response.
pub fn decode<T: serde::de::DeserializeOwned>(frame: &Frame) -> Result<T> {
    frame.json().map_err(|e| lost(format!("Could not decode the engine's response: {e}.")))
}

fn lost(cause: String) -> Error {
    Error::EngineLost { cause }
}
