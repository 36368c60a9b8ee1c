//! Chooses the state of a table in which an index is read. The rules are those of [`crate::scan::snapshot`], to whose scans
//! the rare cases are left.

use coldfront_core::{
    frame::Source,
    index::{Definition, Target},
};

use crate::{
    catalog::{embedded, table_uuid},
    delta::{bulk::View, stale_snapshot},
    engine::{indexes, session, table_source, transaction::OwnState, version::Version},
    error::Result,
    gucs,
    pg::{handles::Snapshot, xact},
    scan::shared,
    table::lake::Lake,
    txn::joint,
};

pub struct State {
    pub source: Option<Source>,
    pub version: Version,
    /// If the table is read in the engine's write transaction, the number of statements that have changed it.
    pub own_changes: Option<u32>,
    pub own_state: Option<OwnState>,
    /// A query that only reads can still get this state after the transaction's next write.
    pub outlasts_writes: bool,
    pub staged: Vec<u64>,
    /// The scans to which the version has yet to be announced.
    group: Option<usize>,
}

impl State {
    /// `group` identifies scans that have [joined](shared::join) each other, and must read the same version. The
    /// snapshot must be the active one.
    pub fn choose(lake: &Lake, snapshot: Snapshot<'_>, view: &View, group: Option<usize>) -> Result<Option<Self>> {
        let (table, is_isolated) = (&lake.cold.table, xact::uses_transaction_snapshot());
        let mut state = Self {
            source: None,
            version: Version::Head,
            own_changes: None,
            own_state: None,
            outlasts_writes: true,
            staged: view.inputs(),
            group: None,
        };
        stale_snapshot::refuse_later_snapshot(lake.foreign_table, snapshot)?;
        indexes::connect()?;
        session::with(|s| s.txn.refuse_changed_columns(table))?;
        let changes = lake.own_changes();
        if changes > 0 || session::with(|s| s.txn.has_created(table)) {
            let is_current = session::with(|s| s.txn.changes_seen(table, snapshot.command(), view.lake_writes))
                == changes
                && (!is_isolated || joint::version(table, snapshot)? == Version::Head);
            let source = table_source::source(table, is_isolated.then_some(snapshot))?;
            let own_state = session::with(|s| s.txn.own_state(table));
            let is_named = |writes| session::with(|s| s.txn.sees_state_after(table, writes, snapshot.command()));
            state.outlasts_writes = view.lake_writes.is_some_and(is_named);
            return Ok(is_current.then_some(Self { source, own_changes: Some(changes), own_state, ..state }));
        }
        state.source = table_source::source(table, Some(snapshot))?;
        if embedded::is_used() {
            joint::refuse_unreadable(table, snapshot)?;
            return Ok(state.source.is_some().then_some(state));
        }
        // A transaction snapshot makes one group of all scans.
        let group = group.or(is_isolated.then_some(0));
        let chosen = group.map(|group| shared::chosen(group, table)).transpose()?.flatten();
        let head = session::with(|s| s.txn.head_of(table)).filter(|_| is_isolated).map(Version::of_snapshot);
        state.group = group.filter(|_| chosen.is_none());
        state.version = match (chosen.map_or_else(|| joint::version(table, snapshot), Ok)?, head) {
            (Version::Head, Some(head)) => head,
            // Only the engine knows which snapshot the other scans have read.
            (Version::Head, None) if chosen.is_some() => return Ok(None),
            (version, _) => version,
        };
        Ok((state.version != Version::Empty).then_some(state))
    }

    /// Whether the transaction has changed the table since it chose a state with its own changes. Their number would not tell,
    /// because a rollback to a savepoint lowers it.
    pub fn is_overtaken(&self, lake: &Lake) -> bool {
        self.own_changes.is_some() && self.own_state != session::with(|s| s.txn.own_state(&lake.cold.table))
    }

    pub fn target(&self, lake: &Lake, index: &Definition) -> Target {
        Target {
            table: lake.cold.table.clone(),
            uuid: table_uuid::uuid(&lake.cold.table),
            source: self.source.clone(),
            is_in_write: self.own_changes.is_some(),
            staged: self.staged.clone(),
            index: index.clone(),
            size_mb: gucs::indexes::size_mb(),
        }
    }

    /// Makes later requests and scans read the version that the first request has read. The snapshot is that of
    /// [`Self::choose`].
    pub fn pin(&mut self, lake: &Lake, read: Version, snapshot: Snapshot<'_>) -> Result<()> {
        let table = &lake.cold.table;
        if self.own_changes.is_some() {
            return Ok(());
        }
        if xact::uses_transaction_snapshot() && session::with(|s| s.txn.head_of(table)).is_none() {
            session::with(|s| s.note_head(table, read))?;
        }
        if !embedded::is_used() {
            joint::refuse_unreadable(table, snapshot)?;
            self.version = read;
            self.group.take().into_iter().for_each(|group| shared::choose(group, table, read));
        }
        Ok(())
    }
}
