//! Caches table metadata for reads that may be slightly stale (`coldfront.head_refresh_ms`).
//!
//! This node's own commits are still visible immediately, because callers compare a cached response with the last
//! acknowledged state. A write transaction clears the cache first.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Bytes;

use super::table::TableKey;

pub struct Heads {
    max_age: Duration,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    responses: HashMap<TableKey, (Instant, Bytes)>,
    /// When the cache was last emptied. The response to a request that was in flight then may be just as outdated.
    emptied: Option<Instant>,
}

impl Heads {
    /// A `max_age` of zero disables the cache.
    pub fn new(max_age: Duration) -> Self {
        Self { max_age, cache: Mutex::default() }
    }

    pub fn get(&self, table: &TableKey) -> Option<Bytes> {
        if self.max_age.is_zero() {
            return None;
        }
        let cache = self.lock();
        let (sent_at, response) = cache.responses.get(table)?;
        (sent_at.elapsed() <= self.max_age).then(|| response.clone())
    }

    /// Caches the response to a request that was sent at `sent_at`.
    pub fn keep(&self, table: TableKey, sent_at: Instant, response: &Bytes) {
        if self.max_age.is_zero() {
            return;
        }
        let mut cache = self.lock();
        if cache.emptied.is_some_and(|emptied| sent_at <= emptied) {
            return;
        }
        cache.responses.retain(|_, (sent_at, _)| sent_at.elapsed() <= self.max_age);
        cache.responses.insert(table, (sent_at, response.clone()));
    }

    pub fn forget(&self) {
        if !self.max_age.is_zero() {
            let mut cache = self.lock();
            *cache = Cache { responses: HashMap::new(), emptied: Some(Instant::now()) };
        }
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
