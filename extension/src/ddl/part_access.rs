//! Makes the parts of a table follow the statements that change who may access it. `sql/table/part_access.sql` has the rules.

use std::ffi::CStr;

use pgrx::{
    pg_guard,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, Oid},
};

use super::{call::call, guard, restore_session, syntax};
use crate::{
    catalog::{
        real_tables,
        table::{PART_SCHEMAS, Table},
    },
    delta::heap_part,
    pg::{
        catalog, config, functions,
        handles::{OpenRel, Snapshot},
        locks, partition, privilege,
        scans::HeapScan,
        tree::Tree,
        xact,
    },
    table,
};

const ROW_SECURITY: [At::Type; 4] =
    [At::AT_EnableRowSecurity, At::AT_DisableRowSecurity, At::AT_ForceRowSecurity, At::AT_NoForceRowSecurity];

/// Whether [`before`] and [`after`] may have work for a statement.
pub fn may_apply(statement: Tree) -> bool {
    let tag = statement.tag();
    matches!(
        tag,
        Tag::T_CreateStmt
            | Tag::T_CreateForeignTableStmt
            | Tag::T_CreateSeqStmt
            | Tag::T_AlterTableStmt
            | Tag::T_GrantStmt
            | Tag::T_AlterDefaultPrivilegesStmt
    )
}

/// Whether a statement of a dump forces row security on a foreign table. pg_dump writes it for the flag that hides the
/// statistics, and PostgreSQL would reject it. The flag returns when the dump enables the row security of the table.
pub fn is_dumped_flag(statement: Tree) -> bool {
    altered_table(statement)
        .is_some_and(|table| catalog::relation_kind(table) == b'f' && catalog::is_cold_schema(table))
}

/// Whether pg_dump is asking for the rows of a part that has none, and that row security may close to its role. Such a
/// role could dump a table before it was tiered, if the partitions lack row security.
pub fn is_empty_in_dump(part: Oid) -> bool {
    let is_closed = || match catalog::schema_and_name(part).0.as_str() {
        "coldfront_archive" => privilege::has_row_security(part, privilege::current_user()),
        "coldfront_delta" => heap_part::of_delta(part).is_some_and(Table::is_cold_partition),
        _ => privilege::has_row_security(part, privilege::current_user()) && Table::is_cold_partition(part),
    };
    heap_part::is_dumping(part)
        && catalog::relation_kind(part) == b'r'
        && is_closed()
        && privilege::has(part, pg_sys::ACL_SELECT)
        && is_empty(part)
}

fn is_empty(part: Oid) -> bool {
    let table = OpenRel::open(part, pg_sys::AccessShareLock);
    Snapshot::of_statement(|snapshot| HeapScan::begin(table.get(), snapshot).next().is_none())
}

/// Waits for the other workers of a parallel restore that are altering the tiers of a table, because concurrent changes
/// of a row of `pg_class` fail. They may need the table, so it must not be locked yet.
#[pg_guard]
pub extern "C-unwind" fn before(statement: Tree) {
    if let Some(table) = table::is_loading_dump().then(|| altered_table(statement)).flatten()
        && privilege::owns_relation(table, privilege::current_user())
        && let tiers @ [_, _] = &partition::children(table)[..]
        && tiers.iter().copied().any(real_tables::is_real_table)
    {
        tiers.iter().for_each(|tier| locks::relation_in(*tier, pg_sys::ShareUpdateExclusiveLock));
    }
}

#[pg_guard]
pub extern "C-unwind" fn after(statement: Tree) {
    match statement.tag() {
        _ if let Some(create) = statement.as_table_creation() => remove_default_privileges(create.relation()),
        Tag::T_CreateSeqStmt => remove_default_privileges(statement.expect_kind::<pg_sys::CreateSeqStmt>().sequence()),
        Tag::T_GrantStmt => follow_revoke(statement.expect_kind()),
        // A dump has these statements after all grants.
        Tag::T_AlterDefaultPrivilegesStmt if restore_session::is_restoring() && has_function(c"_confine_parts") => {
            let query = "SELECT coldfront._confine_foreign_tables()";
            xact::with_snapshot(|| call::<()>(pg_sys::InvalidOid, query, &[]));
        }
        _ => {
            let table = altered_table(statement).filter(|table| may_have_parts(*table));
            run(c"_mirror_row_security", table);
        }
    }
}

/// Returns the table whose row security a statement changes.
fn altered_table(statement: Tree) -> Option<Oid> {
    let alter = statement.downcast::<pg_sys::AlterTableStmt>()?;
    alter
        .cmds()
        .iter()
        .any(|command| ROW_SECURITY.contains(&command.subtype()))
        .then(|| syntax::resolve(alter.relation()))
}

fn remove_default_privileges(created: Tree<pg_sys::RangeVar>) {
    let schema = created.schema();
    if (schema == "coldfront_archive" || PART_SCHEMAS.contains(&&*schema)) && !config::is_binary_upgrade() {
        xact::see_last_command();
        run(c"_remove_grants", [syntax::resolve(created)]);
    }
}

/// A dump and the extension itself revoke privileges only to grant them again.
fn follow_revoke(revoke: Tree<pg_sys::GrantStmt>) {
    if revoke.is_grant()
        || revoke.objtype() != pg_sys::ObjectType::OBJECT_TABLE
        || guard::is_suspended()
        || table::is_loading_dump()
    {
        return;
    }
    let tables: Vec<_> = match revoke.targtype() {
        pg_sys::GrantTargetType::ACL_TARGET_OBJECT => {
            revoke.objects().iter().map(|range| syntax::resolve(range.expect_kind())).collect()
        }
        _ => revoke
            .objects()
            .iter()
            .map(|name| catalog::schema_oid(name.expect_kind::<pg_sys::String>().c_str()))
            .flat_map(|schema| registered_in(schema.unwrap_or_default()))
            .collect(),
    };
    run(c"_confine_parts", tables.into_iter().filter(|table| may_have_parts(*table)));
}

fn registered_in(schema: Oid) -> Vec<Oid> {
    let query = include_str!("../../sql/query/registered_in_schema.sql");
    let list = || xact::with_snapshot(|| call(schema, query, &[]));
    has_function(c"_confine_parts").then(list).flatten().unwrap_or_default()
}

fn may_have_parts(table: Oid) -> bool {
    matches!(catalog::relation_kind(table), b'p' | b'v') || real_tables::is_real_table(table)
}

/// A database that has not been updated lacks the functions. Its update protects all tables.
fn has_function(function: &CStr) -> bool {
    privilege::as_bootstrap_superuser(|| functions::of_extension(function, &[pg_sys::REGCLASSOID]).is_some())
}

fn run(function: &CStr, relations: impl IntoIterator<Item = Oid>) {
    for relation in relations.into_iter().filter(|_| has_function(function)) {
        let query = format!("SELECT coldfront.{}($1::pg_catalog.regclass)", function.to_string_lossy());
        xact::with_snapshot(|| call::<()>(relation, &query, &[]));
    }
}
