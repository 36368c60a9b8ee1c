//! Adapts the utility statements that the triggers of a rollup would obstruct, or that would show the statistics of
//! [hidden](crate::rollup::access) stored rows.

use pgrx::pg_sys::{self, AlterTableType as At, NodeTag as Tag};

use super::{plan::Plan, syntax};
use crate::{
    pg::{catalog, locks, privilege, tree::Tree, xact},
    rollup::{access, registry, triggers},
};

pub fn handle(plan: &mut Plan) {
    if !registry::may_have_any() {
        return;
    }
    match plan.utility().tag() {
        Tag::T_AlterTableStmt => spare_triggers(plan),
        Tag::T_CopyStmt => copy_statistics_as_query(plan),
        _ => {}
    }
}

fn spare_triggers(plan: &mut Plan) {
    let alter = plan.utility().expect_kind::<pg_sys::AlterTableStmt>();
    let table = syntax::resolve(alter.relation());
    if !(matches!(catalog::relation_kind(table), b'r' | b'p')
        && privilege::owns_relation(table, privilege::current_user()))
    {
        return;
    }
    for (at, command) in alter.cmds().iter().enumerate() {
        let replacement = match command.subtype() {
            At::AT_DisableTrigAll => At::AT_DisableTrigUser,
            At::AT_EnableTrigAll => At::AT_EnableTrigUser,
            At::AT_AlterColumnType => {
                release_column(table, command.column_name());
                continue;
            }
            _ => continue,
        };
        // Only a superuser may switch an internal trigger, and without a rollup this table would have none.
        if !privilege::is_superuser() && triggers::are_all_internal_ones(table) {
            let command = plan.edit::<pg_sys::AlterTableStmt>().cmds().at(at);
            // SAFETY: the command belongs to a private copy, and neither subtype has a name or a definition.
            unsafe { (*command.as_ptr()).subtype = replacement };
        }
    }
}

/// Drops the triggers on a column whose type is about to change. A detached partition still has them. If the table is still
/// read by their rollup, its view makes the statement fail.
fn release_column(table: pg_sys::Oid, column: &std::ffi::CStr) {
    for member in catalog::with_descendants(table, pg_sys::NoLock) {
        let find =
            || catalog::column_number(member, column).map(|it| triggers::of_column(member, it)).unwrap_or_default();
        if !find().is_empty() {
            [table, member].into_iter().for_each(locks::relation_xact);
            xact::with_snapshot(|| find().into_iter().for_each(triggers::remove));
            xact::see_last_command();
        }
    }
}

/// COPY of a table bypasses the planner, which hides the statistics of stored rows.
fn copy_statistics_as_query(plan: &mut Plan) {
    let copy = plan.utility().expect_kind::<pg_sys::CopyStmt>();
    let has_name =
        |name: &Tree<pg_sys::RangeVar>| ["pg_statistic", "pg_statistic_ext_data"].contains(&&*name.relname());
    let Some(name) = copy.relation().filter(has_name).filter(|_| !copy.is_from() && !privilege::is_superuser()) else {
        return;
    };
    let table = syntax::require(name, pg_sys::AccessShareLock);
    if !access::has_statistics(table) {
        // PostgreSQL could find the catalog behind this namesake when it resolves the name again.
        return super::copy::select_from_relation(plan.edit());
    }
    let names: Vec<_> = copy.attlist().iter().map(|name| coldfront_core::quote::ident(&name.sval())).collect();
    let columns = if names.is_empty() { "*".to_owned() } else { names.join(", ") };
    super::copy::use_query(
        plan.edit(),
        &format!("SELECT {columns} FROM pg_catalog.{}", catalog::schema_and_name(table).1),
    );
}
