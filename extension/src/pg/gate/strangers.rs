//! Keeps the code of an unrelated role out of the gate's statements.
//!
//! The parser chooses casts, operators and overloaded functions among all that exist. A role that owns a column's type, or may
//! create objects in a schema, can therefore add one that the extension's text then calls. A table's owner has only accepted
//! what the definitions of its tables use.

use pgrx::{
    PgSqlErrorCode, Spi, ereport,
    pg_sys::{self, Oid},
};

use crate::pg::{
    catalog, functions, switch, syscache,
    tree::{Tree, Walk},
    types, xact,
};

const IS_USED: &str = include_str!("../../../sql/query/code_is_used.sql");

/// A function or a domain, which has code in its constraints.
#[derive(Clone, Copy)]
pub(super) struct Code {
    class: Oid,
    object: Oid,
    owner: Oid,
}

/// Returns the code in an analyzed statement that is not built in.
pub(super) fn code_in(statement: Tree<pg_sys::Query>) -> Vec<Code> {
    let (mut found, is_added) = (Vec::new(), |object: Oid| object.to_u32() >= pg_sys::FirstNormalObjectId);
    statement.has_function(|object| {
        let owner = is_added(object).then(|| syscache::read(object, |row: &pg_sys::FormData_pg_proc| row.proowner));
        found.extend(owner.flatten().map(|owner| Code { class: pg_sys::ProcedureRelationId, object, owner }));
        false
    });
    statement.has_node(|node| {
        if let Some(object) = node.downcast::<pg_sys::CoerceToDomain>().map(|cast| cast.resulttype()) {
            let owner = syscache::read(object, |row: &pg_sys::FormData_pg_type| row.typowner);
            found.extend(owner.map(|owner| Code { class: pg_sys::TypeRelationId, object, owner }));
        }
        false
    });
    found
}

/// Raises an error if the owner of any of this code would gain the privileges of `role`, although no definition of the owners of
/// `tables` uses it. The statement has not been planned yet, so nothing has run.
pub(super) fn refuse(code: &[Code], role: Oid, tables: &[Oid]) {
    let gains = |it: &&Code| {
        role != switch::UNPRIVILEGED_ROLE
            && !switch::has_privileges_of(it.owner, role)
            && !switch::is_administrator_role(it.owner)
    };
    let Some(stray) = code.iter().filter(gains).find(|it| !is_used(**it, tables)) else { return };
    let name = match stray.class {
        pg_sys::ProcedureRelationId => format!("function {}", functions::signature(stray.object)),
        _ => format!("domain {}", types::name(stray.object)),
    };
    let table = catalog::qualified_name(tables[0]);
    ereport!(
        ERROR,
        PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        format!("coldfront: the work on {table} would run the {name} of another role"),
        "The table's definition does not use it. Drop it, or the cast or operator that calls it, or change its owner."
    );
}

fn is_used(code: Code, tables: &[Oid]) -> bool {
    let arguments = [code.class.into(), code.object.into(), tables.to_vec().into()];
    let query = || Spi::connect(|client| client.select(IS_USED, None, &arguments).map(|rows| !rows.is_empty()));
    let ask = || switch::as_bootstrap_superuser(query);
    let found = xact::with_any_snapshot(ask);
    found.expect("SPI can read the system catalogs")
}
