//! Which queries were found to have no row, and in which state of their table; so that they are not asked again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use arrow_array::cast::AsArray;
use coldfront_core::ident::TableRef;
use coldfront_core::quote;

use super::SessionConnection;
use crate::duckdb::Error;
use crate::gateway::STATE;

/// Most queries that are remembered: some for each tiered table.
const QUERIES_MAX: usize = 1000;

/// The state in which a query had no row, by its text.
#[derive(Default)]
pub struct AbsentRows(Mutex<HashMap<String, String>>);

impl SessionConnection {
    /// Whether `sql` has a row. It reads `table` alone, in a transaction that has not changed it.
    pub fn has_row(&mut self, table: &TableRef, sql: &str) -> Result<bool, Error> {
        let state = self.state(table)?;
        if state.is_some() && self.instance.absent.lock().get(sql) == state.as_ref() {
            return Ok(false);
        }
        let mut rows = self.stream(sql)?;
        while let Some(chunk) = rows.next_chunk()? {
            if chunk.num_rows() > 0 {
                return Ok(true);
            }
        }
        if let Some(state) = state {
            let mut absent = self.instance.absent.lock();
            if absent.len() >= QUERIES_MAX {
                absent.clear();
            }
            absent.insert(sql.to_owned(), state);
        }
        Ok(false)
    }

    /// The snapshot that the transaction reads as a table's newest. It is the second word of the state.
    pub fn current_snapshot(&mut self, table: &TableRef) -> Result<Option<i64>, Error> {
        Ok(self.state(table)?.and_then(|state| state.split(' ').nth(1)?.parse().ok()).filter(|id| *id != -1))
    }

    /// The state of a table that the transaction reads, as the gateway names it.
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

impl AbsentRows {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
