//! Rejects DDL that would lose a cold table or make it inconsistent with its Iceberg table.
//!
//! This file protects the parts of a table, and has the switch that [suspends](while_suspended) the guards. Each
//! submodule refuses one other kind of statement.

pub mod list_partitions;
pub mod registered_names;
pub mod rights;
pub mod search_path;
pub mod storage_exchange;
pub mod time_columns;
pub mod views;

use std::cell::Cell;

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_guard, pg_sys};

use super::{
    drops::dropped_names,
    restore_session, syntax,
    tier_roles::{self, Role},
};
use crate::{
    catalog::table::{Kind, Table, has_view_sources},
    delta,
    error::Error,
    pg::{catalog, config, node, privilege, tree::Tree, xact},
};

thread_local! {
    /// Set while the extension itself alters registered relations.
    static IS_SUSPENDED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the guards are suspended.
pub fn is_suspended() -> bool {
    IS_SUSPENDED.get()
}

/// Restores the previous state when dropped, including during unwinding.
struct Suspension(bool);

impl Drop for Suspension {
    fn drop(&mut self) {
        IS_SUSPENDED.set(self.0);
    }
}

/// Runs `f` with DDL guards and propagation disabled. `f` must keep registered relations consistent itself.
pub fn while_suspended<T>(f: impl FnOnce() -> T) -> T {
    let _suspension = Suspension(IS_SUSPENDED.replace(true));
    f()
}

/// Raises an error if a registered relation is dropped by any means, including CASCADE and DROP OWNED.
#[pg_guard]
pub extern "C-unwind" fn relation_dropped(relation: pg_sys::Oid, argument: Option<&pg_sys::ObjectAccessDrop>) {
    if !xact::can_use_engine() || is_suspended() {
        return;
    }
    if is_internal(argument) {
        return dropped_names::after_cleanup(relation);
    }
    if !restore_session::is_cleaned(relation) {
        refuse_drop(relation);
        delta::refuse_drop(relation);
    }
    dropped_names::after_statement(relation);
}

/// Whether a drop is part of another operation, such as the cleanup of temporary tables.
fn is_internal(argument: Option<&pg_sys::ObjectAccessDrop>) -> bool {
    argument.is_some_and(|drop| drop.dropflags & pg_sys::PERFORM_DELETION_INTERNAL as i32 != 0)
}

pub fn refuse_drop(relation: pg_sys::Oid) {
    if let Some(entry) = Table::find_as(relation, b"rp") {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot drop {} implicitly, because its rows are stored in Iceberg", entry.relation()),
            "Drop it first, with DROP TABLE or coldfront.drop_iceberg_table().",
        )
        .raise();
    }
    if let Some(entry) = Table::find(relation) {
        let names = format!("'{}', '{}'", entry.schema, entry.table);
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot drop {}, because its rows are stored in Iceberg", entry.relation()),
            match entry.kind {
                Kind::ReadOnly => format!("Use SELECT coldfront.release_iceberg_table({names})."),
                _ => format!(
                    "Use SELECT coldfront.drop_iceberg_table({names}, p_purge), where p_purge specifies whether to delete the files too."
                ),
            },
        )
        .raise();
    }
}

/// Rejects DROP TABLE on one of the two partitions of a tiered table.
pub fn refuse_drop_of_tier(statement: Tree<pg_sys::DropStmt>) {
    if statement.remove_type() != pg_sys::ObjectType::OBJECT_TABLE {
        return;
    }
    for name in statement.objects().iter() {
        let relation = syntax::resolve(name.to_range_var());
        if let Some((entry, Role::Hot | Role::Cold)) = tier_roles::role(relation)
            && privilege::owns_relation(relation, privilege::current_user())
        {
            tier_roles::refuse_for_part("drop", relation, &entry);
        }
    }
}

/// Rejects a change of the definition of a cold foreign table, because the other parts would not follow.
pub fn refuse_alter(statement: Tree<pg_sys::AlterTableStmt>) {
    use pg_sys::AlterTableType as At;
    let has = |kinds: &[At::Type]| statement.cmds().iter().any(|command| kinds.contains(&command.subtype()));
    if has(&[At::AT_AddColumn, At::AT_DropColumn, At::AT_AlterColumnType, At::AT_AddInherit, At::AT_GenericOptions])
        && let Some(entry) = Table::find_as(syntax::resolve(statement.relation()), b"f")
    {
        refuse_columns(&entry);
    } else if has(&[At::AT_AddConstraint, At::AT_SetNotNull, At::AT_ColumnDefault]) {
        refuse_for_foreign_table("give a constraint or a default to", statement.relation());
    }
}

/// Rejects a statement that names the foreign table in place of its table. No write passes through the foreign table, so
/// its triggers would not fire, and the planner would trust constraints that nothing checks.
pub fn refuse_for_foreign_table<'a>(action: &str, range: impl Into<Option<Tree<'a, pg_sys::RangeVar>>>) {
    if let Some(entry) = Table::find_as(syntax::resolve(range), b"f")
        // The dumps of read-only tables, and those of release 0.2.0, have such definitions.
        && !(entry.real_table.is_none() && config::has_dump_settings())
    {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot {action} the foreign table of {}", entry.relation()),
            "Name the table itself.",
        )
        .raise();
    }
}

/// Rejects CREATE OR REPLACE VIEW on a registered view, unless it sets the expected definition. That is allowed because
/// a dump may create a dummy view first.
pub fn refuse_replace(statement: Tree<pg_sys::ViewStmt>) {
    if statement.replace()
        && let Some(entry) = Table::find_as(syntax::resolve(statement.view()), b"vfp")
        && !is_expected_definition(statement.query(), &entry)
    {
        refuse_columns(&entry);
    }
}

/// Whether a raw query is equivalent to the expected definition of the table's view.
fn is_expected_definition(query: Tree, entry: &Table) -> bool {
    let reads_own_table = syntax::range_vars(query)
        .into_iter()
        .any(|range| has_view_sources(&range.schema()) && range.relname() == entry.foreign_name);
    if !reads_own_table {
        return false;
    }
    let analyze = |parsed: Tree| {
        let raw = node::make::<pg_sys::RawStmt>();
        // SAFETY: the query is a raw parse tree that nothing else uses, because parse analysis modifies its input.
        unsafe {
            (*raw).stmt = parsed.as_ptr();
            Tree::new(pg_sys::parse_analyze_fixedparams(raw, c"".as_ptr(), std::ptr::null(), 0, std::ptr::null_mut()))
        }
    };
    let found = analyze(query.copy());
    let names = [entry.schema.as_str().into(), entry.table.as_str().into()];
    privilege::as_bootstrap_superuser(|| {
        let expected = Spi::get_one_with_args::<String>(include_str!("../../../sql/query/view_query.sql"), &names);
        let Ok(Some(expected)) = expected else { return false };
        syntax::parse(query, &expected).first().is_some_and(|expected| found.equals(analyze(expected.stmt())))
    })
}

/// Rejects triggers, policies and rules on a hot table, which would not apply to archived rows.
pub fn refuse_attached<'a>(what: &str, range: impl Into<Option<Tree<'a, pg_sys::RangeVar>>>) {
    let relation = syntax::resolve(range);
    if let Some((entry, Role::Hot)) = tier_roles::role(relation) {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!(
                "coldfront: cannot create a {what} on {}, because it would not apply to archived rows",
                catalog::qualified_name(relation)
            ),
            format!("Create it on {} instead.", entry.relation()),
        )
        .raise();
    }
}

/// Raises the error for a column change that bypasses the Iceberg table.
pub fn refuse_columns(entry: &Table) -> ! {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!(
            "coldfront: cannot change the columns of {}, because they would no longer match its Iceberg table",
            entry.relation()
        ),
        format!("Use ALTER TABLE {} instead.", entry.relation()),
    )
    .raise()
}
