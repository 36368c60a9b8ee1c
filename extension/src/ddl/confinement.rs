//! Keeps the code of ordinary roles from running with the privileges that the work on their tables needs.
//!
//! Steps that are meant to evaluate a table's expressions switch to its owner themselves. But PostgreSQL also runs such
//! code unasked: merely planning a query folds the constants in the table's indexes, constraints and statistics objects.
//! This module covers those cases wherever they occur. See `docs/internals/privileges.md`.

use std::cell::Cell;

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, Oid, ffi::pg_guard_ffi_boundary},
};

use super::{dependencies::Object, guard};
use crate::{
    catalog::{schema_names, table::Table},
    error::Error,
    pg::{
        catalog, config, functions, gate, node,
        planner::privileged,
        privilege,
        switch::{self, Switch},
        tree::Tree,
        triggers,
    },
};

thread_local! {
    /// The ordinary role for which the session is working.
    static ROLE: Cell<Option<Oid>> = const { Cell::new(None) };
    /// Whether an administrator has told the archiver to read a relation, which may be a view.
    static READS_SOURCE: Cell<bool> = const { Cell::new(false) };
    /// The function that the executor is about to look up.
    static EXECUTED: Cell<Oid> = const { Cell::new(Oid::INVALID) };
    /// The address that [`intercept`] has replaced, until the call begins.
    static INTERCEPTED: Cell<pg_sys::PGFunction> = const { Cell::new(None) };
}

pub fn is_active() -> bool {
    ROLE.get().is_some() || privileged::is_planning() || switch::innermost() == Switch::Elevated
}

/// Returns the ordinary role for which the session is working.
pub fn role() -> Option<Oid> {
    ROLE.get()
}

fn is_ordinary(role: Oid) -> bool {
    role != Oid::INVALID && !privilege::is_administrator_role(role)
}

fn with_role<T>(role: Option<Oid>, f: impl FnOnce() -> T) -> T {
    config::with_local(&ROLE, role, f)
}

/// Runs `f` so that the code of ordinary roles has only the privileges of `role`, unless that is an administrator.
pub fn to<T>(role: Oid, f: impl FnOnce() -> T) -> T {
    schema_names::keep();
    if is_ordinary(role) { with_role(Some(role), f) } else { f() }
}

/// Like [`to`], for the rest of the session.
pub fn confine_session(role: Oid, reads_source: bool) {
    schema_names::keep_for_session();
    ROLE.set(is_ordinary(role).then_some(role));
    READS_SOURCE.set(reads_source);
}

fn is_untrusted(function: Oid) -> bool {
    function.to_u32() >= pg_sys::FirstNormalObjectId && is_ordinary(catalog::function_owner(function))
}

fn is_immutable(function: Oid) -> bool {
    functions::volatility(function) == pg_sys::PROVOLATILE_IMMUTABLE
}

/// Whether a function must not run as the current user.
///
/// An administrator's own query, such as that of a rollup, may call anyone's stable functions. Only the immutable ones
/// can instead come from the definition of a table.
fn is_confined(function: Oid) -> bool {
    let is_asked_for = || {
        ROLE.get().is_none() && switch::innermost() == Switch::To(privilege::current_user()) && !is_immutable(function)
    };
    is_untrusted(function) && !is_asked_for()
}

/// Returns the role as which a function runs if privileged work comes across it.
///
/// A statement can name tables of several owners, such as the two sides of a foreign key, and the planner does not
/// tell from which of them a call comes. The function then gets only privileges that all those owners have.
fn role_for(function: Oid) -> Oid {
    // The planner also describes the real table behind a foreign one.
    let named = privileged::tables().into_iter();
    let tables = named.flat_map(|table| [Some(table), Table::of(table).and_then(|it| it.real_table)]).flatten();
    let tables = tables.flat_map(|table| catalog::with_descendants(table, pg_sys::NoLock));
    gate::common_role(tables.map(catalog::owner).chain(ROLE.get())).unwrap_or_else(|| catalog::function_owner(function))
}

/// Hides the partial indexes of an ordinary role's table from a privileged statement.
///
/// The planner estimates the selectivity of their predicates, and runs more for that than [`intercept`] can see: stable
/// built-in functions in the default arguments of a call, and the support functions that a range type has cached.
#[pg_guard]
pub extern "C-unwind" fn hide_partial_indexes(relation: Oid, rel: Tree<pg_sys::RelOptInfo>) {
    let complete = || rel.indexlist().iter().filter(|index| index.indpred().is_empty());
    let has_partial = complete().count() < rel.indexlist().len();
    if has_partial && privilege::is_administrator() && is_ordinary(catalog::owner(relation)) {
        // SAFETY: the relation has only just been described, so nothing refers to its indexes yet.
        unsafe { (*rel.as_ptr()).indexlist = node::list(complete().map(Tree::as_ptr)) };
    }
}

/// Whether the calls of a function must pass through [`intercept`].
///
/// The planner asks this too, and does not inline such a function. An index expression must be inlined in the same way
/// at all times, or it would no longer match queries. For an immutable SQL function, whose inlined body can call only
/// immutable functions, the answer is therefore true only if it is about to be executed. The executor announces that,
/// but the estimators of operators and range types do not. The function of a cast is never inlined either, because it
/// can appear in a privileged statement, and its body can convert a value to a domain whose constraint runs anything.
#[pg_guard]
pub extern "C-unwind" fn must_intercept(function: Oid) -> bool {
    let is_executed = EXECUTED.take() == function;
    let is_called_implicitly = || {
        let users = Object { class: pg_sys::ProcedureRelationId, id: function, column: 0 }.dependents();
        let classes = [pg_sys::OperatorRelationId, pg_sys::TypeRelationId, catalog::CASTS];
        users.iter().any(|(user, _)| classes.contains(&user.class))
    };
    is_confined(function)
        && (is_executed || !catalog::may_be_inlined(function) || !is_immutable(function) || is_called_implicitly())
}

/// Notes that the executor prepares a call, and refuses it if a domain's constraint could misuse it.
///
/// The input of an array or a composite literal checks the domains inside it. Their constraints need no function of
/// their own to do harm, because built-in ones such as `query_to_xml()` run any SQL.
#[pg_guard]
pub extern "C-unwind" fn note_execution(function: Oid) {
    EXECUTED.set(function);
    if ROLE.get().is_some() {
        // The owner's code can release the lock of a confined session with pg_advisory_unlock_all(), but not this one.
        schema_names::keep();
    }
    if is_parsing_literal() && privilege::is_administrator() && !is_immutable(function) && !is_untrusted(function) {
        let name = functions::name(function);
        Error::refused(
            sqlstate::INSUFFICIENT_PRIVILEGE,
            format!("coldfront: a domain's constraint calls {name}(), which would run with another role's privileges"),
            "Where the table's definition or a view has a literal that contains the domain, use ARRAY[…] or ROW(…).",
        )
        .raise();
    }
}

/// The parser calls an input function under an error callback that reports the literal's position.
fn is_parsing_literal() -> bool {
    // SAFETY: the stack's top is null or valid. The sample, which only reveals the address of that private callback,
    // is removed before anything can fail.
    unsafe {
        let current = pg_sys::error_context_stack.as_ref().and_then(|context| context.callback);
        let mut sample = pg_sys::ParseCallbackState::default();
        pg_sys::setup_parser_errposition_callback(&raw mut sample, std::ptr::null_mut(), -1);
        pg_sys::cancel_parser_errposition_callback(&raw mut sample);
        current.zip(sample.errcallback.callback).is_some_and(|(current, parser)| std::ptr::fn_addr_eq(current, parser))
    }
}

/// Sends the call that is about to begin through [`call_confined`], if an ordinary role owns the function. The hook's
/// event at the end of a call would come too late to undo the settings that the function has changed.
///
/// # Safety
/// If the call fails to begin, the caller passes `function` to [`cancel_interception`].
#[pg_guard]
pub unsafe extern "C-unwind" fn intercept(function: &mut pg_sys::FmgrInfo) {
    if is_confined(function.fn_oid) {
        INTERCEPTED.set(function.fn_addr.replace(call_confined));
    }
}

/// Gives a function its own address back.
pub fn cancel_interception(function: &mut pg_sys::FmgrInfo) {
    function.fn_addr = INTERCEPTED.take().or(function.fn_addr);
}

/// Calls a function without the privileges and exemptions of the surrounding work.
#[pg_guard]
unsafe extern "C-unwind" fn call_confined(call: pg_sys::FunctionCallInfo) -> pg_sys::Datum {
    // SAFETY: the call is valid for the function whose address `intercept` has just replaced.
    unsafe {
        cancel_interception(&mut *(*call).flinfo);
        let address = (*(*call).flinfo).fn_addr.expect("a function has an address");
        // Outside these two states, the user may come from the function's own clause SET role.
        let has_switched = pg_sys::InLocalUserIdChange() || privilege::is_restricted();
        let user = match privilege::current_user() {
            user if has_switched && is_ordinary(user) => user,
            _ => role_for((*(*call).flinfo).fn_oid),
        };
        let run = || with_role(None, || privileged::suspended(|| pg_guard_ffi_boundary(|| address(call))));
        privilege::as_restricted_owner(user, || guard::while_enforced(|| triggers::enforced(run)))
    }
}

/// Returns the error for a privileged statement that reads an ordinary role's view or foreign table. Its owner could
/// have given it the name of the intended table, or attached it as a partition.
pub fn denial(entry: Tree<pg_sys::RangeTblEntry>) -> Option<Error> {
    let is_denied = ROLE.get().is_some()
        && b"vf".contains(&entry.relkind())
        && !READS_SOURCE.get()
        && privilege::is_administrator()
        && is_ordinary(catalog::owner(entry.relid()))
        && !catalog::is_cold_schema(entry.relid())
        && Table::find(entry.relid()).is_none();
    is_denied.then(|| {
        let name = catalog::qualified_name(entry.relid());
        Error::refused(
            sqlstate::INSUFFICIENT_PRIVILEGE,
            format!("coldfront: cannot read {name} with another role's privileges, because it is not a table"),
            "Only ordinary tables can be tiered. If it is a partition, detach it.",
        )
    })
}
