//! Rejects DDL that would lose a cold table or make it inconsistent with its Iceberg table.

use std::cell::Cell;

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_guard, pg_sys};

use super::{
    dropped_names, restore, syntax,
    tier_roles::{self, Role},
};
use crate::{
    catalog::{
        real_tables,
        table::{Table, has_view_sources},
    },
    delta,
    error::Error,
    pg::{catalog, node, privilege, tree::Tree, xact},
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
    if !restore::is_cleaned(relation) {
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
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot drop {}, because its rows are stored in Iceberg", entry.relation()),
            format!(
                "Use SELECT coldfront.drop_iceberg_table('{}', '{}', p_purge), where p_purge specifies whether to delete the files too.",
                entry.schema, entry.table
            ),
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

/// Rejects column changes made directly to a cold foreign table or a base table, because the other parts would not follow.
pub fn refuse_alter(statement: Tree<pg_sys::AlterTableStmt>) {
    let relation = syntax::resolve(statement.relation());
    if catalog::relation_kind(relation) != b'f' && !real_tables::is_base_table(relation) {
        return;
    }
    let changes_columns = statement.cmds().iter().any(|command| {
        matches!(
            command.subtype(),
            pg_sys::AlterTableType::AT_AddColumn
                | pg_sys::AlterTableType::AT_DropColumn
                | pg_sys::AlterTableType::AT_AlterColumnType
                | pg_sys::AlterTableType::AT_AddInherit
                | pg_sys::AlterTableType::AT_GenericOptions
                | pg_sys::AlterTableType::AT_SetAccessMethod
        )
    });
    if changes_columns && let Some(entry) = Table::find(relation) {
        refuse_columns(&entry);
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
        let expected = Spi::get_one_with_args::<String>(include_str!("../../sql/query/view_query.sql"), &names);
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
