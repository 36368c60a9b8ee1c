//! ANALYZE and VACUUM (ANALYZE) go on to the cold rows: they analyze the foreign table of each table that has one, and
//! then the partitioned tables above those again.
//!
//! Users cannot name a foreign table, so privileges are checked on its table and the command is issued as a superuser. PostgreSQL
//! switches to the table's owner before it runs any function.

use pgrx::{PgSqlErrorCode, pg_sys};

use super::{guard::views::registered, plan::Plan, syntax};
use crate::{
    catalog::{installation, real_tables, registry, table::Table},
    fdw::analyze::{partitioned, report_failure, tolerating_failures},
    pg::{
        catalog, compat, config, locks, node, partition, privilege, process,
        tree::{List, Tree},
        xact,
    },
    table::access::vacuum,
};

/// Lists the relations with cold rows that the user may analyze in a separate statement. PostgreSQL warns about the others.
pub fn handle(plan: &mut Plan) {
    let original = plan.utility().expect_kind::<pg_sys::VacuumStmt>();
    vacuum::note_statement(has_option(original.options(), "truncate"));
    if xact::is_on_standby() || original.is_vacuumcmd() && !has_analyze(original.options()) {
        return;
    }
    let (mut cold, mut others) = (Vec::new(), Vec::new());
    let unnamed = |relation, columns: List<pg_sys::String>| {
        // SAFETY: the node is new, and its list holds the names of columns.
        unsafe { Tree::new(pg_sys::makeVacuumRelation(std::ptr::null_mut(), relation, columns.as_ptr())) }
    };
    for item in original.rels().iter().map(Tree::copy) {
        if let Some(entry) = registered(item.relation()).filter(|it| !it.has_hot_table() && may_analyze(it.view())) {
            // The name stays only for the warning about a view that is skipped.
            item.set_oid(entry.view());
            cold.push(item);
        } else {
            let table = syntax::resolve(item.relation());
            let mut found = with_cold_rows(table);
            found.retain(|relation| *relation == table || item.relation().is_some_and(|name| name.inh()));
            cold.extend(found.into_iter().map(|relation| unnamed(relation, item.va_cols())));
            others.push(item);
        }
    }
    if original.rels().is_empty() {
        cold.extend(all_with_cold_rows().into_iter().map(|relation| unnamed(relation, List::EMPTY)));
    }
    if cold.is_empty() {
        return;
    }
    let analyze = original.copy();
    set_relations(analyze, cold);
    plan.analyze = Some(analyze);
    if original.is_vacuumcmd() {
        let is_shared = |option: &Tree<pg_sys::DefElem>| matches!(option.defname().as_str(), "verbose" | "skip_locked");
        let options = analyze.builder().list(analyze.options().iter().filter(is_shared));
        analyze.set_options(options);
    } else if !original.rels().is_empty() {
        plan.is_done = others.is_empty();
        set_relations(plan.edit(), others);
    }
}

fn set_relations<'a>(copy: Tree<'a, pg_sys::VacuumStmt>, items: Vec<Tree<'a, pg_sys::VacuumRelation>>) {
    copy.set_rels(copy.builder().list(items));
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
    let is_usable = || !config::is_binary_upgrade() && installation::check_version().is_ok();
    let Some(entries) = registry::entries().filter(|_| is_usable()) else { return Vec::new() };
    let root_of = |table| partition::with_ancestors(table).last();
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
pub fn has_analyze(options: List<pg_sys::DefElem>) -> bool {
    has_option(options, "analyze")
}

fn has_option(options: List<pg_sys::DefElem>, name: &str) -> bool {
    options.to_vec().into_iter().rfind(|option| option.defname() == name).is_some_and(|option| option.is_true())
}

fn may_analyze(view: pg_sys::Oid) -> bool {
    let user = privilege::current_user();
    let owns_database = privilege::owns(pg_sys::DatabaseRelationId, process::database(), user);
    owns_database || compat::may_maintain(view, user)
}

/// Analyzes the cold rows of the relations that still exist, and that SKIP_LOCKED does not exclude.
///
/// # Safety
/// [`handle`] built the statement, and PostgreSQL has just run the original. This may end the transaction.
pub unsafe fn run(statement: Tree<pg_sys::VacuumStmt>) {
    let is_vacuum = statement.is_vacuumcmd();
    statement.set_is_vacuumcmd(false);
    // PostgreSQL leaves no snapshot if it has used a transaction for each table, so that locks do not pile up.
    let has_own_transactions = !xact::has_active_snapshot();
    for item in statement.rels() {
        let relation = item.oid();
        item.set_oid(pg_sys::InvalidOid);
        match lock(relation, has_option(statement.options(), "skip_locked")) {
            Ok(None) => {
                let columns: Vec<_> = item.va_cols().iter().map(|name| name.sval()).collect();
                if let Err(error) = xact::with_snapshot(|| partitioned::analyze(relation, &columns)) {
                    tolerating_failures(|| report_failure(&catalog::qualified_name(relation), error));
                }
            }
            Ok(Some(foreign_table)) => {
                let name = item.builder().range_var("coldfront_cold", &foreign_table);
                // SAFETY: the statement is private. An ANALYZE that is not at the top level stays in the current
                // transaction, and needs an active snapshot.
                unsafe {
                    (*item.as_ptr()).relation = name.as_ptr();
                    (*statement.as_ptr()).rels = node::list([item.as_ptr()]);
                    let state = pg_sys::make_parsestate(std::ptr::null_mut());
                    let analyze = || tolerating_failures(|| pg_sys::ExecVacuum(state, statement.as_ptr(), false));
                    xact::with_snapshot(|| privilege::as_bootstrap_superuser(analyze));
                }
            }
            // PostgreSQL has warned about the relations that it has tried itself.
            Err((code, reason)) => {
                if let Some(name) = item.relation().filter(|_| !is_vacuum).map(|name| name.relname()) {
                    pgrx::ereport!(WARNING, code, format!("skipping analyze of \"{name}\" --- {reason}"));
                }
            }
        }
        if has_own_transactions {
            // SAFETY: PostgreSQL has ended transactions for this statement too, whose memory outlives them.
            unsafe {
                pg_sys::CommitTransactionCommand();
                pg_sys::StartTransactionCommand();
            }
        }
    }
}

/// Locks the parts of a table, and returns the name of its foreign table unless it is partitioned, or the reason to skip it.
fn lock(relation: pg_sys::Oid, skips_locked: bool) -> Result<Option<String>, (PgSqlErrorCode, &'static str)> {
    let lock = |part| {
        match skips_locked {
            true if locks::try_relation_in(part, pg_sys::ShareUpdateExclusiveLock) => {}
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
    // The copies of a first pass include rows that have been deleted since, for which an index's expression may fail.
    if entry.hides_lake() {
        return Err((PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, "it has no cold rows yet"));
    }
    Ok(Some(entry.foreign_name.clone()))
}
