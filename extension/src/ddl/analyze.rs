//! ANALYZE and VACUUM (ANALYZE) of a decoupled table analyze its foreign table.
//!
//! Users cannot name that table, so privileges are checked on the view and the command is issued as a superuser. PostgreSQL
//! switches to the table's owner before it runs any function.

use pgrx::{PgSqlErrorCode, pg_sys};

use super::{plan::Plan, views::registered};
use crate::{
    catalog::table::Table,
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
            let real = Table::find_as(catalog::resolve((*item).relation), b"r").filter(|entry| !entry.has_hot_table());
            // The heap part has statistics of its own.
            others.extend(real.as_ref().filter(|entry| may_analyze(entry.view())).map(|_| node::copy(item)));
            match registered((*item).relation).or(real) {
                Some(entry) if !entry.has_hot_table() && may_analyze(entry.view()) => {
                    // The name stays only for the warning about a view that is skipped.
                    (*item).oid = entry.view();
                    if catalog::relation_kind(entry.view()) != b'v' {
                        (*item).relation = std::ptr::null_mut();
                    }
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

/// Analyzes the foreign tables of the relations that still exist, and that SKIP_LOCKED does not exclude.
///
/// # Safety
/// [`handle`] built the statement.
pub unsafe fn run(statement: *mut pg_sys::VacuumStmt) {
    // SAFETY: rels holds VacuumRelations. An ANALYZE that is not at the top level stays in the current transaction, and
    // needs an active snapshot.
    unsafe {
        let is_vacuum = std::mem::take(&mut (*statement).is_vacuumcmd);
        for item in node::members::<pg_sys::VacuumRelation>((*statement).rels) {
            let relation = std::mem::replace(&mut (*item).oid, pg_sys::InvalidOid);
            match lock(relation, has_option((*statement).options, "skip_locked")) {
                Ok(foreign_table) => {
                    let (schema, name) = (node::c_string("coldfront_cold"), node::c_string(&foreign_table));
                    (*item).relation = pg_sys::makeRangeVar(schema, name, -1);
                    (*statement).rels = node::list([item]);
                    let state = pg_sys::make_parsestate(std::ptr::null_mut());
                    let analyze = || pg_sys::ExecVacuum(state, statement, false);
                    xact::with_snapshot(|| privilege::as_bootstrap_superuser(analyze));
                }
                // PostgreSQL has warned about the relations that it has tried itself.
                Err(_) if is_vacuum || (*item).relation.is_null() => {}
                Err((code, reason)) => {
                    let name = catalog::text((*(*item).relation).relname);
                    pgrx::ereport!(WARNING, code, format!("skipping analyze of \"{name}\" --- {reason}"));
                }
            }
        }
    }
}

/// Locks the parts of a table, and returns the name of its foreign table, or the reason to skip it.
fn lock(relation: pg_sys::Oid, skips_locked: bool) -> Result<String, (PgSqlErrorCode, &'static str)> {
    let lock = |part| {
        // SAFETY: any OID can be locked, and the entry is looked up afterward.
        let try_lock = || unsafe { pg_sys::ConditionalLockRelationOid(part, pg_sys::ShareUpdateExclusiveLock as i32) };
        match skips_locked {
            true if try_lock() => {}
            true => return Err((PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, "lock not available")),
            false => locks::relation_to_read(part),
        }
        Ok(())
    };
    // DROP TABLE and ALTER TABLE lock this relation first too.
    lock(relation)?;
    let entry = Table::find(relation).ok_or((PgSqlErrorCode::ERRCODE_UNDEFINED_TABLE, "relation no longer exists"))?;
    Table::real_table_of(entry.cold()).into_iter().chain([entry.cold()]).try_for_each(lock)?;
    Ok(entry.foreign_name.clone())
}
