//! Keeps ordinary roles, and the work that the extension does for them, from taking the name of a table that a restore has dropped alone.
//!
//! The registry identifies a table by its name, so the owner of the next relation with that name would get its cold rows.

use coldfront_core::{quote, sqlstate};
use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::registry,
    ddl::guard,
    error::Error,
    pg::{
        catalog,
        handles::Snapshot,
        inval, privilege,
        switch::{self, Switch},
        syscache, tuples, xact,
    },
};

const OID: i16 = pg_sys::Anum_pg_class_oid as i16;
const NAME: i16 = pg_sys::Anum_pg_class_relname as i16;
const SCHEMA: i16 = pg_sys::Anum_pg_class_relnamespace as i16;

const WAS_LEFT_OVER: &str = include_str!("../../../sql/query/name_was_left_over.sql");

fn is_own_work() -> bool {
    switch::innermost() != Switch::None || guard::is_suspended()
}

/// An administrator's restore gives registered names to relations.
fn applies() -> bool {
    xact::can_use_engine() && (is_own_work() || !privilege::is_administrator())
}

/// The extension registers a table before it creates its tiers, and moves it aside for a while. Neither state outlasts a
/// transaction.
fn was_left_over(schema: &str, name: &str) -> bool {
    let arguments = [schema.into(), name.into()];
    privilege::as_bootstrap_superuser(|| {
        xact::with_snapshot_before(0, |snapshot| xact::finds_row(snapshot, WAS_LEFT_OVER, &arguments))
    })
}

/// Raises an error if a relation that is being created or altered is getting a registered name.
#[pg_guard]
pub extern "C-unwind" fn relation_stored(relation: pg_sys::Oid) {
    if !applies() || !registry::exists() {
        return;
    }
    // SAFETY: the column has the type `name`, which ends with a zero byte.
    let name = |row: &tuples::Row| row.get(NAME).map(|name| unsafe { catalog::text(name.cast_mut_ptr()) });
    let classes = (pg_sys::RelationRelationId, pg_sys::ClassOidIndexId.into());
    let stored = tuples::matching(classes, (OID, relation), Some(Snapshot::including_own_changes()), |row| {
        name(row).map(|name| (row.oid(SCHEMA), name))
    });
    // The system cache shows the relation as it was before this command.
    let former = syscache::class(relation).map(|class| (class.relnamespace, catalog::name(&class.relname)));
    if let Some((schema, name)) = stored.into_iter().flatten().find(|now| Some(now) != former.as_ref()) {
        refuse(&catalog::schema_name(schema), Some(&name));
    }
}

/// Raises an error if a schema that had another name now has one under which tables are registered.
pub fn schema_renamed(schema: &str) {
    if applies() && !is_own_work() {
        refuse(schema, None);
    }
}

fn refuse(schema: &str, name: Option<&str>) {
    inval::accept();
    let Some(entry) = registry::entry(|entry| name.map_or(entry.schema == schema, |name| entry.has_name(schema, name)))
    else {
        return;
    };
    if is_own_work() && !name.is_some_and(|name| was_left_over(schema, name)) {
        return;
    }
    let [schema, table] = [&entry.schema, &entry.table].map(|name| quote::literal(name));
    Error::refused(
        sqlstate::DUPLICATE_TABLE,
        format!("coldfront: the cold rows of a former table {} are still registered", entry.relation()),
        format!("As an administrator, run SELECT coldfront.drop_iceberg_table({schema}, {table}, false)."),
    )
    .raise();
}
