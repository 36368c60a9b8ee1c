//! The open streams of a session. At most one per transaction is live; the others are parked.

use std::collections::HashMap;

use coldfront_core::frame::{End, Scope};

use super::scopes::Scopes;
use super::stream::{Stream, StreamError};
use crate::request::Request;
use crate::spill::Spill;
use std::sync::Arc;

/// Streams by number.
#[derive(Default)]
pub struct Streams {
    open: HashMap<u32, Stream>,
    /// The most recently fetched stream, which is the candidate for read-ahead.
    recent: Option<u32>,
}

impl Streams {
    pub fn contains(&self, number: u32) -> bool {
        self.open.contains_key(&number)
    }

    pub fn get(&mut self, number: u32) -> Option<&mut Stream> {
        self.open.get_mut(&number)
    }

    /// Finds a shared stream and its number.
    pub fn shared(&self, key: u64) -> Option<(u32, &Stream)> {
        let has_key = |stream: &Stream| stream.share.as_ref().is_some_and(|share| share.key == key);
        self.open.iter().find(|(_, stream)| has_key(stream)).map(|(number, stream)| (*number, stream))
    }

    pub fn progress(&self, number: u32) -> Option<End> {
        self.open.get(&number).map(Stream::progress)
    }

    /// Adds a stream that occupies its transaction.
    pub fn add(&mut self, number: u32, stream: Stream, scopes: &mut Scopes) {
        if let Some(transaction) = scopes.existing(stream.scope) {
            transaction.live = Some(number);
        }
        self.open.insert(number, stream);
        self.recent = Some(number);
    }

    /// Returns the next batch of a stream or its final statistics, or `None` if the stream does not exist.
    pub fn fetch(
        &mut self,
        number: u32,
        scopes: &mut Scopes,
        request: &Request,
    ) -> Option<Result<Result<Vec<u8>, End>, StreamError>> {
        let stream = self.open.get_mut(&number)?;
        self.recent = Some(number);
        let scope = stream.scope;
        let outcome = match scopes.existing(scope) {
            Some(transaction) if stream.is_live() => request.call(transaction.interrupter(), || stream.fetch()),
            _ => stream.fetch(),
        };
        if !stream.is_live() {
            vacate(scopes, scope, number, outcome.is_err() || stream.failed());
        }
        if !matches!(outcome, Ok(Ok(_))) && stream.share.is_none() {
            self.open.remove(&number);
        }
        Some(outcome)
    }

    /// Pulls one chunk of the recent stream if that is likely to be quick. False if there is nothing to do.
    pub fn read_ahead(&mut self, scopes: &mut Scopes, background: &Request) -> bool {
        let Some(number) = self.recent else { return false };
        let Some(stream) = self.open.get_mut(&number).filter(|stream| stream.wants_read_ahead()) else { return false };
        let scope = stream.scope;
        let Some(transaction) = scopes.existing(scope) else { return false };
        let pulled = request_call(background, transaction.interrupter(), stream);
        if !stream.is_live() {
            vacate(scopes, scope, number, stream.failed());
        }
        pulled
    }

    /// Parks the live stream of `scope`, so that its transaction can run another statement.
    pub fn park(&mut self, scope: Scope, scopes: &mut Scopes, request: &Request, spill: &Arc<Spill>) {
        let Some(transaction) = scopes.existing(scope) else { return };
        let Some(number) = transaction.live.take() else { return };
        let Some(stream) = self.open.get_mut(&number) else { return };
        let _ = request.call::<_, StreamError>(transaction.interrupter(), || {
            stream.park(spill);
            Ok(())
        });
        if stream.failed() {
            transaction.connection.probe();
        }
    }

    /// Closes a stream early.
    pub fn close(&mut self, number: u32, scopes: &mut Scopes) {
        if let Some(stream) = self.open.remove(&number) {
            let (scope, live) = (stream.scope, stream.is_live());
            drop(stream);
            if live {
                vacate(scopes, scope, number, false);
            }
        }
    }

    /// Closes every stream of a scope.
    pub fn close_scope(&mut self, scope: Scope, scopes: &mut Scopes) {
        let numbers: Vec<u32> = self.open.iter().filter(|(_, s)| s.scope == scope).map(|(n, _)| *n).collect();
        for number in numbers {
            self.close(number, scopes);
        }
    }

    /// Closes the streams numbered `first` or later, allowing for wraparound.
    pub fn close_from(&mut self, first: u32, scopes: &mut Scopes) {
        let is_later = |number: &u32| number.wrapping_sub(first) < u32::MAX / 2;
        let numbers: Vec<u32> = self.open.keys().copied().filter(is_later).collect();
        for number in numbers {
            self.close(number, scopes);
        }
    }

    /// Closes all streams.
    pub fn clear(&mut self) {
        self.open.clear();
        self.recent = None;
    }
}

/// Marks the transaction as free after its live stream ended.
fn vacate(scopes: &mut Scopes, scope: Scope, number: u32, failed: bool) {
    if let Some(transaction) = scopes.existing(scope) {
        if transaction.live == Some(number) {
            transaction.live = None;
        }
        if failed {
            transaction.connection.probe();
        }
    }
}

fn request_call(background: &Request, target: crate::duckdb::Interrupter, stream: &mut Stream) -> bool {
    background
        .call::<_, StreamError>(target, || {
            stream.pull();
            Ok(())
        })
        .is_ok()
}
