//! ALTER TYPE … RENAME VALUE of an enum that cold columns use. PostgreSQL stores a value as an OID, but the lake stores its
//! label, so the cold rows that have it are read under the old label and written under the new one.
//!
//! The writes go directly to the lake, so no trigger, constraint or subscriber notices them. See `sql/table/enum_labels.sql`.

use std::ffi::CStr;

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use crate::{
    catalog::{
        installation, registry, table,
        table_changes::{self, Change},
    },
    ddl::{alter_type, call::call, create_table::new_tables::is_new, lake_changes::indexes},
    delta::{count_heap_part, stale_snapshot},
    engine::session,
    error::{Error, OrRaise, rewrite_notice},
    mesh,
    pg::{catalog, locks, privilege, syscache, tree::Tree, xact},
    txn,
};

/// A real table, and its columns that hold the enum.
struct Table {
    oid: pg_sys::Oid,
    entry: table::Table,
    plain_columns: Vec<String>,
    nested_columns: Vec<String>,
}

/// Rewrites the cold rows for a statement that is about to run.
pub fn prepare(statement: Tree<pg_sys::AlterEnumStmt>) {
    let Some(old) = statement.old_val().filter(|_| !xact::is_read_only() && registry::exists()) else { return };
    let (enumeration, new) = (alter_type::named_type(statement.type_name()), statement.new_val());
    let is_owner = privilege::owns(pg_sys::TypeRelationId, enumeration, privilege::current_user());
    if !is_owner || syscache::read(enumeration, |ty: &pg_sys::FormData_pg_type| ty.typtype as u8) != Some(b'e') {
        return;
    }
    // The known tables come first, as for ALTER TABLE. The lock on the type waits for those that are being created.
    lock_tables(enumeration);
    locks::type_xact(enumeration, true);
    let tables = lock_tables(enumeration);
    if tables.is_empty() {
        return;
    }
    let rename = |from: &CStr, to: &CStr| {
        // SAFETY: the type is an enum, and the function validates both labels.
        unsafe { pg_sys::RenameEnumLabel(enumeration, from.as_ptr(), to.as_ptr()) };
        xact::see_last_command();
    };
    // This reports a missing or duplicate label before the lake changes.
    rename(old, new);
    rename(new, old);
    let label = old.to_string_lossy();
    for table in tables.iter().filter(|table| !is_new(table.oid)) {
        rewrite_notice::for_label(&table.entry.relation(), &label);
    }
    tables.iter().for_each(|table| xact::with_snapshot(|| table.take_rows(&label)));
    rename(old, new);
    tables.iter().for_each(|table| xact::with_snapshot(|| table.return_rows()));
    // PostgreSQL makes the lasting change, with its event triggers and hooks.
    rename(new, old);
}

/// Locks and returns the tables that use an enum. Their columns can change until they are locked.
fn lock_tables(enumeration: pg_sys::Oid) -> Vec<Table> {
    let mut locked = Vec::new();
    loop {
        let tables = xact::with_snapshot(|| tables_using(enumeration));
        let Some(table) = tables.iter().find(|table| !locked.contains(&table.oid)) else { return tables };
        let (entry, lake_table) = (&table.entry, table.entry.iceberg());
        [entry.view(), table.oid, entry.cold()].into_iter().for_each(locks::relation_xact);
        locks::rows_xact(&entry.iceberg_table, true);
        txn::lock_to_change(&lake_table, &entry.relation()).or_raise();
        locked.push(table.oid);
    }
}

fn tables_using(enumeration: pg_sys::Oid) -> Vec<Table> {
    let mut tables = Vec::<Table>::new();
    for alter_type::Column { entry, name, is_nested } in alter_type::current_columns_of(enumeration) {
        installation::check_version().or_raise();
        // The other servers of a mesh have types of their own, which would keep the old label.
        let Some(oid) = table::Table::real_table_of(entry.cold()).filter(|_| !mesh::is_member()) else {
            Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!(
                    "coldfront: cannot rename the enum value, because column {}.{name} stores its label in a read-only or \
                     shared Iceberg table",
                    entry.relation()
                ),
                "Add the new name with ALTER TYPE … ADD VALUE, and UPDATE the rows.",
            )
            .raise();
        };
        if tables.last().is_none_or(|table| table.oid != oid) {
            tables.push(Table { oid, entry, plain_columns: Vec::new(), nested_columns: Vec::new() });
        }
        let table = tables.last_mut().expect("the columns of a table are adjacent");
        if is_nested { &mut table.nested_columns } else { &mut table.plain_columns }.push(name);
    }
    tables
}

impl Table {
    fn take_rows(&self, label: &str) {
        for relation in [self.oid, self.entry.cold()] {
            // Deferred triggers need no cold row, so only an open cursor is refused.
            catalog::with_relation(relation, pg_sys::NoLock, |opened| {
                if opened.read(|entry| entry.rd_refcnt) > 1 {
                    opened.check_not_in_use(c"rename an enum value of");
                }
            });
        }
        stale_snapshot::refuse_stale_lake(self.entry.cold()).or_raise();
        // Drains leave the heap part of a changing table alone, and its rows need no change.
        table_changes::note(self.oid, Change::Other);
        let arguments = [self.plain_columns.clone().into(), self.nested_columns.clone().into(), label.into()];
        let query = "SELECT coldfront._take_labeled_rows($1::pg_catalog.regclass, $2, $3, $4)";
        call::<()>(self.oid, query, &arguments);
    }

    fn return_rows(&self) {
        call::<()>(self.oid, "SELECT coldfront._return_labeled_rows($1::pg_catalog.regclass)", &[]);
        count_heap_part(self.oid);
        indexes::note_rewrite(self.oid);
        if !is_new(self.oid) {
            let lake_table = self.entry.iceberg();
            let has_changed = session::with(|s| s.txn.changes_of(&lake_table) > 0);
            call::<()>(
                self.oid,
                "SELECT coldfront._outdate_labels($1::pg_catalog.regclass, $2)",
                &[has_changed.into()],
            );
        }
    }
}
