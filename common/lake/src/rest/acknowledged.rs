//! Tracks the newest state of each table that the catalog has acknowledged or returned.
//!
//! A catalog that loads tables from read replicas may return an older state for a while. A client would then miss rows
//! that it has written or read before, or base a commit on an outdated state. The table is therefore loaded again until
//! the catalog has caught up.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff};
use serde::Deserialize;

use crate::net::doubling;

/// The longest plausible replica lag. A catalog that returns an older state for longer has been restored to it.
const LAG_MAX: Duration = Duration::from_secs(600);
/// The limit for a new table is short, because another client may just as well have dropped it.
const LAG_OF_NEW_MAX: Duration = Duration::from_secs(2);
/// How long one load waits for the catalog to catch up.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// The pause between two attempts, which doubles each time up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

type TableKey = (String, String);

fn key(namespace: &[String], name: &str) -> TableKey {
    (namespace.join("."), name.to_owned())
}

#[derive(Default)]
pub struct Acknowledged(Mutex<HashMap<TableKey, State>>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    uuid: Option<String>,
    sequence_number: i64,
    /// When this state was recorded.
    at: Instant,
    is_new: bool,
}

/// The fields of a table's metadata that order its states.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct TableVersion {
    pub table_uuid: Option<String>,
    pub last_sequence_number: i64,
}

impl TableVersion {
    pub fn uuid(&self) -> Option<&str> {
        self.table_uuid.as_deref()
    }

    /// Extracts the version from the response to loading a table.
    pub fn read(response: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Response {
            metadata: TableVersion,
        }
        serde_json::from_slice::<Response>(response).ok().map(|response| response.metadata)
    }
}

impl From<&TableVersion> for State {
    fn from(shown: &TableVersion) -> Self {
        let (uuid, sequence_number) = (shown.table_uuid.clone(), shown.last_sequence_number);
        Self { uuid, sequence_number, at: Instant::now(), is_new: false }
    }
}

impl Acknowledged {
    /// Records a commit that the catalog applied. `version` has default values for what the commit left unchanged.
    pub fn applied(&self, namespace: &[String], name: &str, version: TableVersion, is_new: bool) {
        let (mut known, key) = (self.lock(), key(namespace, name));
        let before = known.get(&key).filter(|_| !is_new);
        let state = State {
            uuid: version.table_uuid.or(before.and_then(|state| state.uuid.clone())),
            sequence_number: version.last_sequence_number.max(before.map_or(0, |state| state.sequence_number)),
            at: Instant::now(),
            is_new,
        };
        known.insert(key, state);
    }

    /// Records that a table was dropped.
    pub fn dropped(&self, namespace: &[String], name: &str) {
        self.lock().remove(&key(namespace, name));
    }

    /// Returns true if a newer state than `shown` is known, and otherwise records `shown`. `None` means that the
    /// catalog did not find the table.
    pub fn is_newer_than(&self, shown: Option<&TableVersion>, namespace: &[String], name: &str) -> bool {
        let mut known = self.lock();
        let Some(state) = known.get_mut(&key(namespace, name)) else {
            if let Some(shown) = shown {
                known.insert(key(namespace, name), shown.into());
            }
            return false;
        };
        let Some(shown) = shown else { return state.is_new && state.at.elapsed() < LAG_OF_NEW_MAX };
        let is_same = state.uuid.is_none() || shown.table_uuid.is_none() || state.uuid == shown.table_uuid;
        match shown.last_sequence_number.cmp(&state.sequence_number) {
            Ordering::Equal if is_same => state.uuid.clone_from(&shown.table_uuid),
            Ordering::Less if is_same && state.at.elapsed() < LAG_MAX => return true,
            _ => *state = shown.into(),
        }
        false
    }

    /// Returns the sequence number of a table's newest known state, or zero.
    pub fn sequence_number(&self, namespace: &str, name: &str) -> i64 {
        self.lock().get(&(namespace.to_owned(), name.to_owned())).map_or(0, |state| state.sequence_number)
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<TableKey, State>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The backoff of a client that waits for the catalog to catch up.
pub struct CatchingUp {
    began: Instant,
    pauses: ExponentialBackoff,
}

impl Default for CatchingUp {
    fn default() -> Self {
        Self { began: Instant::now(), pauses: doubling(PAUSE, PAUSE_MAX).build() }
    }
}

impl CatchingUp {
    /// Pauses before the next attempt. Returns false if the time is up.
    pub async fn wait(&mut self) -> bool {
        let Some(pause) = self.pauses.next().filter(|pause| self.began.elapsed() + *pause <= WAIT_MAX) else {
            return false;
        };
        tokio::time::sleep(pause).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(uuid: &str, last_sequence_number: i64) -> TableVersion {
        TableVersion { table_uuid: Some(uuid.into()), last_sequence_number }
    }

    #[test]
    fn only_an_older_state_of_the_same_table_is_refused() {
        let known = Acknowledged::default();
        let is_behind = |shown: Option<&TableVersion>| known.is_newer_than(shown, &["n".into()], "t");
        assert!(!is_behind(Some(&shown("u", 1))) && !is_behind(None), "nothing was acknowledged");
        known.applied(&["n".into()], "t", shown("u", 4), false);
        assert!(is_behind(Some(&shown("u", 3))));
        assert!(!is_behind(Some(&shown("u", 4))) && !is_behind(Some(&shown("u", 9))));
        assert!(is_behind(Some(&shown("u", 8))), "a later one was shown");
        assert!(!is_behind(Some(&shown("v", 1))), "it was recreated");
        assert!(!is_behind(None), "it was dropped");
        known.applied(&["n".into()], "t", shown("new", 0), true);
        assert!(is_behind(None), "it was just created");
        known.dropped(&["n".into()], "t");
        assert!(!is_behind(None) && !is_behind(Some(&shown("u", 1))));
    }
}
