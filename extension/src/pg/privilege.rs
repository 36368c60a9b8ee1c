//! Checks privileges, and runs code temporarily as a different user.

use pgrx::pg_sys;

/// Restores the user and the security context when dropped, including during unwinding.
struct Restore {
    user: pg_sys::Oid,
    context: i32,
}

impl Drop for Restore {
    fn drop(&mut self) {
        // SAFETY: both values came from GetUserIdAndSecContext in this process.
        unsafe { pg_sys::SetUserIdAndSecContext(self.user, self.context) };
    }
}

/// Runs `f` as the bootstrap superuser. `f` may only run SQL that this crate ships, with every name qualified.
pub fn as_bootstrap_superuser<T>(f: impl FnOnce() -> T) -> T {
    as_user(pg_sys::Oid::from(pg_sys::BOOTSTRAP_SUPERUSERID), f)
}

/// Runs `f` as `user`, with SET ROLE forbidden inside.
pub fn as_user<T>(user: pg_sys::Oid, f: impl FnOnce() -> T) -> T {
    let mut restore = Restore { user: pg_sys::InvalidOid, context: 0 };
    // SAFETY: out-pointers are valid; the context only gains a flag.
    unsafe {
        pg_sys::GetUserIdAndSecContext(&raw mut restore.user, &raw mut restore.context);
        pg_sys::SetUserIdAndSecContext(user, restore.context | pg_sys::SECURITY_LOCAL_USERID_CHANGE as i32);
    }
    let _restore = restore;
    f()
}

/// Runs `f`, which evaluates expressions that `owner` controls, as that user and without lasting effects on the
/// session. As in REFRESH MATERIALIZED VIEW, the operation is security-restricted and changes of settings are undone.
pub fn as_restricted_owner<T>(owner: pg_sys::Oid, f: impl FnOnce() -> T) -> T {
    as_user(owner, || {
        let (mut user, mut context) = (pg_sys::InvalidOid, 0_i32);
        // SAFETY: the out-pointers are valid, and `as_user` restores the context. The nesting level is closed here, or
        // by the abort that follows an error.
        unsafe {
            pg_sys::GetUserIdAndSecContext(&raw mut user, &raw mut context);
            pg_sys::SetUserIdAndSecContext(user, context | pg_sys::SECURITY_RESTRICTED_OPERATION as i32);
            let level = pg_sys::NewGUCNestLevel();
            let result = f();
            pg_sys::AtEOXact_GUC(false, level);
            result
        }
    })
}

/// Runs `f` so that row security does not apply to the owner of a table, as in the checks of a foreign key.
pub fn without_forced_row_security<T>(f: impl FnOnce() -> T) -> T {
    as_user(current_user(), || {
        let (mut user, mut context) = (pg_sys::InvalidOid, 0_i32);
        // SAFETY: the out-pointers are valid, and `as_user` restores the context.
        unsafe {
            pg_sys::GetUserIdAndSecContext(&raw mut user, &raw mut context);
            pg_sys::SetUserIdAndSecContext(user, context | pg_sys::SECURITY_NOFORCE_RLS as i32);
        }
        f()
    })
}

/// Whether row security restricts what `user` sees of a table.
pub fn has_row_security(table: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    // SAFETY: the lookup accepts any OIDs, and is told not to raise an error.
    unsafe { pg_sys::check_enable_rls(table, user, true) == pg_sys::CheckEnableRlsResult::RLS_ENABLED as i32 }
}

/// Runs `f` with a search path on which the user cannot supply operators or functions. Literals are parsed as in the
/// extension's SQL functions, which may have built the statement (`sql/finalize/pinned_settings.sql`).
pub fn with_safe_search_path<T>(f: impl FnOnce() -> T) -> T {
    use super::config::with_setting;
    with_setting(c"search_path", c"pg_catalog, pg_temp", || {
        with_setting(c"standard_conforming_strings", c"on", || with_setting(c"array_nulls", c"on", f))
    })
}

/// The user whose privileges apply now.
pub fn current_user() -> pg_sys::Oid {
    // SAFETY: the function only reads process-local state.
    unsafe { pg_sys::GetUserId() }
}

/// Whether `user` owns a relation, directly or through a role, or is a superuser.
pub fn owns_relation(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    // SAFETY: the lookup accepts any OID, and raises an error if the relation does not exist.
    unsafe { pg_sys::object_ownercheck(pg_sys::RelationRelationId, relation, user) }
}

/// Whether `user` inherits the privileges of `role` and is not a superuser. PostgreSQL caches both answers.
pub fn is_ordinary_member(user: pg_sys::Oid, role: pg_sys::Oid) -> bool {
    // SAFETY: both catalog lookups accept any OID.
    unsafe { pg_sys::has_privs_of_role(user, role) && !pg_sys::superuser_arg(user) }
}

/// Whether the ACL of a relation, or that of each of `columns`, gives `user` a privilege. Predefined roles imply
/// nothing here.
pub fn is_granted(relation: pg_sys::Oid, columns: &[i16], user: pg_sys::Oid, privilege: u32) -> bool {
    let (cache, mode) = (pg_sys::SysCacheIdentifier::RELOID as i32, pg_sys::AclMode::from(privilege));
    // SAFETY: the pg_class tuple stays pinned until its ACL has been evaluated.
    unsafe {
        let tuple = pg_sys::SearchSysCache1(cache, relation.into());
        if tuple.is_null() {
            return false;
        }
        let owner = (*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_class>()).relowner;
        let mut is_default = false;
        let stored = pg_sys::SysCacheGetAttr(cache, tuple, pg_sys::Anum_pg_class_relacl as i16, &raw mut is_default);
        let acl = match is_default {
            true => pg_sys::acldefault(pg_sys::ObjectType::OBJECT_TABLE, owner),
            false => pg_sys::pg_detoast_datum(stored.cast_mut_ptr()).cast(),
        };
        let on_relation = pg_sys::aclmask(acl, user, owner, mode, pg_sys::AclMaskHow::ACLMASK_ANY) != 0;
        pg_sys::ReleaseSysCache(tuple);
        let on_column = |column: &i16| {
            *column != 0
                && pg_sys::pg_attribute_aclcheck(relation, *column, user, mode) == pg_sys::AclResult::ACLCHECK_OK
        };
        on_relation || (!columns.is_empty() && columns.iter().all(on_column))
    }
}

pub fn is_superuser() -> bool {
    // SAFETY: a catalog lookup inside a transaction.
    unsafe { pg_sys::superuser() }
}

/// Whether the current user is a superuser or has the privileges of `coldfront_admin`.
pub fn is_administrator() -> bool {
    is_administrator_role(current_user())
}

/// Like [`is_administrator`], for any role.
pub fn is_administrator_role(user: pg_sys::Oid) -> bool {
    is_member(user, c"coldfront_admin")
}

/// Whether the current user is a superuser or has the privileges of a role, which need not exist.
pub fn has_role(name: &std::ffi::CStr) -> bool {
    is_member(current_user(), name)
}

fn is_member(user: pg_sys::Oid, name: &std::ffi::CStr) -> bool {
    // SAFETY: the name is a valid C string, and a missing role gives InvalidOid.
    unsafe {
        let role = pg_sys::get_role_oid(name.as_ptr(), true);
        pg_sys::superuser_arg(user) || role != pg_sys::InvalidOid && pg_sys::has_privs_of_role(user, role)
    }
}

/// Raises an error unless the current user owns a relation or its schema, as DROP TABLE does.
pub fn require_owner(relation: pg_sys::Oid) {
    // SAFETY: the lookups run inside a transaction, and the name is a palloc'd C string.
    unsafe {
        let schema = pg_sys::get_rel_namespace(relation);
        if !owns_relation(relation, current_user())
            && !pg_sys::object_ownercheck(pg_sys::NamespaceRelationId, schema, current_user())
        {
            let name = pg_sys::get_rel_name(relation);
            pg_sys::aclcheck_error(pg_sys::AclResult::ACLCHECK_NOT_OWNER, pg_sys::ObjectType::OBJECT_TABLE, name);
        }
    }
}

/// Whether a user has the privilege USAGE on the schema of a relation.
pub fn may_use_schema_of(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    let usage = pg_sys::ACL_USAGE.into();
    // SAFETY: the lookups run inside a transaction, and the relation exists.
    unsafe {
        let schema = pg_sys::get_rel_namespace(relation);
        pg_sys::object_aclcheck(pg_sys::NamespaceRelationId, schema, user, usage) == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// Whether the current user has a privilege on a whole relation.
pub fn has(relation: pg_sys::Oid, privilege: u32) -> bool {
    // SAFETY: the lookup runs inside a transaction.
    unsafe { pg_sys::pg_class_aclcheck(relation, current_user(), privilege.into()) == pg_sys::AclResult::ACLCHECK_OK }
}

/// Whether the current user may read at least one column of a relation.
pub fn may_select_any_column(relation: pg_sys::Oid) -> bool {
    let (select, any) = (pg_sys::ACL_SELECT.into(), pg_sys::AclMaskHow::ACLMASK_ANY);
    // SAFETY: the lookup runs inside a transaction.
    unsafe {
        has(relation, pg_sys::ACL_SELECT)
            || pg_sys::pg_attribute_aclcheck_all(relation, current_user(), select, any)
                == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// Whether the current user may read all rows and columns of a relation.
pub fn sees_all_of(relation: pg_sys::Oid) -> bool {
    has(relation, pg_sys::ACL_SELECT) && !has_row_security(relation, current_user())
}

/// Raises an error if the current user lacks a privilege on a relation.
pub fn require(relation: pg_sys::Oid, privilege: u32) {
    if !has(relation, privilege) {
        deny(relation);
    }
}

/// Raises PostgreSQL's error for a missing privilege on a relation.
pub fn deny(relation: pg_sys::Oid) {
    // SAFETY: the lookups run inside a transaction, and the name is a palloc'd C string.
    unsafe {
        let kind = pg_sys::get_relkind_objtype(pg_sys::get_rel_relkind(relation));
        pg_sys::aclcheck_error(pg_sys::AclResult::ACLCHECK_NO_PRIV, kind, pg_sys::get_rel_name(relation));
    }
}

/// Returns the role whose privileges an access needs, which for a view's table is the view's owner.
pub fn checked_user(access: &pg_sys::RTEPermissionInfo) -> pg_sys::Oid {
    if access.checkAsUser == pg_sys::InvalidOid { current_user() } else { access.checkAsUser }
}

/// The column numbers in a set of an `RTEPermissionInfo`.
///
/// # Safety
/// `set` is null or a valid Bitmapset.
pub unsafe fn column_numbers(set: *const pg_sys::Bitmapset) -> Vec<i16> {
    // SAFETY: `set` is null or valid, and bms_next_member accepts both.
    let next = |member: &i32| Some(unsafe { pg_sys::bms_next_member(set, *member) }).filter(|next| *next >= 0);
    std::iter::successors(next(&-1), next)
        .map(|member| (member + pg_sys::FirstLowInvalidHeapAttributeNumber) as i16)
        .collect()
}

/// Whether a query must fail because its user may not read the columns of a relation that it uses.
///
/// # Safety
/// `entry` is a relation in the range table of `query`.
pub unsafe fn lacks_select(query: *mut pg_sys::Query, entry: &pg_sys::RangeTblEntry) -> bool {
    use pg_sys::{
        AclMaskHow::{ACLMASK_ALL, ACLMASK_ANY},
        AclResult::ACLCHECK_OK,
    };
    // SAFETY: an entry with such an index has a node in the list, and the lookups run inside a transaction.
    entry.perminfoindex != 0
        && unsafe {
            let access = &*pg_sys::getRTEPermissionInfo((*query).rteperminfos, std::ptr::from_ref(entry).cast_mut());
            let (user, select) = (checked_user(access), pg_sys::AclMode::from(pg_sys::ACL_SELECT));
            let is_denied = |column| match column {
                0 => pg_sys::pg_attribute_aclcheck_all(entry.relid, user, select, ACLMASK_ALL) != ACLCHECK_OK,
                _ => pg_sys::pg_attribute_aclcheck(entry.relid, column, user, select) != ACLCHECK_OK,
            };
            access.requiredPerms & select != 0
                && pg_sys::pg_class_aclcheck(entry.relid, user, select) != ACLCHECK_OK
                && (pg_sys::pg_attribute_aclcheck_all(entry.relid, user, select, ACLMASK_ANY) != ACLCHECK_OK
                    || column_numbers(access.selectedCols).into_iter().any(is_denied))
        }
}
