//! ANALYZE and VACUUM (ANALYZE) go on to the cold rows: they analyze the foreign table of each table that has one, and
//! then the partitioned tables above those again.
//!
//! Users cannot name a foreign table, so privileges are checked on its table and the command is issued as a superuser. PostgreSQL
//! switches to the table's owner before it runs any function.

use pgrx::{PgSqlErrorCode, pg_sys};

use super::{plan::Plan, views::registered};
use crate::{
    catalog::{extension_version, real_tables, registry, table::Table},
    fdw::analyze::{partitioned, report_failure, tolerating_failures},
    pg::{catalog, compat, config, locks, node, partition, privilege, xact},
};

/// Lists the relations with cold rows that the user may analyze in a separate statement. PostgreSQL warns about the others.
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
        let unnamed = |relation, columns| pg_sys::makeVacuumRelation(std::ptr::null_mut(), relation, columns);
        for item in node::members::<pg_sys::VacuumRelation>(node::copy((*original).rels)) {
            if let Some(entry) = registered((*item).relation).filter(|it| !it.has_hot_table() && may_analyze(it.view()))
            {
                // The name stays only for the warning about a view that is skipped.
                (*item).oid = entry.view();
                cold.push(item);
            } else {
                let table = catalog::resolve((*item).relation);
                let mut found = with_cold_rows(table);
                found.retain(|relation| *relation == table || (*(*item).relation).inh);
                cold.extend(found.into_iter().map(|relation| unnamed(relation, (*item).va_cols)));
                others.push(item);
            }
        }
        if (*original).rels.is_null() {
            cold.extend(all_with_cold_rows().into_iter().map(|relation| unnamed(relation, std::ptr::null_mut())));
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
        } else if !(*original).rels.is_null() {
            plan.is_done = others.is_empty();
            plan.statement = node::copy(plan.statement);
            (*(*plan.statement).utilityStmt.cast::<pg_sys::VacuumStmt>()).rels = node::list(others);
        }
    }
}

/// Returns the real tables in a partition tree, each before the partitioned tables above it, if the user may analyze them.
fn with_cold_rows(table: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    let is_partitioned = catalog::relation_kind(table) == b'p';
    let partitions = if is_partitioned { partition::children(table) } else { Vec::new() };
    let mut found: Vec<_> = partitions.into_iter().flat_map(with_cold_rows).collect();
    let has_cold_rows = || match is_partitioned {
        true => catalog::with_descendants(table, pg_sys::NoLock).into_iter().any(real_tables::is_real_table),
        false => real_tables::is_real_table(table),
    };
    found.extend((has_cold_rows() && may_analyze(table)).then_some(table));
    found
}

/// Like [`with_cold_rows`], for the whole database, including its views.
fn all_with_cold_rows() -> Vec<pg_sys::Oid> {
    let is_usable = || !config::is_binary_upgrade() && extension_version::check().is_ok();
    let Some(entries) = registry::entries().filter(|_| is_usable()) else { return Vec::new() };
    let root_of = |table| std::iter::successors(Some(table), |child| partition::parent(*child)).last();
    let mut roots: Vec<_> = entries.iter().filter_map(|entry| root_of(entry.view())).collect();
    roots.sort_by_key(|root| root.to_u32());
    roots.dedup();
    let relations = |root| match catalog::relation_kind(root) {
        b'v' if may_analyze(root) => vec![root],
        _ => with_cold_rows(root),
    };
    roots.into_iter().flat_map(relations).collect()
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

/// Analyzes the cold rows of the relations that still exist, and that SKIP_LOCKED does not exclude.
///
/// # Safety
/// [`handle`] built the statement.
pub unsafe fn run(statement: *mut pg_sys::VacuumStmt) {
    // SAFETY: rels holds VacuumRelations. An ANALYZE that is not at the top level stays in the current transaction, and
    // needs an active snapshot.
    unsafe {
        let is_vacuum = std::mem::take(&mut (*statement).is_vacuumcmd);
        // PostgreSQL leaves no snapshot if it has used a transaction for each table, so that locks do not pile up.
        let has_own_transactions = !pg_sys::ActiveSnapshotSet();
        for item in node::members::<pg_sys::VacuumRelation>((*statement).rels) {
            let relation = std::mem::replace(&mut (*item).oid, pg_sys::InvalidOid);
            match lock(relation, has_option((*statement).options, "skip_locked")) {
                Ok(None) => {
                    let columns = node::members::<pg_sys::String>((*item).va_cols);
                    let columns: Vec<_> = columns.into_iter().map(|name| catalog::text((*name).sval)).collect();
                    if let Err(error) = xact::with_snapshot(|| partitioned::analyze(relation, &columns)) {
                        tolerating_failures(|| report_failure(&catalog::qualified_name(relation), error));
                    }
                }
                Ok(Some(foreign_table)) => {
                    let (schema, name) = (node::c_string("coldfront_cold"), node::c_string(&foreign_table));
                    (*item).relation = pg_sys::makeRangeVar(schema, name, -1);
                    (*statement).rels = node::list([item]);
                    let state = pg_sys::make_parsestate(std::ptr::null_mut());
                    let analyze = || tolerating_failures(|| pg_sys::ExecVacuum(state, statement, false));
                    xact::with_snapshot(|| privilege::as_bootstrap_superuser(analyze));
                }
                // PostgreSQL has warned about the relations that it has tried itself.
                Err(_) if is_vacuum || (*item).relation.is_null() => {}
                Err((code, reason)) => {
                    let name = catalog::text((*(*item).relation).relname);
                    pgrx::ereport!(WARNING, code, format!("skipping analyze of \"{name}\" --- {reason}"));
                }
            }
            if has_own_transactions {
                pg_sys::CommitTransactionCommand();
                pg_sys::StartTransactionCommand();
            }
        }
    }
}

/// Locks the parts of a table, and returns the name of its foreign table unless it is partitioned, or the reason to skip it.
fn lock(relation: pg_sys::Oid, skips_locked: bool) -> Result<Option<String>, (PgSqlErrorCode, &'static str)> {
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
    if catalog::relation_kind(relation) == b'p' {
        return Ok(None);
    }
    let entry = Table::find(relation).ok_or((PgSqlErrorCode::ERRCODE_UNDEFINED_TABLE, "relation no longer exists"))?;
    Table::real_table_of(entry.cold()).into_iter().chain([entry.cold()]).try_for_each(lock)?;
    Ok(Some(entry.foreign_name.clone()))
}
