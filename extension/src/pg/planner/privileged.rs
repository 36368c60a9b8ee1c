//! Notes when the planner works on one of the extension's own statements with an administrator's privileges.
//!
//! The planner evaluates parts of the definitions of the tables that a statement names. If a table has an index on
//! `id + f()`, merely planning `SELECT max(id)` calls `f()` as the current user. `ddl::confinement` prevents that, and
//! this note makes it do so for every statement of the extension, whoever has called it and for whichever table.

use std::cell::RefCell;

use pgrx::{
    pg_guard,
    pg_sys::{self, Oid},
};

use crate::pg::{
    own_code, privilege,
    switch::{self, Switch},
    tree::{Step, Tree, Walk},
};

thread_local! {
    /// The tables of the privileged statement that is being planned, if there is one.
    static TABLES: RefCell<Option<Vec<Oid>>> = const { RefCell::new(None) };
}

pub fn is_planning() -> bool {
    TABLES.with_borrow(Option::is_some)
}

/// Returns the tables that the statement names, without their partitions.
pub fn tables() -> Vec<Oid> {
    TABLES.with_borrow(Clone::clone).unwrap_or_default()
}

/// Runs a user's function that the planner has called. Its statements are not the extension's.
pub fn suspended<T>(f: impl FnOnce() -> T) -> T {
    with_tables(None, f)
}

fn with_tables<T>(tables: Option<Vec<Oid>>, f: impl FnOnce() -> T) -> T {
    struct Restore(Option<Vec<Oid>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            TABLES.set(self.0.take());
        }
    }
    let _restore = Restore(TABLES.replace(tables));
    f()
}

fn tables_of(statement: Tree<pg_sys::Query>) -> Vec<Oid> {
    let mut tables = Vec::new();
    statement.walk(|found, _| {
        if let Some(query) = found.downcast::<pg_sys::Query>() {
            tables.extend(query.rtable().iter().map(|entry| entry.relid()).filter(|table| *table != Oid::INVALID));
        }
        Step::Into
    });
    tables
}

/// Runs `plan` under that note if it applies. An error leaves this function by a long jump.
///
/// # Safety
/// A long jump out of `plan` or out of this function skips no Rust destructor.
pub unsafe fn note<T: Copy>(statement: Tree<pg_sys::Query>, plan: impl FnOnce() -> T + Copy) -> T {
    let may_be_own = own_code::depth() > 0 || switch::innermost() != Switch::None;
    if !may_be_own || is_planning() || !is_privileged_statement() {
        return plan();
    }
    // SAFETY: the inner boundary turns an error into a panic, which removes the note, and the outer one turns it back.
    unsafe {
        pgrx::pgrx_extern_c_guard(|| {
            with_tables(Some(tables_of(statement)), || pg_sys::ffi::pg_guard_ffi_boundary(plan))
        })
    }
}

#[pg_guard]
extern "C-unwind" fn is_privileged_statement() -> bool {
    // The owner to which the extension switches, such as that of a rollup, can be an administrator too.
    let has_switched = match switch::innermost() {
        Switch::None => false,
        Switch::To(role) => role == privilege::current_user(),
        Switch::Elevated | Switch::UntilEvaluation(_) => true,
    };
    (has_switched || own_code::is_running()) && privilege::is_administrator()
}
