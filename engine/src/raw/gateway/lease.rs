//! A private catalog endpoint for one raw SQL statement.
//!
//! DuckDB's requests do not say which transaction they belong to, so each raw statement attaches its own endpoint. That
//! endpoint shows tables with the transaction's uncommitted changes, and captures every change instead of sending it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coldfront_core::ident::{LEASE_MARK, TableRef};
use serde_json::Value;

use super::Registration;
use super::registry::Entry;
use crate::catalog::change::{CatalogChange, View};

/// A request of DuckDB that changes the catalog.
pub enum Captured {
    /// The catalog has staged a new table, which a later commit creates.
    Staged {
        table: TableRef,
        metadata: Value,
    },
    Commit {
        table: TableRef,
        requirements: Vec<Value>,
        updates: Vec<Value>,
    },
    Drop(TableRef),
    Catalog(CatalogChange),
}

pub(super) struct State {
    pub view: View,
    captured: Mutex<Vec<Captured>>,
}

impl State {
    pub fn captured(&self) -> MutexGuard<'_, Vec<Captured>> {
        self.captured.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The open leases of one lake.
#[derive(Default)]
pub(super) struct Leases {
    next: AtomicU64,
    open: Mutex<HashMap<u64, Arc<State>>>,
}

impl Leases {
    pub fn get(&self, number: &str) -> Option<Arc<State>> {
        self.lock().get(&number.parse().ok()?).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Arc<State>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dropping a lease closes its endpoint.
pub struct Lease {
    entry: Arc<Entry>,
    number: u64,
    state: Arc<State>,
}

impl Lease {
    pub fn new(lake: &Registration, view: View) -> Self {
        let (entry, state) = (lake.entry.clone(), Arc::new(State { view, captured: Mutex::default() }));
        let number = entry.leases.next.fetch_add(1, Ordering::Relaxed);
        entry.leases.lock().insert(number, state.clone());
        Self { entry, number, state }
    }

    /// Appends the lease's number to the lake's endpoint or to a name.
    pub fn numbered(&self, name: &str) -> String {
        format!("{name}{LEASE_MARK}{}", self.number)
    }

    pub fn take_captured(&self) -> Vec<Captured> {
        std::mem::take(&mut self.state.captured())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.entry.leases.lock().remove(&self.number);
    }
}
