//! Plans the queries that PostgreSQL itself runs within the gate's DDL without the privileges of any of their tables' owners.
//!
//! Attaching or detaching a partition makes PostgreSQL join the two tables of each foreign key as the current user. The
//! extension's statement names only one of them, so the gate cannot know that the other has its own owner and expressions.

use pgrx::{
    pg_guard,
    pg_sys::{self, Oid, ffi::pg_guard_ffi_boundary},
};

use super::{ddl, roles};
use crate::pg::{
    catalog, switch,
    tree::{Tree, Walk},
};

/// Runs `plan`, which plans a statement. An error leaves this function by a long jump.
///
/// # Safety
/// A long jump out of `plan` or out of this function skips no Rust destructor.
pub unsafe fn plan<T: Copy>(statement: Tree<pg_sys::Query>, plan: impl FnOnce() -> T + Copy) -> T {
    let may_apply = switch::awaits_evaluation() || switch::may_be_privileged();
    let role = if may_apply { role_for(statement) } else { Oid::INVALID };
    if role == Oid::INVALID {
        return plan();
    }
    // SAFETY: the inner boundary turns an error into a panic, which restores the user, and the outer one turns it back.
    unsafe { pgrx::pgrx_extern_c_guard(|| switch::as_restricted_owner(role, || pg_guard_ffi_boundary(plan))) }
}

/// Returns an invalid OID if the current user is the right one. The queries of an older release's functions are planned in
/// the same way.
#[pg_guard]
extern "C-unwind" fn role_for(statement: Tree<pg_sys::Query>) -> Oid {
    if !(switch::awaits_evaluation() || ddl::is_older_sql() && switch::is_privileged()) {
        return Oid::INVALID;
    }
    let (mut tables, user) = (Vec::new(), switch::current_user());
    statement.for_each_query(|query| tables.extend(query.rteperminfos().iter().map(|access| access.relid())));
    let parts = tables.into_iter().flat_map(|table| catalog::with_descendants(table, pg_sys::NoLock));
    let Some(role) = roles::common_role(parts.map(catalog::owner)).map(|role| roles::within(user, role)) else {
        return Oid::INVALID;
    };
    let role = roles::in_this_session(role);
    // The query can call the cast between the types of the two keys, which an administrator does not trust.
    switch::change_awaited_role(|awaited| if switch::is_administrator_role(awaited) { role } else { awaited });
    if role == user { Oid::INVALID } else { role }
}
