//! The gate's form for DDL.
//!
//! An owner may neither look up its table's parts nor create them, and a pass must also work for an owner that has no
//! privilege on its own schema. PostgreSQL therefore finds and creates the objects of such a statement with the caller's
//! privileges. It can fold a partition key, an index expression or a domain's constraint in almost any DDL, however. From
//! the first expression on, the statement runs as the owner.

use std::{
    cell::Cell,
    ffi::{CString, c_char},
};

use pgrx::{
    Spi, pg_guard,
    pg_sys::{self, NodeTag as Tag, Oid, ffi::pg_guard_ffi_boundary},
};

use super::{own_text, roles};
use crate::pg::{catalog, config, process, switch, tree::Tree};

thread_local! {
    /// The text of the DDL that an administrator is running, and the role for its expressions.
    static RUNNING: Cell<Option<(*const c_char, Oid)>> = const { Cell::new(None) };
    static IS_CREATING_FOREIGN_TABLE: Cell<bool> = const { Cell::new(false) };
}

/// Runs statements on a table or its parts. Without a table, their expressions have only the privileges of PUBLIC.
pub fn run(table: Option<Oid>, text: &str) {
    let owner = table.map_or(Oid::INVALID, catalog::owner);
    run_for(roles::without_trust(roles::within(switch::current_user(), owner), table.as_slice()), text);
}

/// Like [`run`], for the table of a role that does not exist yet.
pub fn run_for(role: Oid, text: &str) {
    let running = |text| switch::is_administrator().then(|| (text, roles::within(switch::current_user(), role)));
    execute(text, |text, run| config::with_local(&RUNNING, running(text), run));
}

/// Runs a statement that defines an object of `role`, as that role from the start. It has only the privileges of PUBLIC if
/// the current user lacks those of that role.
pub fn define_as(role: Oid, text: &str) {
    let role = roles::within(switch::current_user(), role);
    execute(text, |text, run| switch::as_restricted_owner(role, || own_text::during(text, run)));
}

/// Passes the text as the hooks will see it, and a closure that runs it, to `enter`.
fn execute(text: &str, enter: impl FnOnce(*const c_char, &dyn Fn())) {
    let text = CString::new(text).expect("PostgreSQL's strings have no NUL");
    Spi::connect_mut(|_| {
        // SAFETY: SPI is connected, and uses the text without copying it.
        let run = || assert!(unsafe { pg_sys::SPI_execute(text.as_ptr(), false, 0) } >= 0, "SPI refused a statement");
        enter(text.as_ptr(), &run);
    });
}

/// Whether a utility statement with this text is part of the DDL in the gate. No other code can have its address.
pub(super) fn is_running(text: *const c_char) -> bool {
    RUNNING.get().is_some_and(|(running, _)| running == text)
}

/// Whether a statement can evaluate an expression other than in a query of its own.
pub(super) fn changes_definitions(statement: Tree) -> bool {
    // SAFETY: the function accepts any node.
    let is_logged = unsafe { pg_sys::GetCommandLogLevel(statement.as_ptr()) } != pg_sys::LogStmtLevel::LOGSTMT_ALL;
    is_logged || matches!(statement.tag(), Tag::T_ReindexStmt | Tag::T_VacuumStmt)
}

/// Runs `execute`, which executes a utility statement or one of its steps. An error leaves this function by a long jump.
///
/// # Safety
/// A long jump out of `execute` or out of this function skips no Rust destructor.
pub unsafe fn around(statement: Tree, text: *const c_char, is_step: bool, execute: impl FnOnce() + Copy) {
    let role =
        if is_running(text) || process::is_creating_extension() { role_of(statement, text) } else { Oid::INVALID };
    if role == Oid::INVALID {
        return execute();
    }
    // SAFETY: the inner boundary turns an error into a panic, which restores the user, and the outer one turns it back.
    unsafe {
        let is_foreign = statement.tag() == Tag::T_CreateForeignTableStmt;
        let execute = || config::with_local(&IS_CREATING_FOREIGN_TABLE, is_foreign, || pg_guard_ffi_boundary(execute));
        pgrx::pgrx_extern_c_guard(|| match is_step && switch::awaits_evaluation() {
            true => switch::until_next_evaluation(execute),
            false => switch::until_evaluation(role, execute),
        });
    }
}

/// Runs when PostgreSQL has stored an object. CREATE FOREIGN TABLE checks the privilege on the server only after it has folded
/// the generated columns, and the owner lacks that privilege.
#[pg_guard]
pub extern "C-unwind" fn after_creation(class: Oid) {
    if IS_CREATING_FOREIGN_TABLE.get() && [catalog::DEFAULTS, catalog::CONSTRAINTS].contains(&class) {
        // SAFETY: that statement has stored the expression and is done with it. The owner's code cannot create these objects.
        unsafe { switch::take_back_privileges() };
    }
}

/// Returns an invalid OID if the statement needs no switch. An update to an older release runs the functions of that
/// release, which do not know the gate.
#[pg_guard]
extern "C-unwind" fn role_of(statement: Tree, text: *const c_char) -> Oid {
    match RUNNING.get() {
        _ if !changes_definitions(statement) => Oid::INVALID,
        Some((running, role)) if running == text => role,
        _ if switch::is_privileged() => roles::UNPRIVILEGED_ROLE,
        _ => Oid::INVALID,
    }
}
