//! ANALYZE and VACUUM (ANALYZE) of a decoupled table analyze its foreign table.
//!
//! Users cannot name that table, so privileges are checked on the view and the command is issued as a superuser. PostgreSQL
//! switches to the table's owner before it runs any function.

use pgrx::pg_sys;

use super::{dispatch::Plan, views::registered};
use crate::{
    catalog::real_tables,
    pg::{catalog, compat, locks, node, privilege, xact},
};

/// Moves the decoupled tables that the user may analyze into a separate statement. PostgreSQL warns about the others.
///
/// # Safety
/// The plan's statement is a PlannedStmt with a VacuumStmt.
pub unsafe fn handle(plan: &mut Plan) {
    // SAFETY: rels holds VacuumRelations and options DefElems; only copies are changed, because the original may be cached.
    unsafe {
        let original = (*plan.statement).utilityStmt.cast::<pg_sys::VacuumStmt>();
        if xact::is_on_standby() || (*original).is_vacuumcmd && !has_analyze((*original).options) {
            return;
        }
        let (mut cold, mut others) = (Vec::new(), Vec::new());
        for item in node::members::<pg_sys::VacuumRelation>(node::copy((*original).rels)) {
            let real = real_tables::entry(catalog::resolve((*item).relation)).filter(|entry| entry.hot_table.is_none());
            // The heap part has statistics of its own.
            others.extend(real.as_ref().filter(|entry| may_analyze(entry.view())).map(|_| node::copy(item)));
            match registered((*item).relation).or(real) {
                Some(entry) if entry.hot_table.is_none() && may_analyze(entry.view()) => {
                    // DROP TABLE locks the view first too. SKIP_LOCKED would have to skip it instead of waiting.
                    if !has_option((*original).options, "skip_locked") {
                        locks::relation_to_read(entry.view());
                    }
                    let (schema, name) = (node::c_string("coldfront_cold"), node::c_string(&entry.foreign_table));
                    (*item).relation = pg_sys::makeRangeVar(schema, name, -1);
                    cold.push(item);
                }
                _ => others.push(item),
            }
        }
        if cold.is_empty() {
            return;
        }
        let analyze = node::copy(original);
        (*analyze).rels = node::list(cold);
        plan.analyze = Some(analyze);
        if (*original).is_vacuumcmd {
            let is_shared = |option: &*mut pg_sys::DefElem| {
                matches!(catalog::text((**option).defname).as_str(), "verbose" | "skip_locked")
            };
            (*analyze).is_vacuumcmd = false;
            (*analyze).options = node::list(node::members((*analyze).options).into_iter().filter(is_shared));
        } else {
            plan.is_done = others.is_empty();
            plan.statement = node::copy(plan.statement);
            (*(*plan.statement).utilityStmt.cast::<pg_sys::VacuumStmt>()).rels = node::list(others);
        }
    }
}

/// Whether the options of VACUUM or EXPLAIN turn ANALYZE on.
///
/// # Safety
/// `options` is a list of DefElems.
pub unsafe fn has_analyze(options: *mut pg_sys::List) -> bool {
    // SAFETY: `options` is a list of DefElems.
    unsafe { has_option(options, "analyze") }
}

unsafe fn has_option(options: *mut pg_sys::List, name: &str) -> bool {
    // SAFETY: every DefElem has a name.
    unsafe {
        let mut options = node::members::<pg_sys::DefElem>(options).into_iter();
        options.rfind(|option| catalog::text((**option).defname) == name).is_some_and(|on| pg_sys::defGetBoolean(on))
    }
}

fn may_analyze(view: pg_sys::Oid) -> bool {
    let user = privilege::current_user();
    // SAFETY: a catalog lookup inside a transaction.
    let owns_database = unsafe { pg_sys::object_ownercheck(pg_sys::DatabaseRelationId, pg_sys::MyDatabaseId, user) };
    owns_database || compat::may_maintain(view, user)
}

/// # Safety
/// [`handle`] built the statement.
pub unsafe fn run(statement: *mut pg_sys::VacuumStmt) {
    // SAFETY: an ANALYZE that is not at the top level stays in the current transaction, and needs an active snapshot.
    let analyze = || unsafe { pg_sys::ExecVacuum(pg_sys::make_parsestate(std::ptr::null_mut()), statement, false) };
    xact::with_snapshot(|| privilege::as_bootstrap_superuser(analyze));
}
