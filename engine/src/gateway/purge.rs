//! Tracks the tables whose files are purged when they are dropped. DuckDB can set that only for a whole attachment, so
//! the gateway sets it for each table.

use std::sync::{Arc, Mutex, PoisonError};

use super::table::{TableKey, key};

/// The tables that running drops must purge.
#[derive(Default)]
pub struct Purges(Arc<Mutex<Vec<TableKey>>>);

impl Purges {
    /// Marks the tables for purging until the returned guard is dropped.
    pub fn begin(&self, tables: Vec<TableKey>) -> Purging {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(tables.iter().cloned());
        Purging { all: self.0.clone(), tables }
    }

    pub fn has(&self, namespace: &[String], name: &str) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&key(namespace, name))
    }
}

/// See [`Purges::begin`].
pub struct Purging {
    all: Arc<Mutex<Vec<TableKey>>>,
    tables: Vec<TableKey>,
}

impl Drop for Purging {
    fn drop(&mut self) {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        for table in &self.tables {
            if let Some(at) = all.iter().position(|known| known == table) {
                all.swap_remove(at);
            }
        }
    }
}
