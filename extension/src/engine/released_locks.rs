//! Keeps a transaction from reading a table whose columns have changed while the transaction held no lock on it.
//!
//! At REPEATABLE READ and SERIALIZABLE, the engine keeps the columns that a table had when it was first read, and resolves
//! names against them. The lock on the table normally keeps them valid, but a rollback to a savepoint releases the locks
//! that were taken since. Another transaction could then drop a column and add one of the same name.

use coldfront_core::{ident::TableRef, sqlstate};

use super::transaction::Transaction;
use crate::{
    catalog::registry,
    error::{Error, Result},
    pg::{catalog, handles::Snapshot, xact},
};

impl Transaction {
    /// Fails with 40001 if the engine may know the table with other columns than PostgreSQL. The table is locked.
    pub fn refuse_changed_columns(&mut self, table: &TableRef) -> Result<()> {
        let Some(verified) = self.verified_since_rollback.as_mut().filter(|_| xact::has_transaction_snapshot()) else {
            return Ok(());
        };
        if verified.contains(table) {
            return Ok(());
        }
        let reference = table.to_string();
        let Some(entry) = registry::entry(|entry| entry.iceberg_table == reference) else { return Ok(()) };
        let is_missed = |writer| !xact::is_own(writer) && Snapshot::of_transaction(|it| it.misses(writer));
        if catalog::writers_of_columns(entry.cold()).any(is_missed) {
            let message = format!("coldfront: another transaction has changed the columns of {}", entry.relation());
            return Err(Error::refused(sqlstate::SERIALIZATION_FAILURE, message, "Retry the transaction."));
        }
        verified.push(table.clone());
        Ok(())
    }
}
