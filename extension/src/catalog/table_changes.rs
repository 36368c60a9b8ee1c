//! The changes that running utility statements have made to real tables, and that the lake does not have yet.
//!
//! PostgreSQL reads a table in the middle of ALTER TABLE, and triggers can use it before the statement has ended. Readers
//! and drains therefore consult this list. `ddl::lake_changes` applies the changes when the statement ends.

use std::cell::RefCell;

use pgrx::pg_sys;

use crate::pg::{handles::Rel, xact};

/// The storage options that ColdFront takes out of a statement.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// The table comes from a dump, so its Iceberg table exists already.
    pub has_cold_rows: bool,
    pub partition_by: Option<Vec<String>>,
    pub sort_by: Option<Vec<String>>,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Change {
    /// The table has become a real table.
    Created(Options),
    Options(Options),
    /// All rows are being copied to new storage, which will replace the file with this number.
    Rewritten(pg_sys::Oid),
    Truncated,
    /// The statement is about to drop this composite type, or this real table, which has no Iceberg table any more.
    Dropped,
    /// The statement works on the heap part alone.
    Detached,
    /// The statement rewrites only the heap part, because the lake can keep the values of its columns.
    Widened,
    /// A column gets a type that the lake stores differently, even if PostgreSQL keeps its values.
    Converted,
    /// The statement changes nothing but types, so the keys stay valid unless the rows are rewritten.
    Retyped,
    /// The lake has the earlier changes already, although their statement is still running.
    Mirrored,
    ColumnAdded(i16),
    /// The column, which had this name, was changed or dropped.
    ColumnAltered(i16, String),
    /// The relation is a new index, which may belong to a real table.
    IndexCreated,
    Other,
}

impl Change {
    pub fn affects_columns(&self) -> bool {
        matches!(self, Self::ColumnAdded(_) | Self::ColumnAltered(..))
    }
}

struct Noted {
    table: pg_sys::Oid,
    subxact: u32,
    change: Change,
}

thread_local! {
    static NOTED: RefCell<Vec<Noted>> = const { RefCell::new(Vec::new()) };
}

pub fn note(table: pg_sys::Oid, change: Change) {
    NOTED.with_borrow_mut(|all| all.push(Noted { table, subxact: xact::current_subxact(), change }));
}

/// Returns a position in the list for [`changed_since`].
pub fn position() -> usize {
    NOTED.with_borrow(Vec::len)
}

/// Returns a table that was changed after a position, and not by an enclosing statement before it.
pub fn changed_since(position: usize) -> Option<pg_sys::Oid> {
    NOTED.with_borrow(|all| {
        let (earlier, later) = all.split_at_checked(position)?;
        later.iter().map(|noted| noted.table).find(|table| earlier.iter().all(|noted| noted.table != *table))
    })
}

/// Returns the changes of a table that the lake lacks, in order.
pub fn of(table: pg_sys::Oid) -> Vec<Change> {
    NOTED.with_borrow(|all| {
        let last = all.iter().rposition(|noted| noted.table == table && noted.change == Change::Mirrored);
        let pending = all.iter().skip(last.map_or(0, |at| at + 1));
        pending.filter(|noted| noted.table == table).map(|noted| noted.change.clone()).collect()
    })
}

pub fn is_changing(table: pg_sys::Oid) -> bool {
    NOTED.with_borrow(|all| all.iter().any(|noted| noted.table == table))
}

/// Whether the heap part has all rows of the table, so that those in the lake no longer count.
pub fn is_lake_obsolete(table: Rel<'_>) -> bool {
    let (table, file) = (table.oid(), table.class().relfilenode);
    let changes = of(table);
    changes.iter().any(|change| match change {
        Change::Created(_) | Change::Truncated | Change::Detached => true,
        Change::Rewritten(former) => *former != file && !changes.contains(&Change::Widened),
        _ => false,
    })
}

/// Returns the name that a column still has in the lake, or `None` if it is new.
pub fn name_in_lake(changes: &[Change], attribute: i16, name: String) -> Option<String> {
    let first = changes.iter().find_map(|change| match change {
        Change::ColumnAdded(added) if *added == attribute => Some(None),
        Change::ColumnAltered(altered, former) if *altered == attribute => Some(Some(former.clone())),
        _ => None,
    });
    first.unwrap_or(Some(name))
}

/// Records that the last rewrite of a table copies only its heap part, as VACUUM FULL and CLUSTER do.
pub fn cancel_rewrite(table: pg_sys::Oid) {
    NOTED.with_borrow_mut(|all| {
        if let Some(last) =
            all.iter_mut().rfind(|last| last.table == table && matches!(last.change, Change::Rewritten(_)))
        {
            last.change = Change::Other;
        }
    });
}

pub fn forget(table: pg_sys::Oid) {
    NOTED.with_borrow_mut(|all| all.retain(|noted| noted.table != table));
}

/// Forgets the changes of an aborted subtransaction and its children. Zero stands for the whole transaction.
pub fn forget_from(subxact: u32) {
    NOTED.with_borrow_mut(|all| all.retain(|noted| noted.subxact < subxact));
}
