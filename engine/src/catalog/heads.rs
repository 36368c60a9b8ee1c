//! Caches table metadata for reads that may be slightly stale (`coldfront.head_refresh_ms`), and keeps the entries of
//! tables in use fresh, so that those reads make no request.
//!
//! This node's own commits are still visible immediately, because callers compare a cached response with the last
//! acknowledged state. A write transaction clears the cache first.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use axum::body::Bytes;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::TableId;

use super::table::TableKey;
use super::{LakeCatalog, client};

/// The maximum age with `coldfront.topology = 'single-node'`, where there are no other writers to learn about.
pub const NEVER_EXPIRES: Duration = Duration::MAX;
/// A table is refreshed for this long after its last read, plus the maximum age.
const IN_USE: Duration = Duration::from_secs(60);
/// The minimum pause after a refresh has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two looks at an empty cache.
const IDLE_TICK: Duration = Duration::from_millis(100);

pub struct Heads {
    max_age: Duration,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    slots: HashMap<TableKey, Slot>,
    /// When the cache was last emptied. The response to a request that was in flight then may be just as outdated.
    emptied: Option<Instant>,
}

struct Slot {
    response: Bytes,
    sent_at: Instant,
    read_at: Instant,
    /// The earliest time for a refresh, or `None` while one is running.
    retry_at: Option<Instant>,
}

impl Cache {
    fn is_valid(&self, sent_at: Instant) -> bool {
        self.emptied.is_none_or(|emptied| sent_at > emptied)
    }
}

impl Heads {
    /// A `max_age` of zero disables the cache.
    pub fn new(max_age: Duration) -> Self {
        Self { max_age, cache: Mutex::default() }
    }

    pub fn is_enabled(&self) -> bool {
        !self.max_age.is_zero()
    }

    pub fn get(&self, table: &TableKey) -> Option<Bytes> {
        let mut cache = self.is_enabled().then(|| self.lock())?;
        let slot = cache.slots.get_mut(table)?;
        slot.read_at = Instant::now();
        let (sent_at, response) = (slot.sent_at, slot.response.clone());
        (cache.is_valid(sent_at) && sent_at.elapsed() <= self.max_age).then_some(response)
    }

    /// Caches the response to a request that was sent at `sent_at`, unless a later request was answered first.
    pub fn keep(&self, table: TableKey, sent_at: Instant, response: &Bytes) {
        if !self.is_enabled() {
            return;
        }
        let mut cache = self.lock();
        let new = || Slot { response: Bytes::new(), sent_at, read_at: sent_at, retry_at: Some(sent_at) };
        let slot = cache.slots.entry(table).or_insert_with(new);
        if slot.sent_at <= sent_at {
            (slot.sent_at, slot.response) = (sent_at, response.clone());
        }
    }

    /// Invalidates all entries. They stay in the cache, so that their tables are still refreshed.
    pub fn forget(&self) {
        if self.is_enabled() {
            let mut cache = self.lock();
            cache.emptied = Some(Instant::now());
            if self.max_age == NEVER_EXPIRES {
                cache.slots.clear();
            }
        }
    }

    /// Drops the tables that are not in use, and starts a refresh of those that have reached half their maximum age.
    fn take_due(&self) -> Vec<(TableKey, Bytes)> {
        let (mut cache, now) = (self.lock(), Instant::now());
        cache.slots.retain(|_, slot| slot.read_at.elapsed() <= IN_USE + self.max_age);
        let is_due =
            |slot: &Slot| slot.sent_at.elapsed() >= self.max_age / 2 && slot.retry_at.is_some_and(|at| at <= now);
        let due = cache.slots.iter_mut().filter(|(_, slot)| is_due(slot));
        due.map(|(table, slot)| {
            slot.retry_at = None;
            (table.clone(), slot.response.clone())
        })
        .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Refreshes the cache of a lake until the lake is dropped.
pub async fn keep_fresh(lake: Weak<LakeCatalog>) {
    while let Some(entry) =
        lake.upgrade().filter(|entry| entry.heads.is_enabled() && entry.heads.max_age != NEVER_EXPIRES)
    {
        for (table, known) in entry.heads.take_due() {
            tokio::spawn(refresh(entry.clone(), table, known));
        }
        let shortest = if entry.heads.lock().slots.is_empty() { IDLE_TICK } else { Duration::from_millis(1) };
        let tick = (entry.heads.max_age / 8).max(shortest);
        drop(entry);
        tokio::time::sleep(tick).await;
    }
}

/// A failure only lets the entry expire. The next read then makes the request itself, and reports the error.
async fn refresh(entry: Arc<LakeCatalog>, table: TableKey, known: Bytes) {
    let outcome = client::reload(&entry, &TableId::new(&table.0, &table.1), known).await;
    let mut cache = entry.heads.lock();
    if let Err(LakeError::NotFound { .. }) = outcome {
        cache.slots.remove(&table);
    } else if let Some(slot) = cache.slots.get_mut(&table) {
        slot.retry_at = Some(Instant::now() + if outcome.is_ok() { Duration::ZERO } else { RETRY_DELAY });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> TableKey {
        ("n".into(), "t".into())
    }

    fn ago(seconds: u64) -> Instant {
        Instant::now() - Duration::from_secs(seconds)
    }

    #[test]
    fn an_older_response_replaces_nothing() {
        let heads = Heads::new(Duration::from_secs(600));
        heads.keep(table(), ago(1), &"new".into());
        heads.keep(table(), ago(2), &"old".into());
        assert_eq!(heads.get(&table()), Some("new".into()));
        let in_flight = Instant::now();
        heads.forget();
        heads.keep(table(), in_flight, &"in flight".into());
        assert_eq!(heads.get(&table()), None);
    }

    #[test]
    fn only_tables_in_use_are_refreshed_and_only_once() {
        let heads = Heads::new(Duration::from_secs(10));
        for (name, age) in [("young", 0), ("due", 6), ("unused", 80)] {
            heads.keep(("n".into(), name.into()), ago(age), &name.into());
        }
        assert_eq!(heads.take_due(), [(("n".into(), "due".into()), "due".into())]);
        assert_eq!(heads.take_due(), []);
    }
}
