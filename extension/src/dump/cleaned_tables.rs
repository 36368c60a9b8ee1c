//! Removes the parts of tables that `pg_restore --clean` has dropped alone.
//!
//! The foreign table, the delta and the Iceberg table stay at first, because the dump may refer to them. They go as soon as
//! a later statement shows that it does not.

use pgrx::pg_sys::{self, ObjectType as Kind};

use crate::{
    catalog::{installation, registry},
    ddl::{call::call, dependencies, drops, restore_session},
    pg::{catalog, tree::Tree, xact},
};

/// The kinds of objects on which a column can depend.
const USED_BY_COLUMNS: [Kind::Type; 4] =
    [Kind::OBJECT_TYPE, Kind::OBJECT_DOMAIN, Kind::OBJECT_COLLATION, Kind::OBJECT_EXTENSION];

/// Follows the creation of a heap table, which may have taken the place of a real table.
pub(super) fn make_way_for(table: pg_sys::Oid) {
    if restore_session::is_restoring() {
        let (schema, name) = catalog::schema_and_name(table);
        remove(table, |entry| entry.has_name(&schema, &name));
    }
}

/// Precedes the DROP of one object by an administrator's restore. A remaining foreign table would make that statement fail
/// if a column uses the object. A dump that has the foreign table drops it earlier, so this dump does not refer to it.
pub(super) fn release(drop: Tree<pg_sys::DropStmt>) {
    if !USED_BY_COLUMNS.contains(&drop.remove_type()) || xact::is_read_only() {
        return;
    }
    let Some(object) = drops::find(drop, 0).flatten() else { return };
    for dependent in dependencies::dropped_with(&[object], true) {
        let table = dependent.id;
        if dependent.class == pg_sys::RelationRelationId
            && catalog::relation_kind(table) == b'f'
            && catalog::is_cold_schema(table)
        {
            let (_, name) = catalog::schema_and_name(table);
            remove(table, |entry| entry.foreign_name == name);
        }
    }
}

/// Does nothing if the table of the entry still exists. `subject` is the relation that an error names.
fn remove(subject: pg_sys::Oid, matches: impl Fn(&registry::Entry) -> bool) {
    xact::with_snapshot(|| {
        if let Some(entry) = registry::entry(&matches)
            && installation::check_version().is_ok()
        {
            let query = "SELECT coldfront._forget_cleaned_table($2::pg_catalog.name, $3::pg_catalog.name), $1";
            call::<()>(subject, query, &[entry.schema.as_str().into(), entry.table.as_str().into()]);
            xact::see_last_command();
        }
    });
}
