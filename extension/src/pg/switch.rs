//! Runs code temporarily as a different user, and knows whose code is running. See `docs/internals/privileges.md`.

use std::{cell::Cell, ffi::CStr};

use pgrx::{
    pg_guard,
    pg_sys::{self, Oid},
};

use super::{config, own_code};

/// The purpose of the innermost change of user that this module has made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Switch {
    None,
    /// The extension runs its own SQL with more privileges than its caller has.
    Elevated,
    /// PostgreSQL works on a statement of the extension, and must become this role before it evaluates an expression.
    UntilEvaluation(Oid),
    /// The extension runs the expressions or queries of this role.
    To(Oid),
}

thread_local! {
    /// The switch, and the number of functions that were running when it was made.
    static SWITCH: Cell<(Switch, usize)> = const { Cell::new((Switch::None, 0)) };
}

pub fn innermost() -> Switch {
    SWITCH.get().0
}

/// Whether a function that [`own_code`] tracks has been called since the innermost switch, and is still running.
fn is_in_function() -> bool {
    own_code::depth() > SWITCH.get().1
}

/// A test that needs no lookup, and is false for the statements that a client sends.
pub fn may_be_privileged() -> bool {
    is_in_function() || innermost() == Switch::Elevated
}

/// Whether the extension's own code is running with an administrator's privileges. That is a state and not a role: the
/// statements of a client are never privileged, and neither is the work for an owner who happens to be a superuser.
pub fn is_privileged() -> bool {
    match is_in_function() {
        true => innermost() != Switch::To(current_user()) && is_administrator() && own_code::is_member_running(),
        false => innermost() == Switch::Elevated && is_administrator(),
    }
}

/// Whether the running code may be that of another role than the one that has logged in, as in an index build.
pub fn is_restricted() -> bool {
    // SAFETY: the function only reads process-local state.
    unsafe { pg_sys::InSecurityRestrictedOperation() }
}

/// Restores the user and the security context when dropped, including during unwinding.
struct Restore {
    user: Oid,
    context: i32,
}

impl Restore {
    fn present() -> Self {
        let mut restore = Self { user: Oid::INVALID, context: 0 };
        // SAFETY: the out-pointers are valid.
        unsafe { pg_sys::GetUserIdAndSecContext(&raw mut restore.user, &raw mut restore.context) };
        restore
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        // SAFETY: both values came from GetUserIdAndSecContext in this process.
        unsafe { pg_sys::SetUserIdAndSecContext(self.user, self.context) };
    }
}

/// Changes the user, and forbids SET ROLE. The caller holds a [`Restore`].
fn become_user(user: Oid, flags: u32) {
    let (mut former, mut context) = (Oid::INVALID, 0);
    // SAFETY: the out-pointers are valid, and the context only gains flags.
    unsafe {
        pg_sys::GetUserIdAndSecContext(&raw mut former, &raw mut context);
        pg_sys::SetUserIdAndSecContext(user, context | (pg_sys::SECURITY_LOCAL_USERID_CHANGE | flags) as i32);
    }
}

fn with_switch<T>(switch: Switch, f: impl FnOnce() -> T) -> T {
    let _restore = Restore::present();
    config::with_local(&SWITCH, (switch, own_code::depth()), f)
}

/// Runs `f` as the bootstrap superuser. `f` may only run SQL that this crate ships.
///
/// The search path is pinned, because the caller's own could supply the function behind something as plain as `=`.
pub fn as_bootstrap_superuser<T>(f: impl FnOnce() -> T) -> T {
    config::with_safe_search_path(|| {
        with_switch(Switch::Elevated, || {
            become_user(pg_sys::BOOTSTRAP_SUPERUSERID.into(), 0);
            f()
        })
    })
}

/// Runs `f` as `user`, with SET ROLE forbidden inside.
pub fn as_user<T>(user: Oid, f: impl FnOnce() -> T) -> T {
    with_switch(Switch::To(user), || {
        become_user(user, 0);
        f()
    })
}

/// Runs `f`, which evaluates expressions that `owner` controls, as that user and without lasting effects on the
/// session. As in REFRESH MATERIALIZED VIEW, the operation is security-restricted and changes of settings are undone.
pub fn as_restricted_owner<T>(owner: Oid, f: impl FnOnce() -> T) -> T {
    with_switch(Switch::To(owner), || {
        become_user(owner, pg_sys::SECURITY_RESTRICTED_OPERATION);
        undoing_settings(f)
    })
}

/// Like [`as_restricted_owner`] in privileged work. The statement of a client stays that client's, as in PostgreSQL itself.
pub fn unprivileged<T>(owner: Oid, f: impl FnOnce() -> T) -> T {
    if may_be_privileged() && is_privileged() { as_restricted_owner(owner, f) } else { f() }
}

fn undoing_settings<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: the nesting level is closed here, or by the abort that follows an error.
    unsafe {
        let level = pg_sys::NewGUCNestLevel();
        let result = f();
        pg_sys::AtEOXact_GUC(false, level);
        result
    }
}

/// Runs `f` as the current user for as long as PostgreSQL evaluates no expression, and from then on like
/// [`as_restricted_owner`]. This lets a statement find names that the owner may not look up, or change a part that the
/// owner may not change, although PostgreSQL may check a literal or fold an expression at any point of it.
pub fn until_evaluation<T>(owner: Oid, f: impl FnOnce() -> T) -> T {
    with_switch(Switch::UntilEvaluation(owner), || undoing_settings(f))
}

/// A test that needs no lookup of whether [`before_evaluation`] has work. An event trigger keeps its privileges.
pub fn awaits_evaluation() -> bool {
    matches!(innermost(), Switch::UntilEvaluation(_)) && !is_in_function()
}

/// Ends the privileged part of [`until_evaluation`].
pub fn give_up_privileges() {
    if let Switch::UntilEvaluation(owner) = innermost() {
        become_user(owner, pg_sys::SECURITY_RESTRICTED_OPERATION);
    }
}

/// PostgreSQL announces each function of an expression before it evaluates any of it. It has by then checked the
/// privilege to execute this one, but for the former user.
#[pg_guard]
pub extern "C-unwind" fn before_evaluation(function: Oid) {
    if !is_administrator() || innermost() == Switch::UntilEvaluation(current_user()) {
        return;
    }
    give_up_privileges();
    // SAFETY: the function exists, because the executor is about to call it.
    unsafe {
        let outcome =
            pg_sys::object_aclcheck(pg_sys::ProcedureRelationId, function, current_user(), pg_sys::ACL_EXECUTE.into());
        if outcome != pg_sys::AclResult::ACLCHECK_OK {
            pg_sys::aclcheck_error(outcome, pg_sys::ObjectType::OBJECT_FUNCTION, pg_sys::get_func_name(function));
        }
    }
}

/// The user whose privileges apply now.
pub fn current_user() -> Oid {
    // SAFETY: the function only reads process-local state.
    unsafe { pg_sys::GetUserId() }
}

/// Whether `user` inherits the privileges of `role`, or is a superuser.
pub fn has_privileges_of(user: Oid, role: Oid) -> bool {
    // SAFETY: the lookup accepts any OIDs.
    unsafe { pg_sys::has_privs_of_role(user, role) }
}

pub fn is_superuser_role(user: Oid) -> bool {
    // SAFETY: the lookup accepts any OID.
    unsafe { pg_sys::superuser_arg(user) }
}

/// Whether the current user is a superuser or has the privileges of `coldfront_admin`.
pub fn is_administrator() -> bool {
    is_administrator_role(current_user())
}

/// Like [`is_administrator`], for any role.
pub fn is_administrator_role(user: Oid) -> bool {
    is_member(user, c"coldfront_admin")
}

/// Whether the current user is a superuser or has the privileges of a role, which need not exist.
pub fn has_role(name: &CStr) -> bool {
    is_member(current_user(), name)
}

fn is_member(user: Oid, name: &CStr) -> bool {
    is_superuser_role(user) || {
        // SAFETY: the name is a valid C string, and a missing role gives InvalidOid.
        let role = unsafe { pg_sys::get_role_oid(name.as_ptr(), true) };
        role != Oid::INVALID && has_privileges_of(user, role)
    }
}
