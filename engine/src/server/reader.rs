//! Reads a session's frames. It handles cancellations, inputs and quick lookups itself, and queues the rest for the worker.

use std::collections::HashMap;
use std::io::{self, BufReader};
use std::sync::Arc;

use coldfront_core::commit::Protocol;
use coldfront_core::frame::{self, Frame, Kind};
use coldfront_core::index::seek;

use super::claims::Claim;
use super::inbox::Job;
use super::session::Session;
use super::{cancel, peer};
use crate::error;
use crate::input::Input;
use crate::request::Request;

/// Bytes of an input frame's number.
const INPUT_NUMBER_BYTES: usize = 8;

/// Reads until the client disconnects. Returns an error for a protocol violation or a socket failure.
pub fn run(session: &Arc<Session>) -> io::Result<()> {
    let mut source = BufReader::with_capacity(64 * 1024, session.socket());
    // The inputs that have not received `InputEnd` yet, including those that were discarded.
    let mut arriving = HashMap::new();
    let mut claim = None;
    while let Some(frame) = frame::read(&mut source)? {
        claim = claim_after(session, &frame, claim);
        match frame.kind {
            Kind::Cancel => cancel::cancel(session, frame.seq),
            Kind::InputOpen | Kind::InputData | Kind::InputEnd => take_input(session, &mut arriving, frame)?,
            Kind::CloseStream | Kind::CloseInputs | Kind::TableContext | Kind::Settle | Kind::Fallback => {
                session.inbox.push(Job { request: None, frame, guest: None })
            }
            Kind::SharedInputData => take_shared_input(session, frame)?,
            Kind::SharedInputEnd => confirm_shared_input(session, &frame)?,
            Kind::FetchShared => session.engine.shared_streams.forward(session, frame),
            Kind::Seek if seek_now(session, &frame).is_some() => {}
            Kind::Rollback => {
                let seq = frame.seq;
                queue(session, frame);
                session.note_rollback(seq);
            }
            _ => queue(session, frame),
        }
    }
    Ok(())
}

/// Returns the claim of the client's transaction, if that depends on the engine after this frame.
fn claim_after(session: &Session, frame: &Frame, claim: Option<Claim>) -> Option<Claim> {
    let claims = &session.engine.claims;
    match frame.kind {
        Kind::Rollback if frame.payload != frame::BEGIN => None,
        Kind::Rollback | Kind::Hello => {
            drop(claim);
            Some(claims.add_new())
        }
        Kind::Cancel | Kind::CloseStream | Kind::CloseInputs | Kind::Settle | Kind::Fallback | Kind::Undo => claim,
        _ => claim.or_else(|| Some(claims.add())),
    }
}

/// Answers a `Seek` whose subject is known, if local files suffice and nothing precedes it.
fn seek_now(session: &Session, frame: &Frame) -> Option<()> {
    let (seek, tail) = seek::decode(&frame.payload).ok()?;
    let known = session.lookups.get(tail).filter(|_| session.requests.is_empty())?;
    let target = Some(&known.subject.target).filter(|target| session.engine.indexes.has_size(target.size_mb))?;
    let (reply, request) = (known.lookup.seek_now(&*known.state_for(&seek)?, &seek)?, Request::new(frame.seq));
    session.note_served(&request, &target.table, known.lookup.sequence);
    session.answer(&request, Kind::Done, &reply);
    Some(())
}

fn queue(session: &Arc<Session>, frame: Frame) {
    let request = session.requests.add(match frame.kind {
        // These cannot be cancelled, because the client must learn the outcome of the transaction.
        Kind::Commit | Kind::Rollback | Kind::Undo => Request::protected(frame.seq),
        Kind::Protocol if matches!(frame.json(), Ok(Protocol::Publish)) => Request::protected(frame.seq),
        _ => Request::new(frame.seq),
    });
    session.inbox.push(Job { request: Some(request), frame, guest: None });
}

fn take_input(session: &Arc<Session>, arriving: &mut HashMap<u64, Arc<Input>>, frame: Frame) -> io::Result<()> {
    let (number, _) = frame.input()?;
    if frame.kind == Kind::InputOpen {
        let spill = session.spill().clone();
        arriving.insert(number, session.inputs.get_or_add(number, || Input::spooled(number, spill)));
    }
    let Some(input) = arriving.get(&number) else {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("input {number} is not open")));
    };
    let outcome = match frame.kind {
        Kind::InputOpen => input.open(&frame.payload[INPUT_NUMBER_BYTES..]),
        Kind::InputData => input.push(frame.payload, INPUT_NUMBER_BYTES, &|| peer::is_gone(session.socket())),
        _ => input.complete(),
    };
    if frame.kind == Kind::InputEnd {
        arriving.remove(&number);
        session.inputs.forget_discarded(number);
    }
    // The statement that reads a failed input reports the error. The remaining frames are discarded.
    if let Err(error) = outcome {
        tracing::debug!(session = session.number, input = number, %error, "an input failed");
    }
    Ok(())
}

/// Adds a batch to the input of another session. If that input is gone, `SharedInputEnd` reports it.
fn take_shared_input(session: &Session, frame: Frame) -> io::Result<()> {
    let (key, _) = frame.input()?;
    if let Ok(input) = session.engine.shared_inputs.get(key)
        && let Err(error) = input.push(frame.payload, INPUT_NUMBER_BYTES, &|| peer::is_gone(session.socket()))
    {
        // The statement that reads the input reports the error.
        tracing::debug!(session = session.number, %error, "a shared input failed");
    }
    Ok(())
}

/// Frames are read in order, so the input has all batches that the connection has sent.
fn confirm_shared_input(session: &Session, frame: &Frame) -> io::Result<()> {
    let request = Request::new(frame.seq);
    match session.engine.shared_inputs.get(frame.json()?) {
        Ok(_) => session.answer(&request, Kind::Done, &[]),
        Err(failure) => session.fail(&request, &failure),
    }
    Ok(())
}

/// Reports a protocol violation to a client whose frames can no longer be decoded.
pub fn refuse(session: &Session, error: &io::Error) {
    let request = session.requests.add(Request::new(0));
    session.fail(&request, &error::protocol(format!("protocol violation: {error}")));
}
