//! Interruptible I/O on the engine's Unix socket.
//!
//! Every wait includes the process latch, so query cancel, `statement_timeout` and termination are noticed immediately.
//! The engine is asked to cancel and given a short time to respond before the interrupt is processed.

use std::{
    io::{self, BufReader, ErrorKind, Read, Write},
    os::{fd::AsRawFd, unix::net::UnixStream},
    path::Path,
    time::{Duration, Instant},
};

use coldfront_core::frame::{self, Frame, Kind};

use crate::{
    error::{Error, Result},
    pg::{interrupts, timeout},
};

/// How long to wait for the response to a cancelled request before abandoning the connection.
const CANCEL_GRACE: Duration = Duration::from_millis(1_500);
/// How long a request under [`Interrupts::Hold`] runs before it can be asked to stop. A healthy commit ends sooner.
const HOLD_GRACE: Duration = Duration::from_secs(1);

/// Whether a wait can be interrupted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Interrupts {
    /// Cancel the request and raise the interrupt's error.
    Serve,
    /// Defer interrupts, because the outcome must be known, as for a commit. After an interrupt or `statement_timeout`,
    /// the engine is only asked to stop waiting for the lake.
    Hold,
}

pub struct Socket {
    /// The buffer lets one system call receive a short frame.
    stream: BufReader<UnixStream>,
    healthy: bool,
    /// The request that waits for a place in the engine.
    pub queued: Option<u32>,
}

impl Socket {
    pub fn connect(path: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(path)?;
        stream.set_nonblocking(true)?;
        Ok(Self { stream: BufReader::new(stream), healthy: true, queued: None })
    }

    /// Returns the user of the process that listens at the other end.
    pub fn peer_uid(&self) -> Option<libc::uid_t> {
        let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
        let (socket, mut length) = (self.stream.get_ref().as_raw_fd(), size_of::<libc::ucred>() as libc::socklen_t);
        // SAFETY: the socket is open, and `length` is the size of the buffer.
        let status = unsafe {
            libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_PEERCRED, (&raw mut peer).cast(), &raw mut length)
        };
        (status == 0).then_some(peer.uid)
    }

    /// Sends a whole frame; waits while the engine is busy (back-pressure).
    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let mut rest = bytes;
        while !rest.is_empty() {
            match self.stream.get_ref().write(rest) {
                Ok(n) => rest = &rest[n..],
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    if interrupts::pending() {
                        // A frame may have been sent in part, so the connection is no longer usable.
                        self.healthy = false;
                        interrupts::serve();
                    }
                    if interrupts::others_pending() {
                        self.serve_others();
                        continue;
                    }
                    interrupts::wait_socket(self.stream.get_ref().as_raw_fd(), interrupts::Ready::Write, -1);
                }
                Err(e) => return Err(self.fail(&e)),
            }
        }
        Ok(())
    }

    /// Sends without blocking. Returns whether all bytes were sent.
    pub fn try_send(&mut self, bytes: &[u8]) -> bool {
        if !self.healthy {
            return false;
        }
        self.healthy = matches!(self.stream.get_ref().write(bytes), Ok(n) if n == bytes.len());
        self.healthy
    }

    /// Like [`Self::try_send`], for bytes that can wait. A full socket stays healthy if it has taken none of them.
    pub fn offer(&mut self, bytes: &[u8]) -> bool {
        if !self.healthy {
            return false;
        }
        match self.stream.get_ref().write(bytes) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return false,
            written => self.healthy = written.is_ok_and(|count| count == bytes.len()),
        }
        self.healthy
    }

    /// Receives the next frame. Under [`Interrupts::Serve`], an interrupt cancels request `seq` and is raised.
    pub fn receive(&mut self, mode: Interrupts, seq: u32) -> Result<Frame> {
        let mut head = [0; frame::HEAD_BYTES];
        self.fill(&mut head, mode, seq)?;
        let (kind, answered, length) = frame::decode_head(head).map_err(|e| self.fail(&e))?;
        let mut payload = vec![0; length];
        self.fill(&mut payload, mode, seq)?;
        Ok(Frame { kind, seq: answered, payload })
    }

    fn fill(&mut self, buffer: &mut [u8], mode: Interrupts, seq: u32) -> Result<()> {
        let mut cancelled_at: Option<Instant> = None;
        // The drains of a COMMIT serve interrupts, but PostgreSQL has stopped the statement's timer by then.
        let mut held_since = Some(Instant::now());
        let mut filled = 0;
        while filled < buffer.len() {
            match self.stream.read(&mut buffer[filled..]) {
                Ok(0) => return Err(self.fail(&ErrorKind::UnexpectedEof.into())),
                Ok(n) => filled += n,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if e.kind() == ErrorKind::WouldBlock => {
                    if mode == Interrupts::Serve && interrupts::others_pending() {
                        self.serve_others();
                    }
                    let must_stop = || interrupts::pending() || super::deadline::has_passed();
                    if mode == Interrupts::Serve && must_stop() && cancelled_at.is_none() {
                        cancelled_at = Some(Instant::now());
                        self.try_send(&frame::encode(Kind::Cancel, seq, &[]));
                    }
                    if cancelled_at.is_some_and(|at| at.elapsed() > CANCEL_GRACE) {
                        self.healthy = false;
                        interrupts::serve();
                        return Err(lost(&io::Error::other("the engine did not respond to a cancel request")));
                    }
                    if held_since.is_some_and(|since| since.elapsed() > HOLD_GRACE)
                        && ((mode == Interrupts::Hold && interrupts::is_requested()) || timeout::has_elapsed())
                    {
                        held_since = None;
                        self.try_send(&frame::encode(Kind::Cancel, seq, &[]));
                    }
                    let timeout = if cancelled_at.or(held_since).is_some() { 50 } else { -1 };
                    let socket = self.stream.get_ref().as_raw_fd();
                    match self.queued == Some(seq) {
                        true => interrupts::wait_for_engine_queue(socket, timeout),
                        false => interrupts::wait_socket(socket, interrupts::Ready::Read, timeout),
                    }
                }
                Err(e) => return Err(self.fail(&e)),
            }
        }
        Ok(())
    }

    /// Processes interrupts that do not abort the statement. The socket is marked unhealthy meanwhile, because a cancel
    /// that arrives now raises an error in the middle of a frame.
    fn serve_others(&mut self) {
        let healthy = std::mem::replace(&mut self.healthy, false);
        interrupts::serve();
        self.healthy = healthy;
    }

    pub fn is_healthy(&self) -> bool {
        self.healthy
    }

    fn fail(&mut self, error: &io::Error) -> Error {
        self.healthy = false;
        lost(error)
    }
}

fn lost(error: &io::Error) -> Error {
    let cause = match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
            "The engine closed the connection; it may have crashed or been killed.".to_owned()
        }
        _ => format!("Communication with the engine failed: {error}."),
    };
    Error::EngineLost { cause }
}
