//! CREATE TABLE … (LIKE t) of a table whose own definition is not the one to copy. The clause is pointed at a temporary
//! table instead. That applies to a real table with unchecked keys, which are stored as CHECK constraints, and to a read-only
//! table, whose constraints are on its foreign table.

use coldfront_core::{quote, sqlstate};
use pgrx::{Spi, pg_sys, spi};

use crate::{
    catalog::{installation, stable_names, table::Table},
    ddl::{
        guard::{self, views::registered},
        name_locks,
        plan::Plan,
        syntax,
    },
    error::{Error, OrRaise},
    pg::{
        catalog, gate, privilege,
        tree::{List, Tree},
    },
};

pub fn handle(plan: &mut Plan) {
    if cold_clauses(plan.utility()).next().is_none() {
        return;
    }
    installation::check_version().or_raise();
    plan.statement = plan.statement.copy();
    for (like, found) in cold_clauses(plan.utility()) {
        let relation = found.view();
        let Some(entry) = name_locks::table(relation, pg_sys::AccessShareLock) else { continue };
        privilege::require(relation, pg_sys::ACL_SELECT);
        entry.require_converted().or_raise();
        let name = format!("coldfront_like_{}_{}", entry.view().to_u32(), plan.like_sources.len());
        stable_names::keep();
        create_source(&entry, &name).map_err(failed).or_raise();
        let source = like.builder().range_var("pg_temp", &name);
        like.set_relation(source);
        plan.like_sources.push(name);
    }
}

fn cold_clauses(statement: Tree) -> impl Iterator<Item = (Tree<pg_sys::TableLikeClause>, Table)> {
    let elements = statement.as_table_creation().map_or(List::EMPTY, |create| create.table_elts());
    elements
        .iter()
        .filter_map(Tree::downcast::<pg_sys::TableLikeClause>)
        .filter_map(|like| Some((like, source(like.relation())?)))
}

/// Returns the entry of a relation whose own definition is not the one to copy.
fn source(range: Tree<pg_sys::RangeVar>) -> Option<Table> {
    let (view, relation) = (registered(range), syntax::resolve(range));
    let has_unchecked_keys =
        || Spi::get_one_with_args(include_str!("../../../sql/query/has_unchecked_keys.sql"), &[relation.into()]);
    view.or_else(|| {
        Table::find_as(relation, b"r").filter(|entry| !entry.has_hot_table() && has_unchecked_keys() == Ok(Some(true)))
    })
}

fn create_source(entry: &Table, name: &str) -> spi::Result<()> {
    let (schema, table) = catalog::schema_and_name(entry.real_table.unwrap_or_else(|| entry.cold()));
    let source = format!("{}.{}", quote::ident(&schema), quote::ident(&table));
    let create = format!("CREATE TEMPORARY TABLE {name} (LIKE {source} INCLUDING ALL) USING heap");
    as_superuser(|| gate::ddl::run(Some(entry.view()), &create));
    let finish = "SELECT coldfront._finish_like_source($1::pg_catalog.regclass, $2::pg_catalog.regclass)";
    as_superuser(|| Spi::run_with_args(finish, &[entry.view().into(), format!("pg_temp.{name}").into()]))
}

/// Drops the temporary copies once the statement has run.
pub fn drop_sources(names: &[String]) {
    for name in names {
        as_superuser(|| gate::ddl::run(None, &format!("DROP TABLE pg_temp.{name}")));
    }
}

fn as_superuser<T>(f: impl FnOnce() -> T) -> T {
    guard::while_suspended(|| privilege::as_bootstrap_superuser(f))
}

fn failed(error: spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not copy the definition of a table for LIKE: {error}"))
}
