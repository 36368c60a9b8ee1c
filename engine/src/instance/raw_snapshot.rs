//! Finds the snapshot that DuckDB's own Iceberg reader uses in a transaction.

use arrow_array::cast::AsArray;
use coldfront_core::ident::TableRef;
use coldfront_core::quote;

use super::SessionConnection;
use crate::duckdb::Error;
use crate::gateway::STATE;

impl SessionConnection {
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
