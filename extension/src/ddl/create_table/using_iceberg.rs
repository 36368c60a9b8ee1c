//! `CREATE TABLE … USING iceberg [WITH (partition_by = 'month(ts), a')]`, including the LIKE and AS forms. Applications that
//! cannot emit USING get the same result from a plain CREATE TABLE if `default_table_access_method` is `iceberg`.

use pgrx::pg_sys;

use super::new_tables;
use crate::{
    ddl::{analyze, layout::Layout, plan::Plan},
    mesh,
    pg::{catalog, config, node::c_string, tree::Tree},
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
    let (relation, options, is_plain) = match utility.downcast::<pg_sys::CreateStmt>() {
        Some(create) => {
            let is_plain = create.partspec().is_none()
                && create.partbound().is_none()
                && create.inh_relations().is_empty()
                && create.of_typename().is_none();
            (create.relation(), create.options(), is_plain)
        }
        None => {
            let create = utility.expect_kind::<pg_sys::CreateTableAsStmt>();
            let into = create.destination();
            let is_plain = create.objtype() == pg_sys::ObjectType::OBJECT_TABLE;
            (into.rel(), into.options(), is_plain)
        }
    };
    let schema = relation.creation_schema();
    let is_permanent = relation.relpersistence() == b'p' && !catalog::is_temporary_schema(schema);
    let is_table = is_plain || utility.is::<pg_sys::CreateStmt>();
    let is_parent = utility.downcast::<pg_sys::CreateStmt>().is_some_and(|create| create.partspec().is_some());
    // A mesh cannot share partitions and inheritance children.
    let takes_default = new_tables::has_mark(options)
        || (is_permanent && (is_plain || (is_table && !mesh::is_member())) && !is_internal(relation));
    plan.statement = statement;
    if named.is_none() && !takes_default {
        let others = Layout::default().take(options, false);
        // A partitioned table has no access method, and each of its partitions is considered when it is created.
        set_storage(utility, (!is_parent).then_some("heap"), others);
        return;
    }
    // PostgreSQL rejects all options of a partitioned table, which has no Iceberg table of its own.
    if !is_parent {
        set_storage(utility, named.as_deref(), new_tables::before_create(options));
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
