//! Keeps a transaction from reading a table whose columns have changed while the transaction held no lock on it.
//!
//! At REPEATABLE READ and SERIALIZABLE, the engine keeps the columns that a table had when it was first read, and resolves
//! names against them. The lock on the table normally keeps them valid, but a rollback to a savepoint releases the locks
//! that were taken since. Another transaction could then drop a column and add one of the same name.

use coldfront_core::{ident::TableRef, sqlstate};

use super::transaction::{KnownColumns, Transaction};
use crate::{
    catalog::registry,
    error::{Error, Result},
    pg::{catalog, handles::Snapshot, xact},
};

impl Transaction {
    /// Fails with 40001 if the engine may know the table with other columns than PostgreSQL. The table is locked.
    pub fn refuse_changed_columns(&mut self, table: &TableRef) -> Result<()> {
        let known = self.known_columns.iter_mut().find(|known| known.table == *table);
        if !xact::has_transaction_snapshot() || known.as_ref().is_some_and(|known| !known.may_be_outdated) {
            return Ok(());
        }
        let reference = table.to_string();
        let Some(entry) = registry::entry(|entry| entry.iceberg_table == reference) else { return Ok(()) };
        let is_missed = |writer: &_| !xact::is_own(*writer) && Snapshot::of_transaction(|it| it.misses(*writer));
        let writers: Vec<_> = catalog::writers_of_columns(entry.cold()).filter(is_missed).collect();
        match known {
            None => self.known_columns.push(KnownColumns { table: table.clone(), writers, may_be_outdated: false }),
            Some(known) if writers.iter().all(|writer| known.writers.contains(writer)) => known.may_be_outdated = false,
            Some(_) => {
                let message = format!("coldfront: another transaction has changed the columns of {}", entry.relation());
                return Err(Error::refused(sqlstate::SERIALIZATION_FAILURE, message, "Retry the transaction."));
            }
        }
        Ok(())
    }
}
