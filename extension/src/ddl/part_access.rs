//! Makes the parts of a table follow the statements that change who may access it. `sql/table/part_access.sql` has the rules.

use std::ffi::CStr;

use pgrx::{
    pg_guard,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, Oid},
};

use super::{call::call, guard, restore};
use crate::{
    catalog::{
        real_tables,
        table::{PART_SCHEMAS, Table},
    },
    delta::heap_part,
    pg::{catalog, config, node, partition, privilege, xact},
    table,
};

const ROW_SECURITY: [At::Type; 4] =
    [At::AT_EnableRowSecurity, At::AT_DisableRowSecurity, At::AT_ForceRowSecurity, At::AT_NoForceRowSecurity];

/// Whether [`before`] and [`after`] may have work for a statement.
///
/// # Safety
/// The statement is a valid node.
pub unsafe fn may_apply(statement: *mut pg_sys::Node) -> bool {
    // SAFETY: the statement is a valid node.
    let tag = unsafe { (*statement).type_ };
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
///
/// # Safety
/// The statement is a valid node.
pub unsafe fn is_dumped_flag(statement: *mut pg_sys::Node) -> bool {
    // SAFETY: the statement is a valid node.
    unsafe { altered_table(statement) }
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
    heap_part::is_dumping()
        && catalog::relation_kind(part) == b'r'
        && is_closed()
        && privilege::has(part, pg_sys::ACL_SELECT)
        && is_empty(part)
}

fn is_empty(part: Oid) -> bool {
    // SAFETY: the table is open, and COPY has a snapshot. After an error, PostgreSQL releases the scan and the slot.
    catalog::with_relation(part, pg_sys::AccessShareLock, |table| unsafe {
        let scan = heap_part::begin_scan(table, pg_sys::GetActiveSnapshot(), &mut []);
        let slot = pg_sys::table_slot_create(table, std::ptr::null_mut());
        let has_row = pg_sys::heap_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot);
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::heap_endscan(scan);
        !has_row
    })
}

/// Waits for the other workers of a parallel restore that are altering the tiers of a table, because concurrent changes
/// of a row of `pg_class` fail. They may need the table, so it must not be locked yet.
#[pg_guard]
pub unsafe extern "C-unwind" fn before(statement: *mut pg_sys::Node) {
    // SAFETY: the statement is a valid node, and any OID can be locked.
    unsafe {
        if let Some(table) = table::is_loading_dump().then(|| altered_table(statement)).flatten()
            && privilege::owns_relation(table, privilege::current_user())
            && let tiers @ [_, _] = &partition::children(table)[..]
            && tiers.iter().copied().any(real_tables::is_real_table)
        {
            tiers.iter().for_each(|tier| pg_sys::LockRelationOid(*tier, pg_sys::ShareUpdateExclusiveLock as i32));
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn after(statement: *mut pg_sys::Node) {
    // SAFETY: each cast follows a check of the tag, and a CreateForeignTableStmt begins with a CreateStmt.
    unsafe {
        match (*statement).type_ {
            Tag::T_CreateStmt | Tag::T_CreateForeignTableStmt => {
                remove_default_privileges((*statement.cast::<pg_sys::CreateStmt>()).relation)
            }
            Tag::T_CreateSeqStmt => remove_default_privileges((*statement.cast::<pg_sys::CreateSeqStmt>()).sequence),
            Tag::T_GrantStmt => follow_revoke(&*statement.cast()),
            // A dump has these statements after all grants.
            Tag::T_AlterDefaultPrivilegesStmt if restore::is_restoring() && is_installed(c"_confine_parts") => {
                let query = "SELECT coldfront._confine_foreign_tables()";
                xact::with_snapshot(|| call::<()>(pg_sys::InvalidOid, query, &[]));
            }
            _ => {
                let table = altered_table(statement).filter(|table| may_have_parts(*table));
                run(c"_mirror_row_security", table);
            }
        }
    }
}

/// Returns the table whose row security a statement changes.
unsafe fn altered_table(statement: *mut pg_sys::Node) -> Option<Oid> {
    // SAFETY: the tag is checked before the cast, and `cmds` is a list of AlterTableCmds.
    unsafe {
        let alter = &*node::cast::<pg_sys::AlterTableStmt>(statement)?;
        node::members::<pg_sys::AlterTableCmd>(alter.cmds)
            .into_iter()
            .any(|command| ROW_SECURITY.contains(&(*command).subtype))
            .then(|| catalog::resolve(alter.relation))
    }
}

unsafe fn remove_default_privileges(created: *mut pg_sys::RangeVar) {
    // SAFETY: `created` is a RangeVar, whose schema is null or a C string.
    unsafe {
        let schema = catalog::text((*created).schemaname);
        if (schema == "coldfront_archive" || PART_SCHEMAS.contains(&&*schema)) && !config::is_binary_upgrade() {
            xact::see_last_command();
            run(c"_remove_grants", [catalog::resolve(created)]);
        }
    }
}

/// A dump and the extension itself revoke privileges only to grant them again.
unsafe fn follow_revoke(revoke: &pg_sys::GrantStmt) {
    if revoke.is_grant
        || revoke.objtype != pg_sys::ObjectType::OBJECT_TABLE
        || guard::is_suspended()
        || table::is_loading_dump()
    {
        return;
    }
    // SAFETY: the statement names its tables by RangeVars, or their schemas by String nodes.
    let tables: Vec<_> = unsafe {
        match revoke.targtype {
            pg_sys::GrantTargetType::ACL_TARGET_OBJECT => {
                node::members(revoke.objects).into_iter().map(|range| catalog::resolve(range)).collect()
            }
            _ => node::members::<pg_sys::String>(revoke.objects)
                .into_iter()
                .flat_map(|schema| registered_in(pg_sys::get_namespace_oid((*schema).sval, true)))
                .collect(),
        }
    };
    run(c"_confine_parts", tables.into_iter().filter(|table| may_have_parts(*table)));
}

fn registered_in(schema: Oid) -> Vec<Oid> {
    let query = include_str!("../../sql/query/registered_in_schema.sql");
    let list = || xact::with_snapshot(|| call(schema, query, &[]));
    is_installed(c"_confine_parts").then(list).flatten().unwrap_or_default()
}

fn may_have_parts(table: Oid) -> bool {
    matches!(catalog::relation_kind(table), b'p' | b'v') || real_tables::is_real_table(table)
}

/// A database that has not been updated lacks the functions. Its update protects all tables.
fn is_installed(function: &CStr) -> bool {
    privilege::as_bootstrap_superuser(|| catalog::extension_function(function, &[pg_sys::REGCLASSOID]).is_some())
}

fn run(function: &CStr, relations: impl IntoIterator<Item = Oid>) {
    for relation in relations.into_iter().filter(|_| is_installed(function)) {
        let query = format!("SELECT coldfront.{}($1::pg_catalog.regclass)", function.to_string_lossy());
        xact::with_snapshot(|| call::<()>(relation, &query, &[]));
    }
}
