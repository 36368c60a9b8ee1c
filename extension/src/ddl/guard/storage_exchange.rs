//! Keeps other extensions from replacing the files of a table whose changes they cannot have seen.
//!
//! An online rewrite copies a table, applies the concurrent changes, and exchanges the files in `pg_class`. It learns of
//! the changes from logical decoding or from triggers, and the extension's writes can bypass both. No hook is certain to
//! see the exchange, but the table's cache entry must be invalidated. So each table that a transaction has invalidated is
//! compared with its former row in `pg_class` before the commit.

use std::{cell::RefCell, collections::BTreeSet};

use coldfront_core::sqlstate;
use pgrx::{pg_extern, pg_sys};

use crate::{
    catalog::{own_tables, real_tables, registry},
    ddl::affected_tables,
    error::Error,
    pg::{
        catalog,
        handles::{OpenRel, Snapshot},
        inval, syscache,
        tree::Tree,
        tuples, xact,
    },
    rollup,
};

/// The index of `pg_class` by OID.
const CLASS_INDEX: pg_sys::Oid = pg_sys::Oid::from_u32(2662);

thread_local! {
    /// The tables whose files the extension has exchanged itself.
    static ALLOWED: RefCell<BTreeSet<u32>> = const { RefCell::new(BTreeSet::new()) };
}

/// Lets the current transaction exchange the files of a table.
#[pg_extern]
fn _allow_exchange(table: pg_sys::Oid) {
    ALLOWED.with_borrow_mut(|all| all.insert(table.to_u32()));
}

/// Raises an error if another extension has given one of the protected tables other files in this transaction.
pub fn before_commit() {
    if !xact::has_id() {
        return;
    }
    // The invalidations of the last command have not been processed yet.
    xact::see_last_command();
    let (invalidated, allowed) = (inval::take_invalidated(), ALLOWED.take());
    if invalidated.is_empty() || !registry::exists() {
        return;
    }
    let mut tables = invalidated.difference(&allowed).map(|table| pg_sys::Oid::from(*table));
    if let Some(table) = tables.find(|table| was_exchanged(*table) && is_protected(*table)) {
        let name = catalog::qualified_name(table);
        Error::Refused {
            sqlstate: sqlstate::FEATURE_NOT_SUPPORTED,
            message: format!("coldfront: cannot let another extension replace the storage of {name}"),
            detail: Some("Logical decoding and triggers miss changes of this table, so those could be lost.".into()),
            hint: Some("Use VACUUM FULL, and exclude the table from online rewrites.".into()),
        }
        .raise();
    }
}

pub fn end_transaction() {
    inval::take_invalidated();
    ALLOWED.take();
}

/// Whether this transaction has given a table another file, in a way that PostgreSQL's own commands do not use.
fn was_exchanged(table: pg_sys::Oid) -> bool {
    let Some(class) = syscache::class(table).filter(|class| class.relkind as u8 == b'r') else { return false };
    let key = (pg_sys::Anum_pg_class_oid as i16, table);
    let files = tuples::matching((pg_sys::RelationRelationId, CLASS_INDEX), key, Some(Snapshot::any()), |row| {
        let is_multi = row.header.infomask & pg_sys::HEAP_XMAX_IS_MULTI != 0;
        let is_former = !xact::is_own(row.header.xmin) && !is_multi && xact::is_own(row.header.xmax);
        is_former.then(|| row.oid(pg_sys::Anum_pg_class_relfilenode as i16))
    });
    // A view that has become a table had no file.
    let has_changed = files.into_iter().flatten().any(|file| ![class.relfilenode, pg_sys::InvalidOid].contains(&file));
    // TRUNCATE, VACUUM FULL, CLUSTER and ALTER TABLE record the new file in the cache entry, for the sake of the WAL.
    let is_recorded = |opened: OpenRel| opened.get().read(|entry| entry.rd_firstRelfilelocatorSubid) != 0;
    has_changed && !OpenRel::without_lock(table).is_some_and(is_recorded)
}

/// Rows leave the heap part of a real table without being decoded, and a copy of it would include the cold rows.
fn is_protected(table: pg_sys::Oid) -> bool {
    own_tables::is_own(table) || real_tables::is_real_table(table) || rollup::published::is_withheld(table)
}

/// pg_repack copies all rows with a query and exchanges the storage, which would duplicate the cold rows.
pub fn refuse_repack(trigger: Tree<pg_sys::CreateTrigStmt>) {
    let repacked = affected_tables::owned(trigger.relation()).filter(|_| trigger.trigname() == "repack_trigger");
    if let Some(table) = repacked {
        let message = format!("coldfront: cannot use pg_repack on {}", catalog::qualified_name(table));
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            message,
            "Call coldfront.shrink_hot_tier() for a tiered table, or use VACUUM FULL, which does not rewrite the cold rows.",
        )
        .raise();
    }
}
