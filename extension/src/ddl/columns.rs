//! Classifies ALTER TABLE on a registered relation. Changes that cannot be applied to the Iceberg table of a view are
//! rejected here, and [`super::decoupled`] applies the others.

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{Spi, pg_sys};

use super::{decoupled, dispatch::Plan, guard, table_only, tiers};
use crate::{
    catalog::{extension_version, registry},
    delta::stale_snapshot,
    error::{Error, OrRaise, Result},
    pg::{catalog, compat, locks, node, privilege},
    txn,
};

/// A part of a registered relation that is getting a new owner.
pub struct NewOwner {
    entry: registry::Entry,
    relation: pg_sys::Oid,
}

/// Returns the registry entry of the view that a statement names.
///
/// # Safety
/// `range` is null or a valid RangeVar.
pub(super) unsafe fn registered(range: *mut pg_sys::RangeVar) -> Option<registry::Entry> {
    // SAFETY: `range` is null or a valid RangeVar.
    let relation = unsafe { catalog::resolve(range) };
    (catalog::relation_kind(relation) == b'v').then(|| registry::find(relation))?
}

/// # Safety
/// The plan's statement is a PlannedStmt with an AlterTableStmt.
pub unsafe fn before_alter(plan: &mut Plan) {
    // SAFETY: cmds is a list of AlterTableCmds; the tree is only changed in a copy, because the original may be cached.
    unsafe {
        let original = (*plan.statement).utilityStmt.cast::<pg_sys::AlterTableStmt>();
        let commands = node::members::<pg_sys::AlterTableCmd>((*original).cmds);
        let owner =
            |command: &*mut pg_sys::AlterTableCmd| (**command).subtype == pg_sys::AlterTableType::AT_ChangeOwner;
        let affects_cold_tier = commands.iter().any(|command| {
            owner(command)
                || refused(*command).is_some()
                || matches!(
                    (**command).subtype,
                    pg_sys::AlterTableType::AT_AddColumn
                        | pg_sys::AlterTableType::AT_DropColumn
                        | pg_sys::AlterTableType::AT_AlterColumnType
                        | pg_sys::AlterTableType::AT_ColumnDefault
                        | pg_sys::AlterTableType::AT_DropExpression
                        | pg_sys::AlterTableType::AT_SetNotNull
                        | pg_sys::AlterTableType::AT_DropNotNull
                        | pg_sys::AlterTableType::AT_AddConstraint
                        | pg_sys::AlterTableType::AT_DropConstraint
                        | pg_sys::AlterTableType::AT_AddIdentity
                        | pg_sys::AlterTableType::AT_SetIdentity
                        | pg_sys::AlterTableType::AT_DropIdentity
                )
        });
        if !affects_cold_tier {
            let needs_table = |command: &*mut pg_sys::AlterTableCmd| {
                table_only::is_storage(*command) || (**command).subtype == pg_sys::AlterTableType::AT_ValidateConstraint
            };
            if commands.iter().all(needs_table)
                && let Some(entry) = registered((*original).relation)
                && entry.hot_table.is_none()
            {
                decoupled::before_alter(plan, entry);
            }
            return;
        }
        let relation = catalog::resolve((*original).relation);
        if commands.iter().all(owner) || (catalog::relation_kind(relation) == b'p' && commands.iter().any(owner)) {
            plan.owner = registry::find(relation).map(|entry| NewOwner { entry, relation });
            return;
        }
        let Some(entry) = registered((*original).relation) else { return };
        if entry.hot_table.is_some() {
            tiers::refuse_view(&entry);
        }
        let replacement = replaces(&commands).then_some(Refusal {
            what: "change a column or constraint twice in one statement on",
            because: "because only the end result is applied to its cold rows",
            hint: "Use two statements.",
        });
        if let Some(why) = replacement.or_else(|| commands.iter().find_map(|command| refused(*command))) {
            Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("coldfront: cannot {} {}, {}", why.what, entry.relation(), why.because),
                why.hint,
            )
            .raise();
        }
        if commands.iter().any(owner) {
            Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("coldfront: cannot change the owner of {} together with other changes", entry.relation()),
                "Change the owner in a separate statement.",
            )
            .raise();
        }
        decoupled::before_alter(plan, entry);
    }
}

/// Why a change is refused.
struct Refusal {
    what: &'static str,
    because: &'static str,
    hint: &'static str,
}

/// Whether a statement drops and re-adds a column or constraint of the same name, or adds a column and changes its
/// default. Propagation sees only the end result, so it would miss the former and fill cold rows with the wrong default
/// for the latter.
///
/// # Safety
/// `commands` are AlterTableCmds from a raw parse tree.
unsafe fn replaces(commands: &[*mut pg_sys::AlterTableCmd]) -> bool {
    use pg_sys::AlterTableType as At;
    // SAFETY: the subtype determines whether `def` is a ColumnDef or a Constraint. Names are null or C strings.
    unsafe {
        let named_by = |of: At::Type| {
            let drops = commands.iter().filter(move |command| (***command).subtype == of);
            drops.map(|command| catalog::text((**command).name)).collect::<Vec<_>>()
        };
        let (columns, constraints) = (named_by(At::AT_DropColumn), named_by(At::AT_DropConstraint));
        let defaults = named_by(At::AT_ColumnDefault);
        commands.iter().any(|command| match (**command).subtype {
            At::AT_AddColumn => {
                let column = (**command).def.cast::<pg_sys::ColumnDef>();
                let name = catalog::text((*column).colname);
                columns.contains(&name) || defaults.contains(&name)
            }
            At::AT_AddConstraint => {
                let constraint = (**command).def.cast::<pg_sys::Constraint>();
                !(*constraint).conname.is_null() && constraints.contains(&catalog::text((*constraint).conname))
            }
            _ => false,
        })
    }
}

/// Returns the reason if the subcommand alone shows that it cannot be applied to the cold tier.
///
/// # Safety
/// `command` is an AlterTableCmd from a raw parse tree.
unsafe fn refused(command: *mut pg_sys::AlterTableCmd) -> Option<Refusal> {
    use pg_sys::AlterTableType as At;
    // SAFETY: `def` is a ColumnDef for the subtype `AT_AlterColumnType`.
    unsafe {
        let subtype = (*command).subtype;
        if compat::sets_expression(subtype) {
            return Some(Refusal {
                what: "change the expression of a generated column of",
                because: "because its cold rows would keep their old values",
                hint: "Add a column with the new expression, or drop this one.",
            });
        }
        if subtype == At::AT_EnableRowSecurity {
            return Some(Refusal {
                what: "enable row security on",
                because: "because it would not protect archived rows",
                hint: "Create a view that filters the rows, and grant privileges on the view instead.",
            });
        }
        if subtype == At::AT_AlterColumnType {
            let column = (*command).def.cast::<pg_sys::ColumnDef>();
            if !(*column).raw_default.is_null() && !is_cast_of(column, catalog::text((*command).name)) {
                return Some(Refusal {
                    what: "compute the new values of a column of",
                    because: "because its cold rows would keep their old values",
                    hint: "Add a column of the new type, fill it with UPDATE, and drop the old column.",
                });
            }
        }
        None
    }
}

/// Whether the USING clause is just the cast `column::type`, which the type change implies anyway.
unsafe fn is_cast_of(column: *mut pg_sys::ColumnDef, name: String) -> bool {
    // SAFETY: `column` is part of a raw parse tree, and casts follow tag checks.
    unsafe {
        let Some(cast) = node::cast::<pg_sys::TypeCast, _>((*column).raw_default, pg_sys::NodeTag::T_TypeCast) else {
            return false;
        };
        let Some(of) = node::cast::<pg_sys::ColumnRef, _>((*cast).arg, pg_sys::NodeTag::T_ColumnRef) else {
            return false;
        };
        let fields = node::members::<pg_sys::String>((*of).fields);
        fields.len() == 1
            && catalog::text((*fields[0]).sval) == name
            && pg_sys::equal((*cast).typeName.cast(), (*column).typeName.cast())
    }
}

/// Locks the table for DDL. Returns false, without locking, if the user is not the owner and PostgreSQL is about to
/// reject the statement. Relation locks are taken before the write lock, in the same order as writers take them, so
/// that transactions that have already written to the table can finish.
pub(super) fn lock_for_ddl(entry: &registry::Entry) -> Result<bool> {
    if !privilege::owns_relation(entry.view(), privilege::current_user()) {
        return Ok(false);
    }
    extension_version::check()?;
    locks::relation_xact(entry.view());
    locks::relation_xact(entry.cold());
    let table = TableRef::parse(&entry.iceberg_table).map_err(|e| Error::value("XX000", format!("coldfront: {e}")))?;
    txn::lock_to_change(&table, &entry.relation())?;
    Ok(true)
}

impl NewOwner {
    /// Gives the other parts the same owner.
    pub fn propagate(&self) {
        let arguments = [self.entry.schema.as_str().into(), self.entry.table.as_str().into(), self.relation.into()];
        let run = || Spi::run_with_args(include_str!("../../sql/query/mirror_owner.sql"), &arguments);
        guard::while_suspended(|| privilege::as_bootstrap_superuser(run))
            .map_err(|e| {
                Error::value(
                    "XX000",
                    format!("coldfront: could not change the owner of {}: {e}", self.entry.relation()),
                )
            })
            .or_raise();
    }
}

/// Copies the constraints of the table `of` to the cold tier. This must run after new columns have been filled.
pub(super) fn propagate_constraints(
    entry: &registry::Entry,
    of: pg_sys::Oid,
) -> std::result::Result<(), pgrx::spi::Error> {
    guard::while_suspended(|| {
        let arguments = [of.into(), entry.cold().into(), entry.view().into()];
        let reads_rows = include_str!("../../sql/query/has_new_constraints.sql");
        if Spi::get_one_with_args(reads_rows, &arguments[..2])? == Some(true) {
            stale_snapshot::refuse_stale_snapshot(entry.cold()).or_raise();
        }
        privilege::as_restricted_owner(catalog::owner(of), || {
            Spi::run_with_args(include_str!("../../sql/query/check_cold_rows.sql"), &arguments)
        })?;
        privilege::as_bootstrap_superuser(|| {
            Spi::run_with_args(include_str!("../../sql/query/mirror_constraints.sql"), &arguments[..2])
        })
    })
}
