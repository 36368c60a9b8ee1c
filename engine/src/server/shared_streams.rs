//! The streams that the processes of a parallel query read together.
//!
//! The leader's session opens such a stream as usual, so there is one snapshot and one scan. Each process fetches
//! through a connection of its own, whose requests are queued in the leader's session.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use coldfront_core::frame::{Failure, Frame, SharedFetch};

use super::inbox::Job;
use super::session::Session;
use crate::error;

/// The session of each shared stream. The keys are random, so that one from before a restart finds nothing.
#[derive(Clone, Default)]
pub struct SharedStreams(Arc<Mutex<HashMap<u64, Weak<Session>>>>);

/// A stream stays shared until this is dropped.
pub struct Share {
    pub key: u64,
    /// The error that ended the stream, which every process gets.
    pub failure: Option<Failure>,
    streams: SharedStreams,
}

impl SharedStreams {
    pub fn add(&self, owner: &Arc<Session>) -> Share {
        let key = uuid::Uuid::new_v4().as_u64_pair().1;
        self.lock().insert(key, Arc::downgrade(owner));
        Share { key, failure: None, streams: self.clone() }
    }

    /// Passes a guest's `FetchShared` to the session that has the stream.
    pub fn forward(&self, guest: &Arc<Session>, frame: Frame) {
        let request = guest.requests.add(crate::request::Request::new(frame.seq));
        match frame.json().ok().and_then(|fetch: SharedFetch| self.lock().get(&fetch.key)?.upgrade()) {
            Some(owner) => owner.inbox.push(Job { request: Some(request), frame, guest: Some(guest.clone()) }),
            None => guest.fail(&request, &closed()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Weak<Session>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.streams.lock().remove(&self.key);
    }
}

pub fn closed() -> Failure {
    error::failure(coldfront_core::sqlstate::SYSTEM_ERROR, "the scan of the parallel query is no longer open")
}
