//! Keeps a transaction from publishing only its first half.
//!
//! TRUNCATE, ALTER TABLE and a rollback change the lake directly, while later statements of their transaction write to
//! the delta. Without a drain, time travel and other engines would see the state in between.

use pgrx::pg_sys;

use super::{drain, epochs};
use crate::{
    catalog::table::Table,
    engine::{session, transaction::Write},
    error::Result,
    pg::{catalog, handles::OpenRel, xact},
};

/// Drains, before COMMIT, the tables that the transaction has changed in both ways. Then completes the
/// changes of write paths.
pub fn drain_after_ddl() -> Result<()> {
    let written = session::try_with(|s| (!s.txn.dirty().is_empty()).then(|| s.txn.delta_writes().to_vec()));
    for (delta, _) in written.flatten().unwrap_or_default() {
        xact::see_last_command();
        xact::with_snapshot(|| changed_table(delta).map(|table| drain::run_at_commit(table, delta)).transpose())?;
    }
    epochs::begin_epochs()
}

/// Returns the foreign table of a delta that needs the drain. The delta may have been dropped since it was written.
fn changed_table(delta: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let foreign_table = catalog::relation_oid("coldfront_cold", &catalog::schema_and_name(delta).1).into();
    let table = Table::of(foreign_table)?.iceberg();
    let has_changed_rows =
        session::with(|s| s.txn.dirty().iter().any(|d| d.table == table && d.write != Write::Unseen));
    (has_changed_rows && excludes_writers(foreign_table)).then_some(foreign_table)
}

/// Whether this transaction holds an EXCLUSIVE or stronger lock on a relation.
fn excludes_writers(relation: pg_sys::Oid) -> bool {
    OpenRel::open(relation, pg_sys::AccessShareLock).get().is_locked(pg_sys::ExclusiveLock)
}
