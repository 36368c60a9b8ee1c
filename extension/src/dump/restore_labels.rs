//! Runs the statement `SECURITY LABEL FOR coldfront`, with which a dump says how a table was tiered, or that a view is a
//! rollup. The label is not stored. ColdFront does not register as a label provider, because PostgreSQL would then reject
//! the labels of other providers that do not name theirs.

use std::cell::RefCell;

use coldfront_core::sqlstate;
use pgrx::{pg_guard, pg_sys};

use super::cleaned_tables;
use crate::{
    catalog::{installation, real_tables, registry, table::Table},
    ddl::{call::call, guard::rights, plan::Plan, syntax},
    error::{Error, OrRaise},
    pg::{catalog, inval, locks, partition, privilege, tree::Tree, xact},
    rollup::restored,
};

thread_local! {
    /// The labels of partitioned tables, until the dump has attached their tiers, and those of placeholders for views,
    /// until it has created their tables.
    static PENDING: RefCell<Vec<(pg_sys::Oid, String)>> = const { RefCell::new(Vec::new()) };
}

/// Returns true if the statement was such a label.
pub fn handle(plan: &mut Plan) -> bool {
    use pg_sys::ObjectType::{OBJECT_EXTENSION, OBJECT_TABLE, OBJECT_VIEW};
    let Some(statement) = plan.utility().downcast::<pg_sys::SecLabelStmt>() else { return false };
    let Some(label) = statement.label().filter(|_| statement.provider().as_deref() == Some("coldfront")) else {
        return false;
    };
    match (statement.objtype(), label.as_str()) {
        (OBJECT_TABLE | OBJECT_VIEW, _) => {
            xact::require_writable(c"SECURITY LABEL");
            apply(syntax::require(statement.object().to_range_var(), pg_sys::NoLock), label);
        }
        // The dumps of releases 0.5.0 and 0.6.0 have one of these labels.
        (OBJECT_EXTENSION, "typed rows") => {}
        (OBJECT_EXTENSION, "jsonb rows") => pgrx::warning!(
            "coldfront: iceberg_scan() and duckdb.query() returned jsonb in the dumped database, so views and functions \
             that rely on that must call coldfront.iceberg_scan() or coldfront.query() instead"
        ),
        _ => return false,
    }
    plan.skip();
    true
}

fn apply(table: pg_sys::Oid, label: String) {
    if !privilege::owns_relation(table, privilege::current_user()) {
        let message = format!("must be owner of table {}", catalog::schema_and_name(table).1);
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
    rights::refuse_hidden(table, false, rights::User::current());
    if !registry::exists() {
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!("coldfront: cannot tier {}, because the extension is missing", catalog::qualified_name(table)),
            "Run CREATE EXTENSION coldfront first, or restore heap tables with --no-security-labels.",
        )
        .raise();
    }
    locks::relation_xact(table);
    let ordinary_role = (!privilege::is_administrator()).then(privilege::current_user);
    let arguments = [label.as_str().into(), ordinary_role.into()];
    let is_applied = xact::with_snapshot(|| {
        installation::check_version().or_raise();
        call(table, "SELECT coldfront._restore_label($1::pg_catalog.regclass, $2::pg_catalog.jsonb, $3)", &arguments)
    });
    if is_applied != Some(true) {
        PENDING.with_borrow_mut(|pending| pending.push((table, label)));
    } else if catalog::relation_kind(table) == b'v' {
        // Each session keeps a list of the rollups.
        inval::announce(table);
    }
}

/// Completes a utility statement of a dump.
#[pg_guard]
pub extern "C-unwind" fn after(statement: Tree) {
    use pg_sys::{
        AlterTableType::AT_ColumnDefault,
        NodeTag::{T_AlterTableStmt, T_CreateStmt, T_ViewStmt},
    };
    if [T_AlterTableStmt, T_CreateStmt, T_ViewStmt].contains(&statement.tag()) {
        retry_views();
    }
    if let Some(create) = statement.downcast::<pg_sys::CreateStmt>() {
        let table = syntax::resolve(create.relation());
        if is_heap_table(table) {
            cleaned_tables::make_way_for(table);
        }
    } else if let Some(copy) = statement.downcast::<pg_sys::CopyStmt>().filter(|copy| copy.is_from()) {
        restored::note_rows(syntax::resolve(copy.relation()));
    } else if let Some(alter) = statement.downcast::<pg_sys::AlterTableStmt>() {
        xact::see_last_command();
        let table = syntax::resolve(alter.relation());
        let sets_default = alter.cmds().iter().any(|command| command.subtype() == AT_ColumnDefault);
        if sets_default && real_tables::is_real_table(table) && installation::is_current() {
            let query = "SELECT coldfront._restore_identities($1::pg_catalog.regclass)";
            xact::with_snapshot(|| call::<()>(table, query, &[]));
        }
        let take = |pending: &mut Vec<_>| pending.extract_if(.., |(other, _)| *other == table).last();
        if let Some((_, label)) = PENDING.with_borrow_mut(take) {
            apply(table, label);
        } else if Table::find_as(table, b"p").is_some_and(|it| it.view() == table && it.real_table.is_none())
            && partition::children(table).into_iter().any(is_heap_table)
        {
            cleaned_tables::make_way_for(table);
        }
    }
}

fn retry_views() {
    let is_own_view =
        |view| catalog::relation_kind(view) == b'v' && privilege::owns_relation(view, privilege::current_user());
    let views: Vec<_> = PENDING.with_borrow_mut(|all| all.extract_if(.., |(view, _)| is_own_view(*view)).collect());
    for (view, label) in views {
        xact::see_last_command();
        apply(view, label);
    }
}

/// Examines a statement of a dump that has passed the check of its privileges.
#[pg_guard]
pub extern "C-unwind" fn before_insert(plan: Tree<pg_sys::PlannedStmt>) {
    if let Some(target) = plan.rtable().first().filter(|_| plan.command_type() == pg_sys::CmdType::CMD_INSERT) {
        restored::note_inserted_row(target.relid());
    }
}

fn is_heap_table(relation: pg_sys::Oid) -> bool {
    catalog::relation_kind(relation) == b'r' && !real_tables::is_real_table(relation)
}
