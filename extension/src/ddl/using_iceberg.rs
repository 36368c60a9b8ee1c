//! `CREATE TABLE … USING iceberg [WITH (partition_by = 'month(ts), a')]`, including the LIKE and AS forms. Applications that
//! cannot emit USING get the same result from a plain CREATE TABLE if `default_table_access_method` is `iceberg`.
//!
//! The result is a real table ([`super::real_tables`]). Without `coldfront.real_tables`, that table is then
//! put behind a view.

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_sys};

use super::{
    analyze, held,
    layout::Layout,
    new_tables,
    plan::{Drops, Plan, TableToHide},
    real_statements, syntax,
};
use crate::{
    catalog::{installation, stable_names, table::Table},
    error::{Error, OrRaise},
    gucs,
    legacy::older_views::{self, has_older_members},
    mesh,
    pg::{catalog, config, node::c_string, privilege, tree::Tree},
};

/// Name of the access method.
const ICEBERG: &str = "iceberg";

pub fn handle(plan: &mut Plan) {
    let Some(original) = creation(plan.statement) else { return };
    new_tables::take_options();
    let named = method(original);
    let default = || config::setting(c"default_table_access_method").unwrap_or_default();
    if named.clone().unwrap_or_else(default) != ICEBERG {
        return;
    }
    let statement = plan.statement.copy();
    let Some(utility) = creation(statement) else { return };
    let (relation, options, if_not_exists, is_plain) = match utility.downcast::<pg_sys::CreateStmt>() {
        Some(create) => {
            let is_plain = create.partspec().is_none()
                && create.partbound().is_none()
                && create.inh_relations().is_empty()
                && create.of_typename().is_none();
            (create.relation(), create.options(), create.if_not_exists(), is_plain)
        }
        None => {
            let create = utility.expect_kind::<pg_sys::CreateTableAsStmt>();
            let into = create.destination();
            let is_plain = create.objtype() == pg_sys::ObjectType::OBJECT_TABLE;
            (into.rel(), into.options(), create.if_not_exists(), is_plain)
        }
    };
    let schema = relation.creation_schema();
    let is_permanent = relation.relpersistence() == b'p' && !catalog::is_temporary_schema(schema);
    let is_table = is_plain || utility.is::<pg_sys::CreateStmt>();
    let is_parent = utility.downcast::<pg_sys::CreateStmt>().is_some_and(|create| create.partspec().is_some());
    let is_real = real_statements::has_mark(options) || (gucs::tables::creates_real_tables() && !has_older_members());
    // A mesh cannot share partitions and inheritance children.
    let takes_default = real_statements::has_mark(options)
        || (is_permanent && (is_plain || (is_table && !mesh::is_member())) && !is_internal(relation));
    plan.statement = statement;
    if named.is_none() && !(takes_default && (is_real || is_plain)) {
        let others = Layout::default().take(options, false);
        // A partitioned table has no access method, and each of its partitions is considered when it is created.
        set_storage(utility, (!is_parent).then_some("heap"), others);
        return;
    }
    // The search path may find a different table of this name, such as a temporary one.
    // SAFETY: both names are C strings in the statement's memory context.
    let created = unsafe {
        Tree::new(pg_sys::makeRangeVar(pg_sys::get_namespace_name(schema), (*relation.as_ptr()).relname, -1))
    };
    let is_skipped = if_not_exists && syntax::resolve(created) != pg_sys::InvalidOid;
    if !is_real && !is_skipped {
        if !(is_plain && is_permanent) {
            Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("coldfront: {} must be an ordinary table to be created with USING iceberg", relation.relname()),
                "Omit TEMPORARY, UNLOGGED, PARTITION, INHERITS, OF and MATERIALIZED. \
                     To partition the Iceberg table, use WITH (partition_by = '…').",
            )
            .raise();
        }
        plan.to_hide = Some(TableToHide { name: created, view: None });
    }
    // PostgreSQL rejects all options of a partitioned table, which has no Iceberg table of its own.
    if !is_parent {
        set_storage(utility, named.as_deref(), real_statements::before_create(options));
    }
}

/// The CREATE TABLE or CREATE TABLE AS that a statement executes, also under EXPLAIN ANALYZE.
fn creation(statement: Tree<pg_sys::PlannedStmt>) -> Option<Tree> {
    let mut utility = statement.utility_stmt()?;
    if let Some(explain) = utility.downcast::<pg_sys::ExplainStmt>()
        && analyze::has_analyze(explain.options())
    {
        utility = explain.query().downcast::<pg_sys::Query>()?.utility_stmt()?;
    }
    (utility.is::<pg_sys::CreateStmt>() || utility.is::<pg_sys::CreateTableAsStmt>()).then_some(utility)
}

/// Whether a table is created in one of the extension's schemas.
fn is_internal(relation: Tree<pg_sys::RangeVar>) -> bool {
    relation.schema().starts_with("coldfront")
}

/// Returns the access method that a CREATE TABLE or CREATE TABLE AS names.
fn method(statement: Tree) -> Option<String> {
    match statement.downcast::<pg_sys::CreateStmt>() {
        Some(create) => create.access_method(),
        None => statement.expect_kind::<pg_sys::CreateTableAsStmt>().destination().access_method(),
    }
}

/// Sets the access method and the options in a private copy of such a statement.
fn set_storage<'a>(statement: Tree<'a>, method: Option<&str>, options: Vec<Tree<'a, pg_sys::DefElem>>) {
    let storage = (method.map_or(std::ptr::null_mut(), c_string), statement.builder().list(options).as_ptr());
    // SAFETY: the method is optional, and both values are in the statement's memory context.
    unsafe {
        if let Some(create) = statement.downcast::<pg_sys::CreateStmt>().map(Tree::as_ptr) {
            ((*create).accessMethod, (*create).options) = storage;
        } else {
            let into = statement.expect_kind::<pg_sys::CreateTableAsStmt>().destination().as_ptr();
            ((*into).accessMethod, (*into).options) = storage;
        }
    }
}

/// Removes the views of decoupled tables from a DROP TABLE. [`drop`] drops them afterwards.
pub fn before_drop(plan: &mut Plan) {
    let original = plan.utility().expect_kind::<pg_sys::DropStmt>();
    let cascade = original.behavior() == pg_sys::DropBehavior::DROP_CASCADE;
    if original.remove_type() != pg_sys::ObjectType::OBJECT_TABLE {
        return;
    }
    let (mut views, mut others) = (Vec::new(), Vec::new());
    for name in original.objects() {
        let relation = syntax::resolve(name.to_range_var());
        let entry = Table::find_as(relation, b"v");
        if let Some(entry) = entry.as_ref().filter(|entry| entry.has_hot_table()) {
            older_views::refuse_tiered(entry);
        }
        match entry {
            Some(_) if views.contains(&relation) => {}
            Some(_) => views.push(relation),
            None => others.push(name.copy()),
        }
    }
    if views.is_empty() {
        return;
    }
    plan.is_done = others.is_empty();
    if !plan.is_done {
        let rest = plan.edit::<pg_sys::DropStmt>();
        // SAFETY: the statement is a private copy, and keeps some of its names.
        unsafe { (*rest.as_ptr()).objects = rest.builder().list(others).as_ptr() };
    }
    plan.drops = Drops { views, cascade };
}

/// Drops decoupled tables and their Iceberg tables. The user must own each table or its schema. The guards stay
/// enabled, because CASCADE could reach another registered relation.
pub fn drop(drops: &Drops) {
    for &view in &drops.views {
        installation::check_version().or_raise();
        privilege::require_owner(view);
        let name = catalog::qualified_name(view);
        let Some(entry) = held::table(view, pg_sys::AccessExclusiveLock) else {
            let message = format!("coldfront: another session has dropped or converted {name}");
            Error::refused(sqlstate::SERIALIZATION_FAILURE, message, "Retry the transaction.").raise()
        };
        stable_names::keep();
        let arguments = [entry.schema.as_str().into(), entry.table.as_str().into(), drops.cascade.into()];
        let drop = || Spi::run_with_args("SELECT coldfront._drop_relation($1, $2, NULL, $3)", &arguments);
        privilege::as_bootstrap_superuser(drop)
            .map_err(|e| {
                Error::value(sqlstate::INTERNAL, format!("coldfront: could not drop table {}: {e}", entry.relation()))
            })
            .or_raise();
    }
}
