//! Recognizes the forms of ALTER TABLE whose only sequential scan verifies new NOT NULL and CHECK constraints.

use pgrx::pg_sys::{self, AlterTableType as At, ConstrType};

use crate::{
    catalog::real_tables,
    ddl::{affected_tables, syntax},
    pg::{catalog, locks, tree::Tree},
    table::validation::new_constraints::Verification,
};

/// What a subcommand needs of the existing rows. The last of these that any subcommand has decides for all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Nothing,
    Violations,
    /// The subcommand may scan the table for another reason, as for a foreign key.
    AllRows,
}

/// Takes the locks that the statement would take, because the constraints must not change before it runs.
pub fn prepare(alter: Tree<pg_sys::AlterTableStmt>) -> Option<Verification> {
    if alter.cmds().iter().map(need_of_command).max() != Some(Need::Violations) {
        return None;
    }
    let table = syntax::resolve(alter.relation());
    let is_recursive = alter.relation()?.inh();
    let affected_parts = |lock| {
        let parts = if is_recursive { catalog::with_descendants(table, lock) } else { vec![table] };
        parts.into_iter().filter(|part| real_tables::is_real_table(*part))
    };
    let is_affected = affected_tables::is_own_table(table) && affected_parts(pg_sys::NoLock).next().is_some();
    is_affected.then(|| {
        locks::relation_xact(table);
        Verification::begin(affected_parts(pg_sys::AccessExclusiveLock))
    })
}

/// Whether a subcommand verifies a NOT NULL or CHECK constraint that an existing row could violate.
pub(super) fn can_reject_rows(command: Tree<pg_sys::AlterTableCmd>) -> bool {
    use ConstrType::{CONSTR_CHECK, CONSTR_DEFAULT, CONSTR_GENERATED, CONSTR_IDENTITY, CONSTR_NOTNULL};
    match command.subtype() {
        At::AT_SetNotNull | At::AT_ValidateConstraint => true,
        At::AT_AddConstraint => {
            let constraint = command.constraint();
            [CONSTR_CHECK, CONSTR_NOTNULL].contains(&constraint.contype()) && !constraint.skip_validation()
        }
        At::AT_AddColumn => {
            let has = |kind| command.column().constraints().iter().any(|constraint| constraint.contype() == kind);
            let has_values = [CONSTR_DEFAULT, CONSTR_GENERATED, CONSTR_IDENTITY].into_iter().any(has);
            has(CONSTR_CHECK) || (has(CONSTR_NOTNULL) && !has_values)
        }
        _ => false,
    }
}

fn need_of_command(command: Tree<pg_sys::AlterTableCmd>) -> Need {
    match command.subtype() {
        At::AT_SetNotNull => Need::Violations,
        At::AT_AddConstraint => need_of_constraint(command.constraint()),
        At::AT_AddColumn => {
            command.column().constraints().iter().map(need_of_constraint).max().unwrap_or(Need::Nothing)
        }
        At::AT_ColumnDefault | At::AT_DropNotNull | At::AT_DropColumn => Need::Nothing,
        // A constraint that is dropped and added again would be taken for one that has been verified.
        _ => Need::AllRows,
    }
}

fn need_of_constraint(constraint: Tree<pg_sys::Constraint>) -> Need {
    match constraint.contype() {
        ConstrType::CONSTR_CHECK | ConstrType::CONSTR_NOTNULL | ConstrType::CONSTR_PRIMARY => Need::Violations,
        ConstrType::CONSTR_NULL | ConstrType::CONSTR_DEFAULT | ConstrType::CONSTR_UNIQUE => Need::Nothing,
        _ => Need::AllRows,
    }
}
