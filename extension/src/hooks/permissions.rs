//! Keeps `pg_read_all_data` away from the lake's credentials and the stored errors, `pg_write_all_data` away from the
//! extension's own tables, and the roles that policies restrict away from the foreign table, to which PostgreSQL applies none.
//!
//! PostgreSQL gives the two roles privileges on every relation, and REVOKE cannot take them away. The keys of the store
//! allow writes, however, and a changed row of the catalog or of a delta corrupts a table. On these relations a member
//! therefore needs the same explicit privileges as any other role.

use coldfront_core::sqlstate;
use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::{installation, table::Table},
    error::{Error, OrRaise},
    pg::{
        catalog, gate, partition, privilege, simplified,
        tree::{List, Tree},
    },
    rollup,
    table::restore,
};

const INTERNAL_SCHEMAS: [&str; 4] = ["coldfront", "coldfront_archive", "coldfront_catalog", "coldfront_delta"];
/// The tables with errors, stale buckets or the content of files, which can quote rows that policies hide. Dumps include none of
/// them.
const QUOTING_TABLES: [&str; 18] = [
    "archive_failure",
    "backup_file",
    "damaged_file",
    "former_warehouse",
    "key_check",
    "maintenance_run",
    "mesh_relations",
    "mesh_servers",
    "offload_bucket",
    "pending_drop",
    "publish_location",
    "publish_object",
    "publish_table",
    "rejected_copy",
    "rollup_change",
    "rollup_state",
    "server_run",
    "skipped_step",
];

static mut PREVIOUS: pg_sys::ExecutorCheckPerms_hook_type = None;

/// Whether reading these columns of a relation shows credentials. Column zero is the whole row.
fn shows_credentials(relation: pg_sys::Oid, columns: &[i16]) -> bool {
    let view = catalog::relation_oid("coldfront", "storage_secret");
    if view == 0 || !installation::is_present() {
        return false;
    }
    if relation == pg_sys::UserMappingRelationId {
        return columns.iter().any(|column| [0, pg_sys::Anum_pg_user_mapping_umoptions as i16].contains(column));
    }
    // A long token is stored out of line.
    let toast = catalog::relation_oid("pg_toast", &format!("pg_toast_{}", pg_sys::UserMappingRelationId.to_u32()));
    [view, toast].contains(&relation.to_u32())
}

fn quotes_rows(relation: pg_sys::Oid) -> bool {
    let (schema, name) = catalog::schema_and_name(relation);
    // A long value is stored out of line, in a table that PostgreSQL names after the OID of its own.
    if schema == "pg_toast" {
        let table = name.strip_prefix("pg_toast_").and_then(|oid| oid.parse::<u32>().ok()).map(pg_sys::Oid::from);
        return table.is_some_and(|table| catalog::relation_kind(table) == b'r' && quotes_rows(table));
    }
    schema == "coldfront" && QUOTING_TABLES.contains(&name.as_str()) && installation::is_present()
}

/// Returns the table of a foreign table if its policies apply to a user. Those of a tiered table never restrict its
/// owner here, because the archiver reads the foreign table with the owner's privileges.
fn restricting_table(foreign_table: pg_sys::Oid, user: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let table = catalog::is_cold_schema(foreign_table).then(|| Table::real_table_of(foreign_table))??;
    partition::parent(table)
        .filter(|tiered| privilege::has_row_security(*tiered, user) && !privilege::owns_relation(*tiered, user))
        .filter(|_| Table::is_cold_partition(table))
        .or_else(|| privilege::has_row_security(table, user).then_some(table))
}

/// Whether a relation is the delta of a table whose policies apply to a user. It has the hashes of keys.
fn is_restricted_delta(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    let (schema, name) = catalog::schema_and_name(relation);
    schema == "coldfront_delta"
        && restricting_table(catalog::relation_oid("coldfront_cold", &name).into(), user).is_some()
}

/// Returns the error for an entry that reads a foreign table in place of a table with policies. Writes need no test,
/// because they are redirected to the table or rejected.
fn bypass_of_policies(entry: Tree<pg_sys::RangeTblEntry>, accesses: List<pg_sys::RTEPermissionInfo>) -> Option<Error> {
    (entry.relkind() == b'f' && entry.perminfoindex() != 0).then_some(())?;
    let access = privilege::access_of(entry, accesses);
    (access.required_perms() & pg_sys::AclMode::from(pg_sys::ACL_SELECT) != 0).then_some(())?;
    let table = catalog::qualified_name(restricting_table(access.relid(), privilege::checked_user(access))?);
    Some(denial(access, format!("It would bypass the row security of {table}. Read that table instead.")))
}

fn denial(access: Tree<pg_sys::RTEPermissionInfo>, hint: impl Into<String>) -> Error {
    let message = format!("coldfront: permission denied for relation {}", catalog::qualified_name(access.relid()));
    Error::refused(sqlstate::INSUFFICIENT_PRIVILEGE, message, hint)
}

/// Whether an access that PostgreSQL has allowed touches a protected relation and rests on a predefined role alone.
fn is_denied(access: Tree<pg_sys::RTEPermissionInfo>) -> bool {
    let user = privilege::checked_user(access);
    [
        (pg_sys::ACL_SELECT, pg_sys::ROLE_PG_READ_ALL_DATA, Some(access.selected_cols())),
        (pg_sys::ACL_INSERT, pg_sys::ROLE_PG_WRITE_ALL_DATA, Some(access.inserted_cols())),
        (pg_sys::ACL_UPDATE, pg_sys::ROLE_PG_WRITE_ALL_DATA, Some(access.updated_cols())),
        (pg_sys::ACL_DELETE, pg_sys::ROLE_PG_WRITE_ALL_DATA, None),
    ]
    .into_iter()
    .filter(|(mode, role, _)| {
        access.required_perms() & pg_sys::AclMode::from(*mode) != 0
            && privilege::is_ordinary_member(user, (*role).into())
    })
    .any(|(mode, _, set)| {
        let columns = set.map(privilege::column_numbers).unwrap_or_default();
        let is_protected = match mode {
            pg_sys::ACL_SELECT => {
                shows_credentials(access.relid(), &columns)
                    || quotes_rows(access.relid())
                    || is_restricted_delta(access.relid(), user)
            }
            _ => {
                installation::is_present()
                    && INTERNAL_SCHEMAS.contains(&catalog::schema_and_name(access.relid()).0.as_str())
            }
        };
        is_protected && !privilege::is_granted(access.relid(), &columns, user, mode)
    })
}

/// Runs after PostgreSQL's own check has passed, for queries and for COPY.
#[pg_guard]
unsafe extern "C-unwind" fn check(tables: *mut pg_sys::List, accesses: *mut pg_sys::List, raises: bool) -> bool {
    // SAFETY: the executor passes a range table and its permission nodes.
    let (entries, list) =
        unsafe { (List::<pg_sys::RangeTblEntry>::new(tables), List::<pg_sys::RTEPermissionInfo>::new(accesses)) };
    gate::check::before_execution(entries);
    simplified::before_execution();
    restore::refuse_missed_untiering(entries, list).or_raise();
    let hint = "pg_read_all_data does not cover the lake's credentials, stored errors or rows that policies hide, \
                and pg_write_all_data does not cover the internal tables of ColdFront. These need an explicit \
                privilege.";

    let denied = (entries.iter().find_map(|entry| bypass_of_policies(entry, list)))
        .or_else(|| list.iter().find_map(rollup::access::denial_of))
        .or_else(|| list.iter().find(|access| is_denied(*access)).map(|access| denial(access, hint)));
    match denied {
        Some(error) if raises => error.raise(),
        Some(_) => false,
        // SAFETY: the previous hook does not change after the preload, and gets the arguments unchanged.
        None => unsafe {
            PREVIOUS.is_none_or(|previous| pg_sys::ffi::pg_guard_ffi_boundary(|| previous(tables, accesses, raises)))
        },
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS = pg_sys::ExecutorCheckPerms_hook;
        pg_sys::ExecutorCheckPerms_hook = Some(check);
    }
}
