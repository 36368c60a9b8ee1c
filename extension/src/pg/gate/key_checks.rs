//! Plans PostgreSQL's validation of a foreign key without the privileges of either side.
//!
//! Attaching or detaching a partition makes PostgreSQL join the two tables of each foreign key as the current user. The
//! extension's statement names only one of them, so the gate cannot know that the other has its own owner and expressions.

use std::ffi::{CStr, c_char};

use pgrx::{
    pg_guard,
    pg_sys::{self, Oid, ffi::pg_guard_ffi_boundary},
};

use super::roles;
use crate::pg::{
    catalog,
    switch::{self, Switch},
    tree::{Tree, Walk},
};

/// How the queries of `RI_Initial_Check` and `RI_PartitionRemove_Check` begin. An imitation can only lose privileges.
const PREFIX: &[u8] = b"SELECT fk.";

/// Runs `plan`, which plans a statement. An error leaves this function by a long jump.
///
/// # Safety
/// `text` is null or a C string. A long jump out of `plan` or out of this function skips no Rust destructor.
pub unsafe fn plan<T: Copy>(statement: Tree<pg_sys::Query>, text: *const c_char, plan: impl FnOnce() -> T + Copy) -> T {
    // SAFETY: the text is not null at that point.
    let is_key_check = || !text.is_null() && unsafe { CStr::from_ptr(text) }.to_bytes().starts_with(PREFIX);
    let role = if switch::innermost() != Switch::None && is_key_check() { role_for(statement) } else { Oid::INVALID };
    if role == Oid::INVALID {
        return plan();
    }
    // SAFETY: the inner boundary turns an error into a panic, which restores the user, and the outer one turns it back.
    unsafe { pgrx::pgrx_extern_c_guard(|| switch::as_restricted_owner(role, || pg_guard_ffi_boundary(plan))) }
}

/// Returns an invalid OID if the current user is the right one.
#[pg_guard]
extern "C-unwind" fn role_for(statement: Tree<pg_sys::Query>) -> Oid {
    let (mut tables, user) = (Vec::new(), switch::current_user());
    statement.for_each_query(|query| tables.extend(query.rteperminfos().iter().map(|access| access.relid())));
    let parts = tables.into_iter().flat_map(|table| catalog::with_descendants(table, pg_sys::NoLock));
    let role = roles::common_role(parts.map(catalog::owner)).map(|role| roles::within(user, role));
    role.filter(|role| *role != user).unwrap_or(Oid::INVALID)
}
