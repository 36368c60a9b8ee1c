//! Keeps `pg_read_all_data` away from the lake's credentials, and `pg_write_all_data` away from the extension's own
//! tables.
//!
//! PostgreSQL gives these roles privileges on every relation, and REVOKE cannot take them away. The keys of the store
//! allow writes, however, and a changed row of the catalog or of a delta corrupts a table. On these relations a member
//! therefore needs the same explicit privileges as any other role.

use coldfront_core::sqlstate;
use pgrx::{PgList, pg_guard, pg_sys};

use crate::{
    catalog::real_tables,
    error::Error,
    pg::{catalog, partition, privilege},
};

const INTERNAL_SCHEMAS: [&str; 4] = ["coldfront", "coldfront_archive", "coldfront_catalog", "coldfront_delta"];

static mut PREVIOUS: pg_sys::ExecutorCheckPerms_hook_type = None;

/// Whether reading these columns of a relation shows credentials. Column zero is the whole row.
fn shows_credentials(relation: pg_sys::Oid, columns: &[i16]) -> bool {
    let view = catalog::relation_oid("coldfront", "storage_secret");
    if view == 0 {
        return false;
    }
    if relation == pg_sys::UserMappingRelationId {
        return columns.iter().any(|column| [0, pg_sys::Anum_pg_user_mapping_umoptions as i16].contains(column));
    }
    // A long token is stored out of line.
    let toast = catalog::relation_oid("pg_toast", &format!("pg_toast_{}", pg_sys::UserMappingRelationId.to_u32()));
    [view, toast].contains(&relation.to_u32())
}

/// Whether a relation is the foreign table of a real table whose policies apply to a user.
fn bypasses_row_security(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    catalog::is_cold_schema(relation)
        && real_tables::of_foreign_table(relation).is_some_and(|table| {
            [table].into_iter().chain(partition::parent(table)).any(|table| privilege::has_row_security(table, user))
        })
}

/// The column numbers in a set of an `RTEPermissionInfo`.
///
/// # Safety
/// `set` is null or a valid Bitmapset.
unsafe fn column_numbers(set: *const pg_sys::Bitmapset) -> Vec<i16> {
    // SAFETY: `set` is null or valid, and bms_next_member accepts both.
    let next = |member: &i32| Some(unsafe { pg_sys::bms_next_member(set, *member) }).filter(|next| *next >= 0);
    std::iter::successors(next(&-1), next)
        .map(|member| (member + pg_sys::FirstLowInvalidHeapAttributeNumber) as i16)
        .collect()
}

/// Whether an access that PostgreSQL has allowed touches a protected relation and rests on a predefined role alone.
///
/// # Safety
/// The column sets of `access` are null or valid.
unsafe fn is_denied(access: &pg_sys::RTEPermissionInfo) -> bool {
    let user = privilege::checked_user(access);
    [
        (pg_sys::ACL_SELECT, pg_sys::ROLE_PG_READ_ALL_DATA, access.selectedCols),
        (pg_sys::ACL_INSERT, pg_sys::ROLE_PG_WRITE_ALL_DATA, access.insertedCols),
        (pg_sys::ACL_UPDATE, pg_sys::ROLE_PG_WRITE_ALL_DATA, access.updatedCols),
        (pg_sys::ACL_DELETE, pg_sys::ROLE_PG_WRITE_ALL_DATA, std::ptr::null_mut()),
    ]
    .into_iter()
    .filter(|(mode, role, _)| {
        access.requiredPerms & pg_sys::AclMode::from(*mode) != 0 && privilege::is_ordinary_member(user, (*role).into())
    })
    .any(|(mode, _, set)| {
        // SAFETY: the set is null or one of the valid sets of `access`.
        let columns = unsafe { column_numbers(set) };
        let is_protected = match mode {
            pg_sys::ACL_SELECT => {
                shows_credentials(access.relid, &columns) || bypasses_row_security(access.relid, user)
            }
            _ => INTERNAL_SCHEMAS.contains(&catalog::schema_and_name(access.relid).0.as_str()),
        };
        is_protected && !privilege::is_granted(access.relid, &columns, user, mode)
    })
}

/// Runs after PostgreSQL's own check has passed, for queries and for COPY.
#[pg_guard]
unsafe extern "C-unwind" fn check(tables: *mut pg_sys::List, accesses: *mut pg_sys::List, raises: bool) -> bool {
    // SAFETY: the executor passes a list of valid RTEPermissionInfo nodes. PREVIOUS does not change after the preload.
    unsafe {
        let list = PgList::<pg_sys::RTEPermissionInfo>::from_pg(accesses);
        let denied = list.iter_ptr().find(|access| is_denied(&**access));
        match (denied, PREVIOUS) {
            (Some(access), _) if raises => Error::refused(
                sqlstate::INSUFFICIENT_PRIVILEGE,
                format!("coldfront: permission denied for relation {}", catalog::qualified_name((*access).relid)),
                "pg_read_all_data does not cover the lake's credentials, and pg_write_all_data does not cover the \
                 internal tables of ColdFront. Grant the privilege explicitly, or call coldfront.grant_maintenance() \
                 for the role of the archiver and the compactor.",
            )
            .raise(),
            (Some(_), _) => false,
            (None, Some(previous)) => pg_sys::ffi::pg_guard_ffi_boundary(|| previous(tables, accesses, raises)),
            (None, None) => true,
        }
    }
}

/// Installs the hook.
pub fn install() {
    // SAFETY: this runs once in the single-threaded postmaster, while libraries are preloaded.
    unsafe {
        PREVIOUS = pg_sys::ExecutorCheckPerms_hook;
        pg_sys::ExecutorCheckPerms_hook = Some(check);
    }
}
