//! Updates the registry, in the same transaction, when a registered relation or a table with a lifecycle is renamed or
//! moved to another schema, or when its schema is renamed.

use coldfront_core::quote;
use pgrx::{Spi, pg_sys};

use crate::{
    catalog::{installation, registry, stable_names, table::Table},
    ddl::{
        dependencies::Object,
        drops::dropped_names,
        guard::{self, registered_names},
        name_locks, syntax,
        tier_roles::{self, Role},
    },
    error::{Error, OrRaise},
    pg::{catalog, gate, held_names, privilege, syscache, tree::Tree},
};

/// The name of a locked relation before the statement. Its schema may be renamed meanwhile.
#[derive(PartialEq)]
pub struct FormerName {
    schema: pg_sys::Oid,
    name: String,
}

impl FormerName {
    fn of(relation: pg_sys::Oid) -> Self {
        Self { schema: catalog::schema_of(relation), name: catalog::schema_and_name(relation).1 }
    }
}

/// The object that a statement is renaming.
pub enum Pending {
    /// A registered relation, with the tiers that must stay in its schema.
    Relation { relation: pg_sys::Oid, former: FormerName, tiers: Vec<pg_sys::Oid> },
    /// The hot table or the cold partition of the tiered table `whole`.
    Tier { relation: pg_sys::Oid, whole: pg_sys::Oid, role: Role },
    /// A table that is not registered, but may have a lifecycle.
    Unregistered { relation: pg_sys::Oid, former: FormerName },
    /// A column of any relation or composite type. Its partitions and typed tables follow, and may have lifecycles.
    Column { relation: pg_sys::Oid, old: String, new: String },
    /// A schema, which may contain registered relations.
    Schema { old: String, new: String },
}

pub fn before_rename(statement: Tree<pg_sys::RenameStmt>) -> Option<Pending> {
    if statement.rename_type() == pg_sys::ObjectType::OBJECT_TABCONSTRAINT {
        return None;
    }
    if statement.rename_type() == pg_sys::ObjectType::OBJECT_SCHEMA {
        let old = statement.subname().filter(|_| registry::exists())?;
        held_names::verify_latest();
        return Some(Pending::Schema { old, new: statement.newname() });
    }
    use pg_sys::ObjectType::{OBJECT_ATTRIBUTE, OBJECT_COLUMN};
    // This also rejects the rename of a part's column.
    let renamed = pending(statement.relation());
    if ![OBJECT_COLUMN, OBJECT_ATTRIBUTE].contains(&statement.rename_type()) {
        return renamed;
    }
    let (old, new) = (statement.subname().unwrap_or_default(), statement.newname());
    // With IF EXISTS, the statement succeeds without a relation.
    let relation = syntax::resolve_owned(statement.relation());
    (relation != pg_sys::InvalidOid && registry::exists()).then_some(Pending::Column { relation, old, new })
}

pub fn before_move(statement: Tree<pg_sys::AlterObjectSchemaStmt>) -> Option<Pending> {
    pending(statement.relation())
}

/// Looks up the relation being renamed. Renaming a foreign table or its columns is rejected, because
/// those names link the registry to the lake.
fn pending(range: Option<Tree<pg_sys::RangeVar>>) -> Option<Pending> {
    let relation = syntax::resolve_owned(range);
    if Table::find(relation).is_none() && !dropped_names::may_have_lifecycle(relation) {
        return None;
    }
    let entry = name_locks::table(relation, pg_sys::AccessExclusiveLock);
    if let Some((entry, role @ (Role::Hot | Role::Cold))) = tier_roles::role(relation) {
        return Some(Pending::Tier { relation, whole: entry.view(), role });
    }
    let former = FormerName::of(relation);
    let Some(entry) = entry else { return Some(Pending::Unregistered { relation, former }) };
    if catalog::relation_kind(relation) == b'f' {
        guard::refuse_columns(&entry);
    }
    let tiers = entry.hot().map(|hot| [hot].into_iter().chain(entry.real_table).collect()).unwrap_or_default();
    Some(Pending::Relation { relation, former, tiers })
}

/// Returns the former schema and name of a relation, and its present ones. Nothing else can have the former name yet.
fn old_and_new_names(relation: pg_sys::Oid, former: &FormerName) -> Vec<String> {
    let (schema, name) = catalog::schema_and_name(relation);
    vec![catalog::schema_name(former.schema), former.name.clone(), schema, name]
}

/// Writes the new name into the registry.
pub fn propagate(pending: &Pending) {
    let (statement, names, schema) = match pending {
        Pending::Relation { relation, former, .. } | Pending::Unregistered { relation, former }
            if FormerName::of(*relation) == *former =>
        {
            return;
        }
        Pending::Relation { relation, former, tiers } => {
            let (schema, _) = catalog::schema_and_name(*relation);
            if catalog::schema_of(*relation) != former.schema {
                tiers.iter().for_each(|tier| move_tier(*tier, &schema));
            }
            (include_str!("../../../sql/query/registry_rename.sql"), old_and_new_names(*relation, former), Some(schema))
        }
        Pending::Tier { relation, whole, role } => return record_tier(*relation, *whole, *role),
        Pending::Unregistered { relation, former } => {
            (include_str!("../../../sql/query/lifecycle_rename.sql"), old_and_new_names(*relation, former), None)
        }
        Pending::Column { relation, old, new } => return record_column(*relation, old, new),
        Pending::Schema { old, new } => {
            held_names::release_schema(new);
            stable_names::schema_renamed(new).or_raise();
            registered_names::schema_renamed(new);
            let names = vec![old.clone(), new.clone()];
            (include_str!("../../../sql/query/registry_rename_schema.sql"), names, Some(new.clone()))
        }
    };
    let arguments: Vec<_> = names.into_iter().map(Into::into).collect();
    guard::while_suspended(|| {
        privilege::as_bootstrap_superuser(|| {
            Spi::run_with_args(statement, &arguments)?;
            // Update the names that messages use for the foreign tables.
            match schema {
                Some(schema) => Spi::run_with_args("SELECT coldfront._name_cold_tables($1)", &[schema.into()]),
                None => Ok(()),
            }
        })
    })
    .map_err(failed)
    .or_raise();
}

/// Renames the time column in each lifecycle that the statement has reached. Retention would otherwise delete rows by the
/// next column of that name. The lifecycle of a registered table follows its cold tier instead.
fn record_column(relation: pg_sys::Oid, old: &str, new: &str) {
    let tables = typed_tables(relation).into_iter().chain([relation]);
    let tables = tables.flat_map(|table| catalog::with_descendants(table, pg_sys::NoLock));
    for table in tables.filter(|table| dropped_names::may_have_lifecycle(*table) && Table::find(*table).is_none()) {
        if installation::check_version().is_err() {
            return;
        }
        name_locks::lock(table, pg_sys::AccessShareLock);
        let (schema, name) = catalog::schema_and_name(table);
        let names = [schema.as_str(), name.as_str(), old, new].map(Into::into);
        let run = || Spi::run_with_args(include_str!("../../../sql/query/lifecycle_rename_column.sql"), &names);
        guard::while_suspended(|| privilege::as_bootstrap_superuser(run)).map_err(failed).or_raise();
    }
}

/// Returns the tables that were created as `OF` a composite type.
fn typed_tables(composite: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    let Some(class) = syscache::class(composite).filter(|class| class.relkind as u8 == b'c') else { return Vec::new() };
    let users = Object { class: pg_sys::TypeRelationId, id: class.reltype, column: 0 }.dependents().into_iter();
    let is_typed = |table: &pg_sys::Oid| syscache::class(*table).is_some_and(|table| table.reloftype == class.reltype);
    users.filter_map(|(user, _)| user.as_relation()).filter(is_typed).collect()
}

/// Records the new name of a hot table. Both tiers must stay in the schema of their table.
fn record_tier(relation: pg_sys::Oid, whole: pg_sys::Oid, role: Role) {
    let Some(entry) = name_locks::table(whole, pg_sys::AccessShareLock) else { return };
    let (schema, name) = catalog::schema_and_name(relation);
    if schema != entry.schema {
        tier_roles::refuse_for_part("move only", relation, &entry);
    }
    if role == Role::Cold {
        return;
    }
    let names = [entry.schema.as_str().into(), entry.table.as_str().into(), name.into()];
    let query = include_str!("../../../sql/query/registry_rename_hot.sql");
    privilege::as_bootstrap_superuser(|| Spi::run_with_args(query, &names)).map_err(failed).or_raise();
}

fn move_tier(tier: pg_sys::Oid, schema: &str) {
    name_locks::lock(tier, pg_sys::AccessExclusiveLock);
    let (former, name) = catalog::schema_and_name(tier);
    let statement =
        format!("ALTER TABLE {}.{} SET SCHEMA {}", quote::ident(&former), quote::ident(&name), quote::ident(schema));
    guard::while_suspended(|| gate::ddl::run(Some(tier), &statement));
}

fn failed(error: pgrx::spi::Error) -> Error {
    Error::value("XX000", format!("coldfront: could not update the registry after a rename: {error}"))
}
