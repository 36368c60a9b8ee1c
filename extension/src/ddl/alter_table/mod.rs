//! ALTER TABLE, before PostgreSQL runs it. [`prepare`] refuses what the cold rows cannot follow, takes ColdFront's
//! options out of the statement, and notes what a change of type means for the cold rows.
//!
//! The Iceberg table gets its new definition when the statement has ended, in [`super::lake_changes`]. On a table that
//! is tiered by partitions, [`super::tiered_tables`] first decides which relation the statement is for.

mod detach;
pub mod new_constraints;
pub mod owner;
pub mod rename;
mod updated_cold_rows;
mod virtual_columns;

use coldfront_core::sqlstate;
use pgrx::pg_sys::{self, AlterTableType as At, NodeTag as Tag};

use super::{
    affected_tables,
    call::call,
    create_table::new_tables::{self, HAS_COLD_ROWS, has_mark},
    guard,
    lake_changes::{
        cold_constraints::{has_invalid_index, is_being_restored},
        require_shared_rows,
    },
    layout::Layout,
    plan::Plan,
    restore_session, syntax,
};
use crate::{
    catalog::{
        table::Table,
        table_changes::{self, Change, Options},
    },
    convert::relabel,
    error::Error,
    gucs,
    pg::{catalog, locks, node, tree::Tree},
};

/// Runs before every ALTER TABLE, which may reach a real table as a partition of the table that it names.
pub fn prepare(plan: &mut Plan) {
    let alter = plan.utility().expect_kind::<pg_sys::AlterTableStmt>();
    affected_tables::settle_bulk_writes(alter.relation());
    for command in alter.cmds() {
        if command.subtype() == At::AT_AttachPartition {
            affected_tables::settle_bulk_writes(Some(command.partition().name()));
        } else if command.subtype() == At::AT_DetachPartition {
            detach::prepare(alter.relation(), command.partition());
        }
    }
    prepare_commands(plan);
}

fn prepare_commands(plan: &mut Plan) {
    let original = plan.utility().expect_kind::<pg_sys::AlterTableStmt>();
    let table = affected_tables::owned(original.relation());
    if restore_session::is_restoring() {
        skip_validation(plan, syntax::resolve(original.relation()));
    }
    new_tables::take_options();
    updated_cold_rows::drain(original);
    prepare_type_changes(plan);
    let Some(table) = table else { return };
    let alter = plan.edit::<pg_sys::AlterTableStmt>();
    // The later steps must not see the commands that are added meanwhile.
    let commands = alter.cmds().to_vec();
    // SAFETY: the list holds AlterTableCmds.
    let lock = unsafe { pg_sys::AlterTableGetLockLevel(alter.cmds().as_ptr()) };
    locks::relation_in(table, lock as u32);
    // The guard is suspended while a server follows the definition of another.
    if !guard::is_suspended() && commands.iter().copied().any(new_constraints::can_reject_rows) {
        require_shared_rows(table, pg_sys::InvalidOid, "add a constraint to");
    }
    let foreign_table = Table::foreign_table_of(table);
    if foreign_table.is_some_and(Table::is_adopted) && commands.iter().copied().any(leaves_lake) {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!(
                "coldfront: cannot convert adopted table {} to a heap table, because other programs may use it",
                catalog::qualified_name(table)
            ),
            "Copy its rows with CREATE TABLE AS, and then call coldfront.release_iceberg_table() or drop it.",
        )
        .raise();
    }
    convert_to_heap(table, alter);
    // An index build would reject duplicates in the heap part before its key could become unchecked.
    if gucs::tables::unchecked_keys() && commands.iter().any(|command| command.subtype() == At::AT_AddConstraint) {
        call::<()>(table, "SELECT coldfront._drain($2) WHERE $1 IS NOT NULL", &[foreign_table.into()]);
    }
    let (mut layout, mut has_options) = (Layout::default(), false);
    layout.take_from_alter(alter);
    // The former terms must not stand in the way of the statement's changes of columns.
    if commands.iter().any(|command| [At::AT_AlterColumnType, At::AT_DropColumn].contains(&command.subtype()))
        && Table::find_as(table, b"r").is_some()
    {
        let [partition_by, sort_by] =
            [&layout.partition_by, &layout.sort_by].map(|new| new.as_ref().map(|_| Vec::new()));
        Layout { partition_by, sort_by }.apply(table);
    }
    for command in commands {
        match command.subtype() {
            At::AT_AddColumn => virtual_columns::prepare(table, command.column()),
            At::AT_ResetRelOptions if foreign_table.is_none() && has_mark(command.options()) => {
                locks::relation_xact(table);
                table_changes::note(table, Change::Created(Options::default()));
            }
            At::AT_SetRelOptions | At::AT_ResetRelOptions => has_options = true,
            _ => {}
        }
    }
    if has_options {
        let reset = node::make::<pg_sys::AlterTableCmd>();
        // SAFETY: the statement is a private copy, and the definition of RESET (…) is a list of DefElems.
        unsafe {
            let mark = pg_sys::makeDefElem(node::c_string(HAS_COLD_ROWS), std::ptr::null_mut(), -1);
            ((*reset).subtype, (*reset).def) = (At::AT_ResetRelOptions, node::list([mark]).cast());
            (*alter.as_ptr()).cmds = pg_sys::lcons(reset.cast(), alter.cmds().as_ptr());
        }
        let Layout { partition_by, sort_by } = layout;
        table_changes::note(table, Change::Options(Options { has_cold_rows: true, partition_by, sort_by }));
    }
}

/// Adds SET ACCESS METHOD heap to a statement that makes a real table unlogged. The statement must be a private copy.
///
/// A crash cannot empty an Iceberg table. `CREATE UNLOGGED TABLE` likewise ignores `default_table_access_method = iceberg`.
fn convert_to_heap(table: pg_sys::Oid, alter: Tree<pg_sys::AlterTableStmt>) {
    let has = |kind| alter.cmds().iter().any(|it| it.subtype() == kind);
    if !has(At::AT_SetUnLogged) || has(At::AT_SetAccessMethod) {
        return;
    }
    let Some(entry) = Table::find(table) else { return };
    let name = catalog::qualified_name(entry.view());
    // The history may not fit on the server, and nobody tiers rows that a crash may delete.
    if entry.keeps_hot_rows() || entry.has_hot_table() {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot make tiered table {name} unlogged"),
            "Move its cold rows back with coldfront.untier_table() first. A crash then deletes them too.",
        )
        .raise();
    }
    pgrx::notice!("coldfront: converting {name} to a heap table, because an Iceberg table cannot be unlogged");
    // SAFETY: the command is new, and the statement is a copy.
    unsafe {
        let command = node::make::<pg_sys::AlterTableCmd>();
        ((*command).subtype, (*command).name) = (At::AT_SetAccessMethod, node::c_string("heap"));
        (*alter.as_ptr()).cmds = pg_sys::lappend(alter.cmds().as_ptr(), command.cast());
    }
}

/// Whether a command ends with the drop of the Iceberg table.
fn leaves_lake(command: Tree<pg_sys::AlterTableCmd>) -> bool {
    command.subtype() == At::AT_SetUnLogged
        || (command.subtype() == At::AT_SetAccessMethod && command.name().as_deref() != Some("iceberg"))
}

/// Notes whether the cold rows can stay as they are, or must be converted.
fn prepare_type_changes(plan: &mut Plan) {
    let original = plan.utility().expect_kind::<pg_sys::AlterTableStmt>();
    if !original.cmds().iter().any(|command| command.subtype() == At::AT_AlterColumnType) {
        return;
    }
    let table = syntax::resolve(original.relation());
    if affected_tables::is_own_table(table) && affected_tables::of(table, pg_sys::NoLock).next().is_some() {
        locks::relation_xact(table);
        let alter = plan.edit::<pg_sys::AlterTableStmt>();
        // The other commands may fill or validate rows during the same scan.
        let effect = |command: Tree<pg_sys::AlterTableCmd>| match command.subtype() {
            At::AT_AlterColumnType => {
                let effect = prepare_type_change(table, command);
                if effect != Effect::Widens {
                    require_shared_rows(table, pg_sys::InvalidOid, "convert a column of");
                }
                effect
            }
            At::AT_DropColumn | At::AT_ColumnDefault | At::AT_DropNotNull | At::AT_DropConstraint => Effect::Widens,
            _ => Effect::Other,
        };
        let change = match alter.cmds().iter().map(effect).max() {
            Some(Effect::Widens) => Change::Widened,
            Some(Effect::Converts) => Change::Retyped,
            _ => return,
        };
        affected_tables::of(table, pg_sys::AccessExclusiveLock)
            .filter(|part| !has_invalid_index(*part))
            .for_each(|part| table_changes::note(part, change.clone()));
    }
}

/// What a command of ALTER TABLE means for the cold rows. The last of these that any command has decides for all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    /// The lake can follow the change without new rows, and keys compare as before.
    Widens,
    /// The lake stores the new type differently.
    Converts,
    Other,
}

fn prepare_type_change(table: pg_sys::Oid, command: Tree<pg_sys::AlterTableCmd>) -> Effect {
    let (column, name) = (command.column(), command.name().unwrap_or_default());
    let (ty, typmod) = column.type_name().expect("the command names a type").resolve();
    // SAFETY: the definition is valid, and the parser's state is optional.
    let collation = unsafe { pg_sys::GetColumnDefCollation(std::ptr::null_mut(), column.as_ptr(), ty) };
    let query = "SELECT coldfront._keeps_values($1::pg_catalog.regclass, $2::pg_catalog.name, $3, $4, $5)";
    let number = catalog::attribute_number(table, command.column_name());
    if catalog::is_virtual(table, number) {
        return Effect::Other;
    }
    let (former, using) = (catalog::column_type(table, number), column.raw_default());
    let is_plain = using.is_none_or(|using| only_casts(using, &name, &|cast| cast == (ty, typmod)));
    match call(table, query, &[name.as_str().into(), ty.into(), typmod.into(), collation.into()]) {
        // PostgreSQL reports the missing column.
        None => return Effect::Widens,
        Some(true) if is_plain && !relabel::may_change_equality(former, ty) => return Effect::Widens,
        Some(true) => return Effect::Other,
        Some(false) => {}
    }
    affected_tables::of(table, pg_sys::AccessExclusiveLock)
        .for_each(|part| table_changes::note(part, Change::Converted));
    // Unless PostgreSQL rewrites the table, the cold rows get the assignment cast. COALESCE makes it rewrite for any
    // other conversion. It would turn a literal into a text, but a literal causes a rewrite anyway.
    // SAFETY: each array has one type.
    let has_cast = unsafe {
        pg_sys::can_coerce_type(1, &raw const former, &raw const ty, pg_sys::CoercionContext::COERCION_ASSIGNMENT)
    };
    if let Some(using) = using
        && !(has_cast && only_casts(using, &name, &|(cast, _)| cast == former || cast == ty))
        && using.tag() != Tag::T_A_Const
    {
        let wrapped = node::make::<pg_sys::CoalesceExpr>();
        // SAFETY: the column belongs to a private copy, and gets another raw expression.
        unsafe {
            ((*wrapped).args, (*wrapped).location) = (node::list([using.as_ptr()]), -1);
            (*column.as_ptr()).raw_default = wrapped.cast();
        }
    }
    Effect::Converts
}

/// Whether a USING clause only names the column, and perhaps casts it to types that pass a test.
fn only_casts(using: Tree, column: &str, is_allowed: &dyn Fn((pg_sys::Oid, i32)) -> bool) -> bool {
    if let Some(cast) = using.downcast::<pg_sys::TypeCast>() {
        return is_allowed(cast.type_name().resolve()) && only_casts(cast.arg(), column, is_allowed);
    }
    // Only the table can qualify the name.
    let field = using.downcast::<pg_sys::ColumnRef>().and_then(|name| name.fields().iter().last());
    field.and_then(|field| field.downcast::<pg_sys::String>()).is_some_and(|name| name.sval() == column)
}

fn skip_validation<'a>(plan: &mut Plan<'a>, table: pg_sys::Oid) {
    let foreign_keys = |alter: Tree<'a, pg_sys::AlterTableStmt>| {
        let added = alter.cmds().iter().filter(|command| command.subtype() == At::AT_AddConstraint);
        added.map(|command| command.constraint()).filter(|constraint| {
            constraint.contype() == pg_sys::ConstrType::CONSTR_FOREIGN
                && [table, syntax::resolve(constraint.pktable())]
                    .into_iter()
                    .filter(|side| *side != pg_sys::InvalidOid)
                    .any(|side| affected_tables::of(side, pg_sys::NoLock).any(is_being_restored))
        })
    };
    if foreign_keys(plan.utility().expect_kind()).next().is_some() {
        foreign_keys(plan.edit()).for_each(|constraint| constraint.set_skip_validation(true));
    }
}
