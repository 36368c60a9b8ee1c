//! Validates keys and constraints of real tables in the cases where PostgreSQL has seen only the heap part.

use pgrx::pg_sys;

use crate::{
    catalog::{table::Table, table_changes::Change},
    ddl::{call::call, create_table::new_tables::is_new, restore_session},
    delta,
    engine::{session, transaction::Write},
    error::{Error, OrRaise},
    pg::{catalog, locks, privilege, syscache, xact},
    table::{
        self,
        validation::duplicates::{self, find_violation},
    },
};

pub(super) const CHECK_INDEX: &str = "SELECT coldfront._check_index($1::pg_catalog.regclass)";

/// Returns the indexes of a table that the caller has locked.
pub(super) fn indexes(table: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    catalog::with_relation(table, pg_sys::NoLock, |opened| opened.indexes())
}

/// Whether a locked table has an index whose build has failed. A change of type can make it valid.
pub fn has_invalid_index(table: pg_sys::Oid) -> bool {
    indexes(table)
        .into_iter()
        .any(|index| syscache::read(index, |row: &pg_sys::FormData_pg_index| row.indisvalid) != Some(true))
}

/// Validates all indexes and foreign keys of a table whose cold rows were replaced.
pub fn check_keys(table: pg_sys::Oid) {
    indexes(table)
        .into_iter()
        .for_each(|index| check_index(table, index, "coldfront: the restored rows would violate"));
    table::validation::check_foreign_keys(table).or_raise();
}

/// Whether two rows of a table have the same key in one of its indexes.
pub fn has_duplicates(table: pg_sys::Oid, index: pg_sys::Oid) -> bool {
    let query = indexes(table).contains(&index).then(|| call::<String>(index, CHECK_INDEX, &[])).flatten();
    query.is_some_and(|query| find_violation(table, &query).is_some())
}

/// The build of an index has seen the heap part only.
pub(super) fn check_index(table: pg_sys::Oid, index: pg_sys::Oid, problem: &str) {
    let query = call::<String>(index, CHECK_INDEX, &[]);
    let Some(foreign_table) = Table::foreign_table_of(table).filter(|_| !is_being_restored(table)) else {
        return;
    };
    let cold = catalog::cold_table(foreign_table).table;
    let is_undrained = is_new(table)
        && session::with(|s| {
            s.txn.dirty().iter().all(|it| it.table != cold || it.write == Write::Unseen) && s.txn.drains().is_empty()
        });
    if delta::of(foreign_table).is_none_or(|delta| is_undrained && !delta::bulk::has_written(delta)) {
        return;
    }
    let is_concurrent = catalog::with_relation(table, pg_sys::NoLock, |table| {
        catalog::with_relation(index, pg_sys::AccessShareLock, |index| {
            // An earlier release may have accepted the index of a dump.
            if !restore_session::is_restoring() {
                table::validation::index_rows::check(table, index).or_raise();
            }
            !index.index_form().is_ready && index.read(|entry| entry.rd_createSubid) != 0
        })
    });
    // The key hashes of stubs change with the set of key columns, so the holders of row locks must have ended.
    if let Some(query) = query {
        locks::rows_xact(&cold.to_string(), true);
        duplicates::reject(table, index, &query, problem).or_raise();
    } else if is_concurrent && let Some(query) = duplicates::concurrent_query(index).or_raise() {
        // The last scan repeats this, but its failure leaves an invalid index that rejects further duplicates.
        duplicates::reject(table, index, &query, problem).or_raise();
        call::<bool>(foreign_table, "SELECT coldfront._lock_changes($2, $1)", &[cold.to_string().into()]);
    }
}

/// Validates the domains and CHECK constraints of widened columns, for which PostgreSQL has seen only the heap part.
pub(super) fn check_widened(table: pg_sys::Oid, changes: &[Change], check_domains: Option<String>) {
    let altered = changes.iter().filter_map(|change| match change {
        Change::ColumnAltered(column, _) => Some(*column),
        _ => None,
    });
    xact::see_last_command();
    if let Some(query) = check_domains {
        find_violation(table, &query);
    }
    let query = call::<String>(table, "SELECT coldfront._check_columns($1, $2)", &[altered.collect::<Vec<_>>().into()]);
    if let Some(name) = query.and_then(|query| find_violation(table, &query)) {
        let relation = catalog::schema_and_name(table).1;
        Error::value(
            "23514",
            format!("check constraint \"{name}\" of relation \"{relation}\" is violated by some row"),
        )
        .raise();
    }
}

/// Whether a restore that has loaded the registry, or has yet to, is running this statement. It may have no access to the
/// lake, and the original has enforced the table's keys. A dump also grants privileges last, so the owner, who validates
/// keys, may not be able to use the table's schema yet.
pub fn is_being_restored(table: pg_sys::Oid) -> bool {
    restore_session::is_restoring()
        && (Table::foreign_table_of(table).is_none()
            || !privilege::may_use_schema_of(table, catalog::owner(table))
            || call(table, "SELECT coldfront._is_being_restored(NULL) WHERE $1 IS NOT NULL", &[]) == Some(true))
}
