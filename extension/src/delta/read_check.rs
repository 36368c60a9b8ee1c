//! Verifies, before a scan returns its first row, that a delta fits the state of the lake that the scan has opened.
//!
//! A tombstone names its row by file and position, and other Iceberg writers know nothing of it. Suppose that a user
//! deletes a row, and Spark compacts its file before the next drain. The tombstone matches nothing in the new file, so
//! the deleted row would reappear. The scan raises an error instead.
//!
//! The positions are valid if the scan reads the snapshot in which they were found ([`base_snapshots`]), or one that
//! only appends to it. Only otherwise are they looked up in the files ([`conflicts`]).
//!
//! A statement can run a lookup for each row, and add a tombstone after each. Those are found in the state that has been
//! checked, so a transaction repeats the check only if that state has changed, or if it may see others' new tombstones.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::{frame::Scope, ident::TableRef};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::{base_snapshots, conflicts, heap_part, overlay::Source, search};
use crate::{
    catalog::table::Table,
    engine::{session, transaction::OwnState, version::Version},
    error::Result,
    pg::{
        catalog,
        handles::{OpenRel, RegisteredSnapshot, Snapshot, Visibility},
        process, xact,
    },
    txn::joint,
};

/// A state of the lake.
type State = (Version, Option<OwnState>);

/// A check that has found no conflict.
struct Passed {
    delta: pg_sys::Oid,
    state: State,
    /// The transactions whose changes it has seen, or `None` if it has seen all, and no more can follow.
    visibility: Option<Visibility>,
    subxact: u32,
}

thread_local! {
    /// For each delta, the state in which its changes were last looked up, and the numbers of those that were found.
    static VERIFIED: RefCell<HashMap<pg_sys::Oid, (State, RoaringTreemap)>> = RefCell::default();
    /// The last such check of each delta in this transaction.
    static PASSED: RefCell<Vec<Passed>> = const { RefCell::new(Vec::new()) };
}

/// Forgets the checks of an aborted subtransaction and its children, which may have had locks or removed tombstones. Zero
/// stands for the whole transaction. Cannot fail.
pub fn forget_from(subxact: u32) {
    PASSED.with_borrow_mut(|all| all.retain(|passed| passed.subxact < subxact));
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
    /// Set if the scan reads the transaction's own writes to the lake, which have no snapshot id yet.
    own_state: Option<OwnState>,
    /// The scan reads only the first of those writes.
    is_earlier: bool,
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
        let own_state =
            session::with(|s| s.txn.own_state(table)).filter(|_| version == Version::Head && scope == Scope::Write);
        Self {
            table: table.clone(),
            foreign_table,
            delta,
            version,
            writes,
            may_have_changes,
            own_state,
            is_earlier: false,
        }
    }

    /// Checks the state between two writes of the transaction. The later one may have drained the changes that the scan sees.
    pub fn of_earlier_state(self) -> Self {
        Self { is_earlier: true, ..self }
    }

    /// The table, if the engine has to record which of its snapshots the query reads.
    pub fn tracked(&self) -> Option<TableRef> {
        let is_needed = self.writes || self.may_have_changes;
        (is_needed && self.version == Version::Head && (self.own_state.is_none() || self.is_earlier))
            .then(|| self.table.clone())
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
            && !self.has_passed(read, snapshot)
            && (self.is_earlier || !self.extends(read, base_snapshots::seen_by(&self.table, snapshot))?)
        {
            self.refuse_conflicts(read, snapshot)?;
            self.note_passed(read, snapshot)?;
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

    fn has_passed(&self, read: Version, snapshot: Snapshot<'_>) -> bool {
        let applies = |passed: &Passed| {
            (passed.delta, passed.state) == (self.delta, (read, self.own_state))
                && passed.visibility.is_none_or(|visibility| visibility == snapshot.visibility())
        };
        PASSED.with_borrow(|all| all.iter().any(applies))
    }

    fn note_passed(&self, read: Version, snapshot: Snapshot<'_>) -> Result<()> {
        // On a busy server, each snapshot sees other transactions than the last one.
        let is_final = self.own_state.is_some()
            && !self.is_earlier
            && !process::is_in_parallel_mode()
            && self.excludes_writers()
            && xact::with_newest_snapshot(|newest| self.count_conflicts(read, newest))? == 0;
        let (state, visibility) = ((read, self.own_state), (!is_final).then(|| snapshot.visibility()));
        PASSED.with_borrow_mut(|all| {
            all.retain(|passed| passed.delta != self.delta);
            all.push(Passed { delta: self.delta, state, visibility, subxact: xact::current_subxact() });
        });
        Ok(())
    }

    /// Whether the transaction has the lock of a drain, or one on the table that no UPDATE or DELETE can share.
    fn excludes_writers(&self) -> bool {
        let has_drained = session::with(|s| s.txn.drains().iter().any(|drain| drain.relation == self.delta.to_u32()));
        let table = || heap_part::of_delta(self.delta).and_then(OpenRel::without_lock);
        has_drained
            || session::with(|s| s.txn.shared_tables().contains(&self.table))
            || table().is_some_and(|table| table.get().is_locked(pg_sys::ShareLock))
    }

    fn count_conflicts(&self, read: Version, snapshot: Snapshot<'_>) -> Result<u64> {
        if !conflicts::are_possible(self.delta, snapshot) {
            return Ok(0);
        }
        let (state, cached) = ((read, self.own_state), VERIFIED.with_borrow_mut(|all| all.remove(&self.delta)));
        let mut verified = cached.filter(|(known, _)| *known == state).map(|(_, numbers)| numbers).unwrap_or_default();
        let source = Source { version: read, overlay: None }.of(&self.table.to_string());
        let scope = if self.own_state.is_some() { Scope::Write } else { Scope::Read(0) };
        let conflicts = conflicts::find(self.delta, snapshot, &source, scope, &mut verified)?;
        VERIFIED.with_borrow_mut(|all| all.insert(self.delta, (state, verified)));
        Ok(conflicts.len())
    }

    fn refuse_conflicts(&self, read: Version, snapshot: Snapshot<'_>) -> Result<()> {
        match self.count_conflicts(read, snapshot)? {
            0 => Ok(()),
            // With several servers, the only undrained changes are those of this transaction.
            _ if session::with(|s| s.txn.shared_tables().contains(&self.table)) => {
                Err(joint::serialization_failure("This transaction has changed some of them too."))
            }
            count => Err(conflicts::error(&catalog::cold_table(self.foreign_table).relation, count)),
        }
    }
}
