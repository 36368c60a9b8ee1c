//! Statements that drop real tables, whether they name them or reach them through dependencies.
//!
//! A table can be drained and its definition saved only while everything that it uses still exists, so the tables are found
//! before PostgreSQL deletes anything. A wrong prediction raises an error: the guard refuses the drop of a table that was
//! missed, and [`verify`] rejects a statement that has left a table without its Iceberg table.

pub mod archived_names;
pub mod dropped_names;
pub mod time_travel_grants;

use coldfront_core::sqlstate;
use pgrx::pg_sys::{self, DropBehavior::DROP_CASCADE, NodeTag as Tag, ObjectType as Kind};

use super::{
    call::call,
    dependencies::{self, Object},
    syntax,
};
use crate::{
    catalog::{
        real_tables, registry,
        table::Table,
        table_changes::{self, Change},
    },
    engine::copy_guard,
    error::Error,
    pg::{catalog, config, locks, partition, privilege, tree::Tree, xact},
    txn::joint,
};

/// Prepares the real tables that a statement is about to drop.
pub fn prepare(statement: Tree) {
    let Some((roots, cascades)) = targets(statement) else { return };
    let objects = lock_dropped(&roots, cascades);
    // Without the extension, nothing could restore the tables or remove their files, so the guard refuses.
    if registry::oid().is_none_or(|registry| objects.contains(&Object::relation(registry))) {
        return;
    }
    let relations: Vec<_> = objects.iter().copied().filter_map(Object::as_relation).collect();
    let columns = objects.iter().filter(|object| object.class == pg_sys::RelationRelationId && object.column > 0);
    columns
        .filter(|column| !relations.contains(&column.id) && roots.iter().all(|root| root.id != column.id))
        .for_each(|&column| refuse_adopted_column(column));
    // The guard also refuses the drop of a cold partition without its tiered table.
    let is_whole = |table| {
        !Table::is_cold_partition(table) || partition::parent(table).is_some_and(|parent| relations.contains(&parent))
    };
    // So it does for an adopted table that the statement does not name, because other programs may use it.
    let is_meant = |table| {
        (statement.is::<pg_sys::DropStmt>() && roots.contains(&Object::relation(table)))
            || !Table::foreign_table_of(table).is_some_and(Table::is_adopted)
    };
    for &relation in &relations {
        if real_tables::is_real_table(relation) && is_whole(relation) && is_meant(relation) {
            unbind(relation);
        } else if catalog::relation_kind(relation) != pg_sys::RELKIND_COMPOSITE_TYPE {
            continue;
        }
        table_changes::note(relation, Change::Dropped);
    }
}

/// Other programs may use the columns of an adopted table, so none is dropped only because its type is.
fn refuse_adopted_column(column: Object) {
    if real_tables::is_real_table(column.id) && Table::foreign_table_of(column.id).is_some_and(Table::is_adopted) {
        let (table, name) = (catalog::qualified_name(column.id), catalog::column_name(column.id, column.column));
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot drop column {name} of adopted table {table} implicitly"),
            "Release the table with coldfront.release_iceberg_table(), or drop the column with ALTER TABLE.",
        )
        .raise();
    }
}

/// Raises an error if a table that was prepared for its drop still exists.
pub fn verify(table: pg_sys::Oid) {
    if table_changes::of(table).contains(&Change::Dropped) {
        let message = format!("coldfront: cannot tell whether the statement drops {}", catalog::qualified_name(table));
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Drop the dependent objects first.").raise();
    }
}

/// Returns the objects that a statement names, and whether it cascades. Returns `None` for other statements, and for those
/// that PostgreSQL is going to refuse for lack of privileges.
fn targets(statement: Tree) -> Option<(Vec<Object>, bool)> {
    let tags = [Tag::T_DropStmt, Tag::T_DropOwnedStmt, Tag::T_AlterTableStmt];
    if !tags.contains(&statement.tag()) || xact::is_read_only() || !registry::exists() {
        return None;
    }
    if let Some(drop) = statement.downcast::<pg_sys::DropStmt>() {
        let (kind, cascades) = (drop.remove_type(), drop.behavior() == DROP_CASCADE);
        (cascades || [Kind::OBJECT_TABLE, Kind::OBJECT_EXTENSION].contains(&kind)).then_some(())?;
        let named: Option<Vec<_>> = (0..drop.objects().len()).map(|at| find(drop, at)).collect();
        return Some((named?.into_iter().flatten().collect(), cascades));
    }
    if let Some(drop) = statement.downcast::<pg_sys::DropOwnedStmt>() {
        let roles: Vec<_> = drop.roles().iter().map(|role| role.oid()).collect();
        roles.iter().all(|role| privilege::has_privileges_of(privilege::current_user(), *role)).then_some(())?;
        let owned = roles.into_iter().flat_map(dependencies::owned_by);
        return Some((owned.collect(), drop.behavior() == DROP_CASCADE));
    }
    let alter = statement.expect_kind::<pg_sys::AlterTableStmt>();
    let mut drops = alter
        .cmds()
        .iter()
        .filter(|command| {
            (command.subtype(), command.behavior()) == (pg_sys::AlterTableType::AT_DropColumn, DROP_CASCADE)
        })
        .peekable();
    let table = drops.peek().map(|_| syntax::resolve(alter.relation()))?;
    (catalog::relation_kind(table) != 0).then_some(())?;
    privilege::owns_relation(table, privilege::current_user()).then(|| locks::relation_xact(table))?;
    let columns = drops.filter_map(|command| catalog::column_number(table, command.column_name()));
    Some((
        columns.filter(|column| *column > 0).map(|column| Object { column, ..Object::relation(table) }).collect(),
        true,
    ))
}

/// Looks up one object of a DROP. Returns `None` if the user may not drop it, and `Some(None)` if it does not exist.
pub fn find(drop: Tree<pg_sys::DropStmt>, position: usize) -> Option<Option<Object>> {
    let (kind, name) = (drop.remove_type(), drop.objects().at(position));
    let user = privilege::current_user();
    let owns_schema =
        |schema| schema != pg_sys::InvalidOid && privilege::owns(pg_sys::NamespaceRelationId, schema, user);
    let kinds: &[u8] = match kind {
        Kind::OBJECT_TABLE => b"rp",
        Kind::OBJECT_VIEW => b"v",
        Kind::OBJECT_MATVIEW => b"m",
        Kind::OBJECT_FOREIGN_TABLE => b"f",
        Kind::OBJECT_SEQUENCE => b"S",
        Kind::OBJECT_INDEX => b"iI",
        _ => b"",
    };
    if !kinds.is_empty() {
        let relation = syntax::resolve(name.to_range_var());
        if !kinds.contains(&catalog::relation_kind(relation)) {
            return Some(None);
        }
        let may_drop = privilege::owns_relation(relation, user) || owns_schema(catalog::schema_of(relation));
        return may_drop.then_some(Some(Object::relation(relation)));
    }
    let (mut relation, lock) = (std::ptr::null_mut(), pg_sys::AccessExclusiveLock as i32);
    // SAFETY: `name` has the form that the kind of object requires, and a relation that the lookup has opened is closed.
    unsafe {
        let address = pg_sys::get_object_address(kind, name.as_ptr(), &raw mut relation, lock, true);
        if address.objectId == pg_sys::InvalidOid {
            return Some(None);
        }
        if !owns_schema(pg_sys::get_object_namespace(&raw const address)) {
            pg_sys::check_object_ownership(user, kind, address, name.as_ptr(), relation);
        }
        if !relation.is_null() {
            pg_sys::relation_close(relation, pg_sys::NoLock as i32);
        }
        Some(Some(Object { class: address.classId, id: address.objectId, column: 0 }))
    }
}

/// Returns the objects that a drop reaches, with the tables locked, or none if no real table is affected.
fn lock_dropped(roots: &[Object], cascades: bool) -> Vec<Object> {
    let mut locked = std::collections::HashSet::new();
    // Until a table is locked, it can gain and lose partitions and children.
    loop {
        let objects = dependencies::dropped_with(roots, cascades);
        let relations =
            objects.iter().filter(|object| object.class == pg_sys::RelationRelationId).map(|object| object.id);
        if !relations.clone().any(real_tables::is_real_table) {
            return Vec::new();
        }
        let mut new: Vec<_> =
            relations.filter(|id| b"rp".contains(&catalog::relation_kind(*id)) && locked.insert(*id)).collect();
        if new.is_empty() {
            return objects;
        }
        // Statements lock a parent before its partitions, and a table before its delta.
        new.sort_by_cached_key(|table| match catalog::schema_and_name(*table).0.as_str() {
            "coldfront_delta" => usize::MAX,
            _ => partition::with_ancestors(*table).count(),
        });
        new.into_iter().for_each(locks::relation_xact);
    }
}

/// Removes a table's Iceberg table, foreign table and delta.
pub(super) fn remove_parts(table: pg_sys::Oid) -> Option<()> {
    if xact::uses_transaction_snapshot() {
        let name = call::<String>(table, "SELECT (coldfront._entry_of($1::pg_catalog.regclass)).iceberg_table", &[]);
        // The snapshot does not show that such a table belongs to this database.
        if name.is_some_and(|name| xact::with_snapshot(|| copy_guard::is_newer_than_snapshot(&name))) {
            joint::serialization_failure("Its Iceberg table was created meanwhile.").raise();
        }
    }
    call(table, "SELECT coldfront._unbind_table($1::pg_catalog.regclass)", &[])
}

/// Removes a table's parts, so that PostgreSQL can drop the rest.
fn unbind(table: pg_sys::Oid) {
    let run = || xact::with_snapshot(|| remove_parts(table));
    // SAFETY: the lookup accepts any OID, and only the backend's single thread accesses the two variables.
    unsafe {
        // The parts of a table that an extension's script has created are members too, which only such a script may drop.
        match Table::foreign_table_of(table).map(|cold| pg_sys::getExtensionOfObject(pg_sys::RelationRelationId, cold))
        {
            None | Some(pg_sys::InvalidOid) => run(),
            Some(extension) => config::with_value(&raw mut pg_sys::CurrentExtensionObject, extension, || {
                config::with_value(&raw mut pg_sys::creating_extension, true, run)
            }),
        };
    }
    xact::see_last_command();
}
