//! Caches which queries returned no rows, so that they are not run again until their table changes.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use arrow_array::cast::AsArray;
use coldfront_core::ident::TableRef;
use coldfront_core::quote;

use super::SessionConnection;
use crate::duckdb::Error;
use crate::gateway::STATE;

/// The capacity of the cache. Each tiered table needs a few entries.
const QUERIES_MAX: usize = 1000;

/// Maps the text of a query to the table state in which its result was empty.
#[derive(Default)]
pub struct EmptyResultCache(Mutex<HashMap<String, String>>);

impl SessionConnection {
    /// Returns true if `sql` returns a row. It must read only `table`, which the transaction must not have modified.
    pub fn has_row(&mut self, table: &TableRef, sql: &str) -> Result<bool, Error> {
        let state = self.state(table)?;
        if state.is_some() && self.instance.empty_results.lock().get(sql) == state.as_ref() {
            return Ok(false);
        }
        let mut rows = self.stream(sql)?;
        while let Some(chunk) = rows.next_chunk()? {
            if chunk.num_rows() > 0 {
                return Ok(true);
            }
        }
        if let Some(state) = state {
            let mut empty_results = self.instance.empty_results.lock();
            if empty_results.len() >= QUERIES_MAX {
                empty_results.clear();
            }
            empty_results.insert(sql.to_owned(), state);
        }
        Ok(false)
    }

    /// Returns the table's current snapshot as seen by this transaction. It is the second word of the state string.
    pub fn current_snapshot(&mut self, table: &TableRef) -> Result<Option<i64>, Error> {
        Ok(self.state(table)?.and_then(|state| state.split(' ').nth(1)?.parse().ok()).filter(|id| *id != -1))
    }

    /// Returns the gateway's identifier for the table state that this transaction reads.
    fn state(&mut self, table: &TableRef) -> Result<Option<String>, Error> {
        let (table, key) = (quote::literal(&table.to_string()), quote::literal(STATE));
        let sql = format!("SELECT value FROM iceberg_table_properties({table}) WHERE key = {key}");
        let mut rows = self.stream(&sql)?;
        let mut state = None;
        while let Some(chunk) = rows.next_chunk()? {
            if chunk.num_rows() > 0 {
                state = Some(chunk.column(0).as_string::<i32>().value(0).to_owned());
            }
        }
        Ok(state)
    }
}

impl EmptyResultCache {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
