//! Verifies, before a scan returns its first row, that a delta fits the state of the lake that the scan has opened.
//!
//! A tombstone names its row by file and position, and other Iceberg writers know nothing of it. Suppose that a user
//! deletes a row, and Spark compacts its file before the next drain. The tombstone matches nothing in the new file, so
//! the deleted row would reappear. The scan raises an error instead.
//!
//! The positions are valid if the scan reads the snapshot in which they were found ([`base_snapshots`]), or one that
//! only appends to it. Only otherwise are they looked up in the files ([`conflicts`]).

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::{frame::Scope, ident::TableRef};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::{base_snapshots, conflicts, overlay::Source, search};
use crate::{
    catalog::table::Table,
    engine::{session, version::Version},
    error::Result,
    pg::{
        catalog,
        handles::{RegisteredSnapshot, Snapshot},
    },
    txn::joint,
};

thread_local! {
    /// For each delta, the state in which its changes were last looked up, and the numbers of those that were found.
    static VERIFIED: RefCell<HashMap<pg_sys::Oid, (Version, RoaringTreemap)>> = RefCell::default();
}

/// Returns the numbers of the changes that would fail a read of a state of the table.
pub fn conflicts_in(delta: pg_sys::Oid, table: &TableRef, version: Version) -> Result<RoaringTreemap> {
    let (snapshot, source) = (RegisteredSnapshot::latest(), Source { version, overlay: None }.of(&table.to_string()));
    conflicts::find(delta, snapshot.get(), &source, Scope::Read(0), &mut RoaringTreemap::new())
}

/// The check of one table. It is created before the query is sent, and run once the stream is open.
pub struct ReadCheck {
    table: TableRef,
    foreign_table: pg_sys::Oid,
    delta: pg_sys::Oid,
    version: Version,
    /// The statement may change or lock the rows that it finds.
    writes: bool,
    may_have_changes: bool,
    /// The scan reads the transaction's own writes to the lake, which have no snapshot id yet.
    reads_uncommitted: bool,
}

impl ReadCheck {
    pub fn new(
        table: &TableRef,
        foreign_table: pg_sys::Oid,
        delta: pg_sys::Oid,
        version: Version,
        scope: Scope,
        writes: bool,
    ) -> Self {
        let may_have_changes = catalog::with_relation(delta, pg_sys::AccessShareLock, search::may_have_changes);
        // On the path `lake`, no change outlasts its transaction.
        let writes = writes && Table::of(foreign_table).is_none_or(|table| table.is_on_path_wal);
        let reads_uncommitted =
            version == Version::Head && scope == Scope::Write && session::with(|s| s.txn.changes_of(table)) > 0;
        Self { table: table.clone(), foreign_table, delta, version, writes, may_have_changes, reads_uncommitted }
    }

    /// The table, if the engine has to record which of its snapshots the query reads.
    pub fn tracked(&self) -> Option<TableRef> {
        let is_needed = self.writes || self.may_have_changes;
        (is_needed && self.version == Version::Head && !self.reads_uncommitted).then(|| self.table.clone())
    }

    /// Runs the check with the scan's MVCC snapshot.
    ///
    /// # Errors
    /// 55000 if the delta does not fit the lake; 40001 if a retry may succeed.
    pub fn run(&self, snapshot: Snapshot<'_>) -> Result<()> {
        let read = match self.tracked() {
            Some(table) => Version::of_snapshot(session::with(|s| s.served_snapshot(&table))?),
            None => self.version,
        };
        Table::of(self.foreign_table).iter().try_for_each(Table::require_real_table)?;
        if self.may_have_changes
            && !self.extends(read, base_snapshots::seen_by(&self.table, snapshot))?
            && conflicts::are_possible(self.delta, snapshot)
        {
            self.refuse_conflicts(read, snapshot)?;
        }
        match read {
            Version::At(id) if self.writes => base_snapshots::add(&self.table, self.delta, Some(id)),
            Version::Head if self.writes => base_snapshots::add(&self.table, self.delta, None),
            _ => {}
        }
        Ok(())
    }

    /// Whether the state that is read is known to have all rows of these bases at the same positions.
    fn extends(&self, read: Version, bases: Vec<Option<i64>>) -> Result<bool> {
        let bases = bases.into_iter().collect::<Option<Vec<i64>>>().filter(|bases| !bases.is_empty());
        let (Version::At(id), Some(mut bases)) = (read, bases) else { return Ok(false) };
        bases.retain(|base| *base != id);
        if bases.is_empty() {
            return Ok(true);
        }
        let ancestors = session::with(|s| s.snapshot_stats(&self.table, id))?.appended_to;
        Ok(bases.iter().all(|base| ancestors.contains(base)))
    }

    fn refuse_conflicts(&self, read: Version, snapshot: Snapshot<'_>) -> Result<()> {
        let cached = VERIFIED.with_borrow_mut(|all| all.remove(&self.delta));
        let cached = cached.filter(|(version, _)| *version == read && !self.reads_uncommitted);
        let mut verified = cached.map(|(_, numbers)| numbers).unwrap_or_default();
        let source = Source { version: read, overlay: None }.of(&self.table.to_string());
        let scope = if self.reads_uncommitted { Scope::Write } else { Scope::Read(0) };
        let conflicts = conflicts::find(self.delta, snapshot, &source, scope, &mut verified)?;
        VERIFIED.with_borrow_mut(|all| all.insert(self.delta, (read, verified)));
        match conflicts.len() {
            0 => Ok(()),
            // With several servers, the only undrained changes are those of this transaction.
            _ if session::with(|s| s.txn.shared_tables().contains(&self.table)) => {
                Err(joint::serialization_failure("This transaction has changed some of them too."))
            }
            count => Err(conflicts::error(&catalog::cold_table(self.foreign_table).relation, count)),
        }
    }
}
