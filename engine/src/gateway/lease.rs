//! A private catalog endpoint for one raw SQL statement.
//!
//! DuckDB's requests do not say which transaction they belong to, so each raw statement attaches its own endpoint. That
//! endpoint shows tables with the transaction's uncommitted changes, and captures every change instead of sending it.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::http::Method;
use bytes::Bytes;
use coldfront_core::ident::TableRef;
use iceberg::spec::TableMetadata;
use serde_json::Value;

use super::Registration;
use super::registry::Entry;

/// Separates the number of a lease from the name of the endpoint or catalog that it stands for.
pub const MARK: char = '~';

/// The parts of the catalog that the statement must not look up. `None` and `false` stand for those that do not exist.
#[derive(Default)]
pub struct View {
    pub tables: HashMap<TableRef, Option<Arc<TableMetadata>>>,
    pub namespaces: HashMap<String, bool>,
    pub metadata_files: HashMap<TableRef, String>,
}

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

/// A request that is sent unchanged when the transaction commits.
pub struct CatalogChange {
    pub method: Method,
    pub path: String,
    pub body: Bytes,
    pub effect: Effect,
}

/// How a [`CatalogChange`] affects later statements of the transaction.
pub enum Effect {
    Namespace { name: String, exists: bool },
    Rename { from: TableRef, to: TableRef },
    None,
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
        format!("{name}{MARK}{}", self.number)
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

/// Removes the number of a lease after each occurrence of `name` in a message.
pub fn without_numbers(text: &str, name: &str) -> String {
    let marked = format!("{name}{MARK}");
    let mut parts = text.split(&marked);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| text + name + part.trim_start_matches(|c: char| c.is_ascii_digit()))
}
