//! Caches what the active snapshot shows of each table, for as long as that snapshot stays the same.

use std::collections::HashMap;

use pgrx::pg_sys;

use crate::pg::handles::{Snapshot, Visibility};

/// Tells apart the snapshots of one transaction.
type SnapshotKey = Option<(Visibility, u32)>;

/// The owner replaces the cache when a transaction ends or a subtransaction aborts.
pub struct PerSnapshot<T>(HashMap<pg_sys::Oid, (SnapshotKey, T)>);

impl<T> Default for PerSnapshot<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T> PerSnapshot<T> {
    pub fn get(&mut self, table: pg_sys::Oid) -> Option<&mut T> {
        self.0.get_mut(&table).filter(|(key, _)| *key == active_key()).map(|(_, value)| value)
    }

    pub fn set(&mut self, table: pg_sys::Oid, value: T) {
        self.0.insert(table, (active_key(), value));
    }
}

fn active_key() -> SnapshotKey {
    Snapshot::with_active(|active| active.map(|snapshot| (snapshot.visibility(), snapshot.command())))
}
