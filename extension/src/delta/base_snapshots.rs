//! Maintains `coldfront.delta_base`, which lists the Iceberg snapshots that the row positions in a delta refer to.
//!
//! A tombstone names a file and a position, which are valid in the snapshot in which its statement found the row: its
//! *base*. A reader of that snapshot, or of one that only appends to it, can trust the tombstones. Without the list,
//! [readers](super::read_check) would have to look them up in the files of each new snapshot.
//!
//! A base is committed no later than the changes that rely on it, and the drain of those changes deletes it. `None` stands for an
//! unknown snapshot. The table is missing until the extension is updated from release 0.2.0; no base is known then.

use coldfront_core::ident::TableRef;
use pgrx::{IntoDatum, pg_sys};

use super::{layout, search};
use crate::pg::{own_relations, predicate};

/// Maximum number of bases per table; further ones are recorded as unknown. Even a statement that changes no row adds a
/// base.
const BASES_MAX: usize = 100;

/// The bases of the changes that a snapshot sees.
///
/// # Safety
/// `snapshot` is registered.
pub unsafe fn seen_by(table: &TableRef, snapshot: pg_sys::Snapshot) -> Vec<Option<i64>> {
    // SAFETY: the relation is open and the snapshot registered.
    let rows = with_relation(pg_sys::AccessShareLock, |relation| unsafe { rows(relation, table, snapshot) });
    rows.into_iter().flatten().map(|(base, _)| base).collect()
}

/// Records a base. The transaction holds the table's row lock, so no drain deletes a base that it finds here.
pub fn add(table: &TableRef, delta: pg_sys::Oid, base: Option<i64>) {
    // SAFETY: the relation is open, and both arrays have an entry of the right type for each of its columns.
    with_relation(pg_sys::RowExclusiveLock, |relation| unsafe {
        let current = || rows(relation, table, &raw mut pg_sys::SnapshotSelfData);
        let known = current();
        // Changes without a base come from a dump or from release 0.2.0, unless both were committed just now.
        let has_unknown = known.is_empty() && search::has(delta, layout::is_change) && current().is_empty();
        let base = base.filter(|_| !has_unknown && known.len() < BASES_MAX);
        if known.iter().all(|(other, _)| *other != base) {
            let values = [table.to_string().into_datum(), base.into_datum()];
            let mut nulls = values.map(|value| value.is_none());
            let mut values = values.map(|value| value.unwrap_or(pg_sys::Datum::null()));
            let tuple = pg_sys::heap_form_tuple((*relation).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
            pg_sys::CatalogTupleInsert(relation, tuple);
        }
    });
}

/// Deletes the bases of a table whose delta is emptied or dropped.
pub fn clear(table: &TableRef) {
    // SAFETY: the relation is open and the snapshot registered while they are used; the ctids come from the scan.
    with_relation(pg_sys::RowExclusiveLock, |relation| unsafe {
        let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        for (_, mut at) in rows(relation, table, snapshot) {
            pg_sys::CatalogTupleDelete(relation, &raw mut at);
        }
        pg_sys::UnregisterSnapshot(snapshot);
    });
}

fn with_relation<T>(lock: u32, f: impl FnOnce(pg_sys::Relation) -> T) -> Option<T> {
    let oid = Some(own_relations::oid("coldfront", "delta_base")).filter(|oid| *oid != 0)?;
    // SAFETY: the relation is closed here, or by PostgreSQL after an error.
    unsafe {
        let relation = pg_sys::table_open(oid.into(), lock as i32);
        let result = f(relation);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        Some(result)
    }
}

/// # Safety
/// `relation` is `coldfront.delta_base` and open; `snapshot` is registered or static.
unsafe fn rows(
    relation: pg_sys::Relation,
    table: &TableRef,
    snapshot: pg_sys::Snapshot,
) -> Vec<(Option<i64>, pg_sys::ItemPointerData)> {
    let name = table.to_string().into_datum().unwrap_or(pg_sys::Datum::null());
    let index = own_relations::oid("coldfront", "delta_base_iceberg_table");
    let mut found = Vec::new();
    // SAFETY: the key outlives the scan, and the relation has a text column and a bigint column.
    unsafe {
        let mut key: pg_sys::ScanKeyData = std::mem::zeroed();
        pg_sys::ScanKeyInit(&raw mut key, 1, pg_sys::BTEqualStrategyNumber as u16, pg_sys::F_TEXTEQ.into(), name);
        let scan =
            pg_sys::systable_beginscan(relation, index.into(), true, predicate::untracked(snapshot), 1, &raw mut key);
        while let Some(tuple) = predicate::next_tuple(scan, snapshot) {
            let (mut values, mut nulls) = ([pg_sys::Datum::null(); 2], [true; 2]);
            pg_sys::heap_deform_tuple(tuple, (*relation).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
            found.push(((!nulls[1]).then(|| values[1].value() as i64), (*tuple).t_self));
        }
        pg_sys::systable_endscan(scan);
    }
    found
}
