//! Removes what the extension has stored under the name of a dropped table, before another table can take that name.
//!
//! The object access hook calls this for every kind of drop. Event triggers would miss the end of a session, which drops
//! whatever depends on its temporary objects, and they can be turned off.

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_sys};

use crate::{
    catalog::{registry, table::Table},
    error::{Error, OrRaise},
    pg::{catalog, own_relations, privilege, syscache, tuples, xact},
};

/// The column `relation` of `coldfront.lifecycle_table`.
const RELATION: i16 = 3;

const NOTE_LIFECYCLE: &str = "SELECT coldfront._note_former_lifecycle($1, $2)";
const DELETE_LIFECYCLE: &str = include_str!("../../../sql/query/lifecycle_drop.sql");
const RETIRE_ENTRY: &str = "SELECT coldfront._retire_entry($1, $2)";

/// Whether a lifecycle may be stored under the name of a relation. This needs no SQL.
pub fn may_have_lifecycle(relation: pg_sys::Oid) -> bool {
    let Some(class) = syscache::class(relation).filter(|class| class.relpersistence as u8 != b't') else {
        return false;
    };
    match (class.relkind as u8, own_relations::oid("coldfront", "lifecycle_table")) {
        // A database that has not been updated has lifecycles, but has not bound them.
        (b'p', _) => registry::exists(),
        (b'r', table @ 1..) => {
            let index = own_relations::oid("coldfront", "lifecycle_table_relation");
            !tuples::matching((table.into(), index.into()), (RELATION, relation), None, |_| ()).is_empty()
        }
        _ => false,
    }
}

/// Deletes the lifecycle of a table that a statement drops, and notes it in case a migration creates the table again.
pub fn after_statement(relation: pg_sys::Oid) {
    if may_have_lifecycle(relation) {
        let note = has_function(c"_note_former_lifecycle").then_some(NOTE_LIFECYCLE);
        run(relation, note.into_iter().chain([DELETE_LIFECYCLE]));
    }
}

/// Handles a drop that cannot be refused, because the temporary schema would otherwise never be emptied.
pub fn after_cleanup(relation: pg_sys::Oid) {
    // Rewrites drop their transient tables in this way too.
    if syscache::class(relation)
        .is_none_or(|class| class.relpersistence as u8 == b't' || class.relrewrite.to_u32() != 0)
    {
        return;
    }
    let is_registered = Table::find_as(relation, b"rpv").is_some_and(|table| table.view() == relation);
    if is_registered || may_have_lifecycle(relation) {
        let retire = (is_registered && has_function(c"_retire_entry")).then_some(RETIRE_ENTRY);
        // PostgreSQL cleans up in a read-only transaction too.
        xact::as_writable(|| run(relation, [DELETE_LIFECYCLE].into_iter().chain(retire)));
    }
}

/// A database that has not been updated lacks some functions.
fn has_function(function: &std::ffi::CStr) -> bool {
    catalog::installed_function(function, &[pg_sys::TEXTOID; 2]).is_some()
}

/// Runs statements whose parameters are the schema and the name of a relation.
fn run(relation: pg_sys::Oid, mut statements: impl Iterator<Item = &'static str>) {
    let (schema, table) = catalog::schema_and_name(relation);
    let failed = |cause| format!("coldfront: could not remove the settings of table {schema}.{table}: {cause}");
    let names = [schema.as_str().into(), table.as_str().into()];
    let run = || statements.try_for_each(|statement| Spi::run_with_args(statement, &names));
    xact::with_snapshot(|| privilege::as_bootstrap_superuser(run))
        .map_err(|cause| Error::value(sqlstate::INTERNAL, failed(cause)))
        .or_raise();
}
