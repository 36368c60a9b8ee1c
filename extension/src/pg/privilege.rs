//! Checks privileges.

use pgrx::pg_sys;

pub use super::switch::{
    as_bootstrap_superuser, as_restricted_owner, as_user, current_user, has_privileges_of, has_role, is_administrator,
    is_administrator_role, is_restricted, is_superuser_role,
};
use super::{
    handles::OpenRel,
    tree::{List, Set, Tree},
};

/// Whether row security restricts what `user` sees of a table.
pub fn has_row_security(table: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    // SAFETY: the lookup accepts any OIDs, and is told not to raise an error.
    unsafe { pg_sys::check_enable_rls(table, user, true) == pg_sys::CheckEnableRlsResult::RLS_ENABLED as i32 }
}

/// Returns the role whose privileges and policies apply to the query of a view.
pub fn role_of_view(view: pg_sys::Oid) -> pg_sys::Oid {
    let opened = OpenRel::open(view, pg_sys::AccessShareLock);
    let class = opened.get().class();
    assert_eq!(class.relkind as u8, pg_sys::RELKIND_VIEW);
    // SAFETY: the options of a view are null or ViewOptions.
    let options = unsafe { opened.get().read(|entry| entry.rd_options).cast::<pg_sys::ViewOptions>().as_ref() };
    if options.is_some_and(|it| it.security_invoker) { current_user() } else { class.relowner }
}

/// Whether `user` owns a relation, directly or through a role, or is a superuser.
pub fn owns_relation(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    owns(pg_sys::RelationRelationId, relation, user)
}

/// Whether the client may see the errors of the work on a relation, which can quote its rows. With an invalid OID, only an
/// administrator may. This is the rule of `coldfront._shows_values()`.
pub fn sees_errors_of(relation: pg_sys::Oid) -> bool {
    let client = super::switch::client();
    is_administrator_role(client)
        || super::syscache::class(relation).is_some_and(|class| has_privileges_of(client, class.relowner))
}

/// Like [`owns_relation`], for an object in the system catalog `class`.
pub fn owns(class: pg_sys::Oid, object: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    // SAFETY: the lookup accepts any OIDs, and raises an error if the object does not exist.
    unsafe { pg_sys::object_ownercheck(class, object, user) }
}

/// Whether `user` inherits the privileges of `role` and is not a superuser. PostgreSQL caches both answers.
pub fn is_ordinary_member(user: pg_sys::Oid, role: pg_sys::Oid) -> bool {
    has_privileges_of(user, role) && !is_superuser_role(user)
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
        let owner = (*super::syscache::fixed_part(tuple).cast::<pg_sys::FormData_pg_class>()).relowner;
        let mut is_default = false;
        let stored = pg_sys::SysCacheGetAttr(cache, tuple, pg_sys::Anum_pg_class_relacl as i16, &raw mut is_default);
        let acl = match is_default {
            true => pg_sys::acldefault(pg_sys::ObjectType::OBJECT_TABLE, owner),
            false => pg_sys::pg_detoast_datum(stored.cast_mut_ptr()).cast(),
        };
        let on_relation = pg_sys::aclmask(acl, user, owner, mode, pg_sys::AclMaskHow::ACLMASK_ANY) != 0;
        pg_sys::ReleaseSysCache(tuple);
        let on_column = |column: &i16| *column != 0 && user_has_on_column(relation, *column, user, privilege);
        on_relation || (!columns.is_empty() && columns.iter().all(on_column))
    }
}

pub fn is_superuser() -> bool {
    is_superuser_role(current_user())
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

/// Whether a user may create relations where `default_tablespace` would put them.
pub fn may_use_default_tablespace(user: pg_sys::Oid) -> bool {
    // SAFETY: the lookups run inside a transaction, and the first returns an existing tablespace or, for the database's own,
    // an invalid OID.
    unsafe {
        let tablespace = pg_sys::GetDefaultTablespace(pg_sys::RELPERSISTENCE_PERMANENT as _, false);
        tablespace == pg_sys::InvalidOid
            || pg_sys::object_aclcheck(pg_sys::TableSpaceRelationId, tablespace, user, pg_sys::ACL_CREATE.into())
                == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// Whether the current user has a privilege on a whole relation.
pub fn has(relation: pg_sys::Oid, privilege: u32) -> bool {
    user_has(relation, current_user(), privilege)
}

/// Like [`has`], for any user. If several privileges are given, one is enough.
pub fn user_has(relation: pg_sys::Oid, user: pg_sys::Oid, privilege: u32) -> bool {
    // SAFETY: the lookup runs inside a transaction.
    unsafe { pg_sys::pg_class_aclcheck(relation, user, privilege.into()) == pg_sys::AclResult::ACLCHECK_OK }
}

/// Whether the current user may read at least one column of a relation.
pub fn may_select_any_column(relation: pg_sys::Oid) -> bool {
    has(relation, pg_sys::ACL_SELECT) || may_select_columns(relation, current_user(), pg_sys::AclMaskHow::ACLMASK_ANY)
}

/// Whether a user may read each column of a relation.
pub fn may_select_all_columns(relation: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    user_has(relation, user, pg_sys::ACL_SELECT) || may_select_columns(relation, user, pg_sys::AclMaskHow::ACLMASK_ALL)
}

/// Returns the current user as it is outside `SECURITY DEFINER` functions.
pub fn outer_user() -> pg_sys::Oid {
    // SAFETY: the function only reads process-local state.
    unsafe { pg_sys::GetOuterUserId() }
}

/// Whether the ACL of any column, or that of each column, lets a user read it.
fn may_select_columns(relation: pg_sys::Oid, user: pg_sys::Oid, how: pg_sys::AclMaskHow::Type) -> bool {
    // SAFETY: the lookup runs inside a transaction.
    unsafe {
        pg_sys::pg_attribute_aclcheck_all(relation, user, pg_sys::ACL_SELECT.into(), how)
            == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// Whether the ACL of a column gives a user a privilege.
pub fn user_has_on_column(relation: pg_sys::Oid, column: i16, user: pg_sys::Oid, privilege: u32) -> bool {
    // SAFETY: the lookup runs inside a transaction, and raises an error for a missing column.
    unsafe { pg_sys::pg_attribute_aclcheck(relation, column, user, privilege.into()) == pg_sys::AclResult::ACLCHECK_OK }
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
pub fn checked_user(access: Tree<pg_sys::RTEPermissionInfo>) -> pg_sys::Oid {
    if access.check_as_user() == pg_sys::InvalidOid { current_user() } else { access.check_as_user() }
}

/// The column numbers in a set of an `RTEPermissionInfo`.
pub fn column_numbers(set: Set) -> Vec<i16> {
    set.iter().map(|member| (member + pg_sys::FirstLowInvalidHeapAttributeNumber) as i16).collect()
}

/// Returns the permissions of an entry, from the list of its query or plan. Panics if it has none.
pub fn access_of<'a>(
    entry: Tree<pg_sys::RangeTblEntry>,
    accesses: List<'a, pg_sys::RTEPermissionInfo>,
) -> Tree<'a, pg_sys::RTEPermissionInfo> {
    let access = (entry.perminfoindex() as usize).checked_sub(1).and_then(|at| accesses.get(at));
    access.filter(|access| access.relid() == entry.relid()).expect("the entry has permissions in this list")
}

/// Whether a query must fail because its user may not read the columns of a relation that it uses.
pub fn lacks_select(query: Tree<pg_sys::Query>, entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    use pg_sys::AclMaskHow::{ACLMASK_ALL, ACLMASK_ANY};

    if entry.perminfoindex() == 0 {
        return false;
    }
    let (relation, access) = (entry.relid(), access_of(entry, query.rteperminfos()));
    let (user, select) = (checked_user(access), pg_sys::ACL_SELECT);
    let is_denied = |column| match column {
        0 => !may_select_columns(relation, user, ACLMASK_ALL),
        _ => !user_has_on_column(relation, column, user, select),
    };
    access.required_perms() & pg_sys::AclMode::from(select) != 0
        && !user_has(relation, user, select)
        && (!may_select_columns(relation, user, ACLMASK_ANY)
            || column_numbers(access.selected_cols()).into_iter().any(is_denied))
}
