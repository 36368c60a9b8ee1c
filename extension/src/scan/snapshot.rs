//! Decides which Iceberg snapshot a scan reads. [`choose`] is the rule.
//!
//! A scan opens only when its first row is needed, which can be long after its statement began. If it simply read the
//! newest state, a cursor would see later commits, and the two sides of a self-join could see different rows. The
//! version therefore follows from the statement's PostgreSQL snapshot, and all scans of one executor share it. A scan
//! for rows to change is the exception: it needs the latest version, because its changes will be applied to that one.

use coldfront_core::{ident::TableRef, sqlstate};

use super::{
    node::{ScanNode, ScanTable},
    shared,
};
use crate::{
    catalog::embedded,
    engine::{session, version::Version},
    error::{Error, Result},
    pg::xact,
    txn::joint,
};

/// How a scan relates to the changes that its transaction makes in the lake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The scan runs outside of the engine's write transaction. It sees [`ScanTable::visible_writes`].
    Isolated,
    /// The scan reads committed data.
    Committed,
    /// The scan finds rows to change or lock, or must see the first `changes` statements that changed the table.
    Uncommitted { changes: u32 },
}

impl Access {
    /// Whether the scan runs in the engine's write transaction.
    pub fn uses_write_scope(self) -> bool {
        match self {
            Self::Isolated => false,
            Self::Committed => xact::uses_transaction_snapshot(),
            Self::Uncommitted { .. } => true,
        }
    }
}

/// The version in which a scan reads one table.
#[derive(Clone, Copy)]
pub struct Choice {
    pub version: Version,
    /// No earlier scan has fixed the version. It is recorded once the stream is open.
    pub is_new: bool,
}

/// Chooses the version of a table that matches the statement's snapshot.
pub fn choose(node: &ScanNode, table: &ScanTable, access: Access) -> Result<Choice> {
    let name = &table.name;
    let fixed = |version| Ok(Choice { version, is_new: false });
    if table.visible_writes.is_some() {
        require_head(node, name)?;
        return fixed(Version::Head);
    }
    if let Access::Uncommitted { changes } = access {
        require_current(node, name, changes)?;
        return fixed(Version::Head);
    }
    if xact::uses_transaction_snapshot() && session::with(|s| s.txn.changes_of(name)) > 0 {
        // The transaction changed the table after the statement began, for example between two fetches of a cursor.
        return match shared::chosen(node.executor(), name)? {
            Some(version) if version != Version::Head => fixed(version),
            earlier => Ok(Choice { version: before_own_changes(node, name)?, is_new: earlier.is_none() }),
        };
    }
    if embedded::is_used() {
        joint::refuse_unreadable(name, node.snapshot())?;
        let seen = embedded::read(name, node.snapshot())?;
        if seen.is_none() && embedded::newest(name)?.is_some() {
            // The table was created or tiered after the snapshot.
            return fixed(Version::Empty);
        }
        // The request names the metadata file that the snapshot sees, so the head of that file is the right version.
        return fixed(Version::Head);
    }
    if let Some(version) = shared::chosen(node.executor(), name)? {
        return fixed(version);
    }
    Ok(Choice { version: node.visible_version(name)?, is_new: true })
}

/// Fails unless the latest state of the engine's write transaction is the one that the statement should see.
pub fn require_current(node: &ScanNode, table: &TableRef, changes: u32) -> Result<()> {
    if session::with(|s| s.txn.changes_of(table)) != changes {
        return Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "coldfront: cannot read cold rows because the transaction changed the table after this statement began",
            "Read the rows into a temporary table first, or use the write path wal.",
        ));
    }
    require_head(node, table)
}

/// Fails if the transaction's snapshot does not see the state on which its changes are based.
fn require_head(node: &ScanNode, table: &TableRef) -> Result<()> {
    if xact::uses_transaction_snapshot() && node.visible_version(table)? != Version::Head {
        return Err(joint::serialization_failure("This transaction can modify only the latest version of the table."));
    }
    Ok(())
}

/// Returns the version that a table had before the transaction, which holds its write lock, changed it.
fn before_own_changes(node: &ScanNode, table: &TableRef) -> Result<Version> {
    session::ensure_connected()?;
    let head = session::with(|s| match s.txn.head_of(table) {
        Some(head) => Ok(head),
        None => s.table_stats(table, true).map(|stats| stats.snapshot),
    })?;
    Ok(match node.visible_version(table)? {
        Version::Head => Version::of_snapshot(head),
        older => older,
    })
}

/// Returns the version to name in the SQL. At REPEATABLE READ and SERIALIZABLE, a scan outside of the engine's write
/// transaction must name the snapshot that the transaction read first. The embedded catalog follows PostgreSQL's
/// snapshot anyway.
pub fn pinned(table: &ScanTable, version: Version, access: Access) -> Version {
    let is_needed = access == Access::Isolated && xact::uses_transaction_snapshot() && !embedded::is_used();
    match version {
        Version::Head if is_needed && table.visible_writes.is_none() => {
            session::with(|s| s.txn.head_of(&table.name)).map_or(version, Version::of_snapshot)
        }
        _ => version,
    }
}

/// Returns a serialization failure to replace `error` if the version has expired or is too old for the engine.
pub fn expired(table: &TableRef, version: Version, error: &Error) -> Option<Error> {
    let Version::At(id) = version else { return None };
    let is_removed = || session::with(|s| s.has_snapshot(table, id)).is_ok_and(|has| !has);
    (error.sqlstate() == sqlstate::SNAPSHOT_TOO_OLD || is_removed())
        .then(|| joint::serialization_failure(&format!("Snapshot {id} of table {table} was removed or is too old.")))
}
