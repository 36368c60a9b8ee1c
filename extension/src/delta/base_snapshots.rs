//! Maintains `coldfront.delta_base`, which lists the Iceberg snapshots that the row positions in a delta refer to.
//!
//! A tombstone names a file and a position, which are valid in the snapshot in which its statement found the row: its
//! *base*. A reader of that snapshot, or of one that only appends to it, can trust the tombstones. Without the list,
//! [readers](super::read_check) would have to look them up in the files of each new snapshot.
//!
//! A base is committed no later than the changes that rely on it, and the drain of those changes deletes it. `None` stands for an
//! unknown snapshot. The table is missing until the extension is updated from release 0.2.0; no base is known then.

use std::cell::RefCell;

use coldfront_core::ident::TableRef;
use pgrx::pg_sys;

use super::{layout, search};
use crate::{
    catalog::embedded,
    engine::version::Version,
    error::Result,
    pg::{
        handles::{Field, OpenRel, RegisteredSnapshot, Rel, Snapshot, Visibility},
        own_relations,
        scans::{Key, KeyScan},
    },
};

/// Maximum number of bases per table; further ones are recorded as unknown. Even a statement that changes no row adds a
/// base.
const BASES_MAX: usize = 100;

/// Attribute numbers.
const TABLE: i16 = 1;
const SNAPSHOT_ID: i16 = 2;

/// A delta, the state of the lake that is read with it, and whether the reader may change rows.
type Read = (pg_sys::Oid, Version, bool);

thread_local! {
    /// The reads of this transaction that have passed their check, and the transactions that the last of them saw.
    static CHECKED: RefCell<(Visibility, Vec<Read>)> = RefCell::default();
}

/// Runs the [check](super::read_check) of a read, unless an earlier statement of the transaction has passed it with the same
/// bases. Only a commit shows other bases. In the embedded lake, the transaction's own are those of the state that it reads.
pub fn check_once(read: Read, snapshot: Snapshot<'_>, check: impl FnOnce() -> Result<()>) -> Result<()> {
    let visibility = snapshot.visibility();
    if CHECKED.with_borrow(|(seen, reads)| *seen == visibility && reads.contains(&read)) {
        return Ok(());
    }
    check()?;
    if embedded::is_used() {
        CHECKED.with_borrow_mut(|(seen, reads)| {
            reads.retain(|_| *seen == visibility);
            reads.push(read);
            *seen = visibility;
        });
    }
    Ok(())
}

/// Must be called when a transaction ends, and when a rollback or a drain may have removed a base that it has added.
pub fn forget_checks() {
    CHECKED.with_borrow_mut(|(_, reads)| reads.clear());
}

/// The bases of the changes that a snapshot sees.
pub fn seen_by(table: &TableRef, snapshot: Snapshot<'_>) -> Vec<Option<i64>> {
    let rows = with_relation(pg_sys::AccessShareLock, |relation| rows(relation, table, snapshot));
    rows.into_iter().flatten().map(|(base, _)| base).collect()
}

/// Records a base. The transaction holds the table's row lock, so no drain deletes a base that it finds here.
pub fn add(table: &TableRef, delta: pg_sys::Oid, base: Option<i64>) {
    with_relation(pg_sys::RowExclusiveLock, |relation| {
        let current = || rows(relation, table, Snapshot::including_own_changes());
        let known = current();
        // Changes without a base come from a dump or from release 0.2.0, unless both were committed just now.
        let has_unknown = known.is_empty() && search::has(delta, layout::is_change) && current().is_empty();
        let base = base.filter(|_| !has_unknown && known.len() < BASES_MAX);
        if known.iter().all(|(other, _)| *other != base) {
            relation.insert_row(&[Field::Text(&table.to_string()), base.map_or(Field::Null, Field::number)]);
        }
    });
}

/// Deletes the bases of a table whose delta is emptied or dropped.
pub fn clear(table: &TableRef) {
    forget_checks();
    with_relation(pg_sys::RowExclusiveLock, |relation| {
        let snapshot = RegisteredSnapshot::latest();
        for (_, at) in rows(relation, table, snapshot.get()) {
            relation.delete_row(at);
        }
    });
}

fn with_relation<T>(lock: u32, f: impl FnOnce(Rel<'_>) -> T) -> Option<T> {
    let oid = Some(own_relations::oid("coldfront", "delta_base")).filter(|oid| *oid != 0)?;
    Some(f(OpenRel::table(oid.into(), lock).get()))
}

fn rows(relation: Rel<'_>, table: &TableRef, snapshot: Snapshot<'_>) -> Vec<(Option<i64>, pg_sys::ItemPointerData)> {
    let index = own_relations::oid("coldfront", "delta_base_iceberg_table").into();
    KeyScan::untracked(relation, Some(index), snapshot, &[Key::text(TABLE, &table.to_string())])
        .collect(|row| (row.number(SNAPSHOT_ID), row.tid()))
}
