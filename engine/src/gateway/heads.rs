//! What the catalog told lately of tables, for reads that may be a little older than the catalog (`coldfront.head_refresh_ms`).
//!
//! A commit of this node counts at once all the same: whoever takes an answer from here looks whether it is behind what is known
//! by then. And a transaction that writes begins with what the catalog tells it anew.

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
    answers: HashMap<TableKey, (Instant, Bytes)>,
    /// When the cache was last emptied. The response to a request that was in flight then may be just as outdated.
    emptied: Option<Instant>,
}

impl Heads {
    /// Zero keeps nothing.
    pub fn new(max_age: Duration) -> Self {
        Self { max_age, cache: Mutex::default() }
    }

    pub fn get(&self, table: &TableKey) -> Option<Bytes> {
        if self.max_age.is_zero() {
            return None;
        }
        let cache = self.lock();
        let (asked, answer) = cache.answers.get(table)?;
        (asked.elapsed() <= self.max_age).then(|| answer.clone())
    }

    /// Keeps an answer to a question that was asked at `asked`.
    pub fn keep(&self, table: TableKey, asked: Instant, answer: &Bytes) {
        if self.max_age.is_zero() {
            return;
        }
        let mut cache = self.lock();
        if cache.emptied.is_some_and(|emptied| asked <= emptied) {
            return;
        }
        cache.answers.retain(|_, (asked, _)| asked.elapsed() <= self.max_age);
        cache.answers.insert(table, (asked, answer.clone()));
    }

    pub fn forget(&self) {
        if !self.max_age.is_zero() {
            let mut cache = self.lock();
            *cache = Cache { answers: HashMap::new(), emptied: Some(Instant::now()) };
        }
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
