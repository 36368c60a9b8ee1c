//! The entry points through which an ordinary role manages and watches its own tables.
//!
//! A routine `name` or `_name` that is declared with one of the symbols here passes its arguments to `_do_name`,
//! which has the same signature. Unlike SECURITY DEFINER, this knows the caller.

use std::{cell::Cell, ffi::CString};

use coldfront_core::sqlstate;
use pgrx::{
    PgMemoryContexts, pg_extern, pg_guard,
    pg_sys::{self, Datum, Oid},
};

use super::tier_changes::begin_owner_call;
use crate::{
    catalog::{programs, stable_names},
    error::Error,
    pg::{
        call::Call,
        catalog, config,
        deadline::{Share, watch},
        functions, held_names, privilege, switch, user_code,
    },
};

thread_local! {
    static ORDINARY_CALLER: Cell<Option<Oid>> = const { Cell::new(None) };
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_owner_call() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

/// Serves a routine whose first argument is a relation. Any caller but an administrator must own it.
#[unsafe(no_mangle)]
#[pg_guard]
pub unsafe extern "C-unwind" fn coldfront_owner_call(call: Call<'_>) -> Datum {
    stable_names::keep();
    let relation = call.oid_argument(0).unwrap_or_default();
    if privilege::is_administrator() {
        held_names::hold_for_queries(relation);
    } else {
        if catalog::owner(relation) == Oid::INVALID {
            Error::value("42809", "coldfront: the first argument is not an existing relation").raise();
        }
        begin_owner_call(relation);
    }
    // SAFETY: PostgreSQL has made the call.
    let run = || held_names::across_commits(|| user_code::without_false_cancel(|| unsafe { forward(call) }));
    // SAFETY: a call that PostgreSQL has made has an FmgrInfo.
    let is_advice = functions::name(unsafe { (*(*call.as_ptr()).flinfo).fn_oid }) == "_advise_table";
    let result = if is_advice { watch::in_report(Share::Brief, run) } else { run() };
    held_names::verify_latest();
    result
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_owner_report() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

/// Serves a routine that reports on several tables. It must leave out those that `coldfront._is_shown()` rejects, and cannot
/// run their owners' functions.
#[unsafe(no_mangle)]
#[pg_guard]
pub unsafe extern "C-unwind" fn coldfront_owner_report(call: Call<'_>) -> Datum {
    stable_names::keep_schemas();
    // SAFETY: PostgreSQL has made the call.
    user_code::refusing(|| unsafe { forward(call) })
}

#[unsafe(no_mangle)]
pub extern "C" fn pg_finfo_coldfront_client_report() -> &'static pg_sys::Pg_finfo_record {
    &super::VERSION_1
}

/// Like [`coldfront_owner_report`], for a routine that a SECURITY DEFINER function calls for an ordinary client.
#[unsafe(no_mangle)]
#[pg_guard]
pub unsafe extern "C-unwind" fn coldfront_client_report(call: Call<'_>) -> Datum {
    stable_names::keep_schemas();
    // SAFETY: PostgreSQL has made the call.
    let run = || user_code::refusing(|| unsafe { forward(call) });
    config::with_local(&ORDINARY_CALLER, Some(_client()), run)
}

/// Calls the implementation, which for an ordinary role runs as a superuser.
///
/// # Safety
/// `call` is a valid call of an entry point.
unsafe fn forward(call: Call<'_>) -> Datum {
    let call = call.as_ptr();
    // SAFETY: the implementation has the entry point's signature. The call gets its own FmgrInfo back in any case.
    unsafe {
        let target = implementation(&mut *(*call).flinfo);
        let address = (*target).fn_addr.expect("a function has an address");
        let invoke = || pg_sys::ffi::pg_guard_ffi_boundary(|| address(call));
        let run = || config::with_value(&raw mut (*call).flinfo, target, invoke);
        if privilege::is_administrator() {
            return run();
        }
        let caller = Some(privilege::current_user());
        config::with_local(&ORDINARY_CALLER, caller, || privilege::as_bootstrap_superuser(run))
    }
}

/// Looks up the implementation once, because one that returns a set keeps its state there between calls.
///
/// # Safety
/// `entry` belongs to an entry point that is being called.
unsafe fn implementation(entry: &mut pg_sys::FmgrInfo) -> *mut pg_sys::FmgrInfo {
    if entry.fn_extra.is_null() {
        let types = functions::argument_types(entry.fn_oid);
        let name = format!("_do_{}", functions::name(entry.fn_oid).trim_start_matches('_'));
        let find = |name: CString| catalog::installed_function(&name, &types);
        let Some(function) = CString::new(name.as_str()).ok().and_then(find) else {
            Error::value(sqlstate::INTERNAL, format!("coldfront: internal function {name} is missing")).raise()
        };
        // SAFETY: the new FmgrInfo lives in the same memory context as that of the entry point.
        unsafe {
            let target = PgMemoryContexts::For(entry.fn_mcxt).palloc0_struct::<pg_sys::FmgrInfo>();
            pg_sys::fmgr_info_cxt(function, target, entry.fn_mcxt);
            entry.fn_extra = target.cast();
        }
    }
    entry.fn_extra.cast()
}

#[pg_extern]
fn _ordinary_caller() -> Option<Oid> {
    ORDINARY_CALLER.get()
}

/// Returns the role to which a report is shown. The action of a foreign key becomes a table's owner without a function call, and
/// a parallel worker does not know the calls around it, so the outer user need not be the one who reads it there.
#[pg_extern]
fn _client() -> Oid {
    // SAFETY: both only read process-local state.
    let is_unknown = unsafe { pg_sys::InNoForceRLSOperation() || pg_sys::ParallelWorkerNumber >= 0 };
    if is_unknown { switch::UNPRIVILEGED_ROLE } else { switch::client() }
}

#[pg_extern]
fn _is_restricted() -> bool {
    privilege::is_restricted()
}

#[pg_extern]
fn _hold_name(relation: Oid) {
    held_names::hold_for_queries(relation);
}

#[pg_extern]
fn _keep_schema_names() {
    stable_names::keep();
}

#[pg_extern]
fn _keep_schema_names_for_session() {
    stable_names::keep_for_session();
}

#[pg_extern]
fn _enter_own_session(program: Option<&str>) {
    // The code of a table's owner could otherwise make the session of the role that maintains the table unusable.
    if switch::is_restricted() {
        let message = "coldfront: cannot declare a program within a security-restricted operation";
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
    switch::enter_own_session();
    programs::declare(program);
}

#[pg_extern]
fn _own_program() -> Option<&'static str> {
    programs::declared()
}

#[pg_extern]
fn _program_lock_class(program: &str) -> Option<Oid> {
    programs::lock_class(program).map(Oid::from)
}
