//! The utility statements that concern rollups: those that could show [hidden](crate::rollup::access) stored rows, and those
//! that the triggers of a rollup would obstruct.

use pgrx::pg_sys::{self, AlterTableType as At, NodeTag as Tag, RangeVar};

use super::{plan::Plan, syntax};
use crate::{
    pg::{
        catalog, locks, privilege,
        tree::{List, Tree},
        xact,
    },
    rollup::{access, registry, triggers},
    table,
};

pub fn handle(plan: &mut Plan) {
    if !registry::may_have_any() {
        return;
    }
    let statement = plan.utility();
    refuse_hidden(statement);
    match statement.tag() {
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
    let table = syntax::resolve(copy.relation());
    if copy.is_from() || !access::has_statistics(table) || privilege::is_superuser() {
        return;
    }
    let names: Vec<_> = copy.attlist().iter().map(|name| coldfront_core::quote::ident(&name.sval())).collect();
    let columns = if names.is_empty() { "*".to_owned() } else { names.join(", ") };
    super::copy::use_query(
        plan.edit(),
        &format!("SELECT {columns} FROM pg_catalog.{}", catalog::schema_and_name(table).1),
    );
}

/// Refuses DDL on stored rows to an owner from whom they are hidden. An index, a constraint, a parent table or a publication
/// would show them.
fn refuse_hidden(statement: Tree) {
    // SAFETY: the session has logged in, and the lookup accepts any OID.
    let is_superuser_login = || unsafe { pg_sys::superuser_arg(pg_sys::GetAuthenticatedUserId()) };
    for name in subjects(statement) {
        let mut relation = syntax::resolve(name);
        // The rule of the view says which columns of the source the rows come from.
        if matches!(statement.tag(), Tag::T_ViewStmt | Tag::T_RuleStmt) {
            relation = registry::entry(|rollup| rollup.view == relation).map_or(relation, |rollup| rollup.stored);
        }
        // A restore can create indexes as their owner, and grants privileges last.
        if let Some(error) = access::denial(relation, privilege::current_user())
            && !(table::is_loading_dump() && is_superuser_login() && !privilege::is_restricted())
        {
            error.raise();
        }
    }
}

/// Returns the relations whose rows a statement, or a part of one, can examine or pass on.
fn subjects<'a>(part: Tree<'a>) -> Vec<Tree<'a, RangeVar>> {
    let each = |list: List<'a>| list.iter().flat_map(subjects).collect();
    match part.tag() {
        Tag::T_RangeVar => vec![part.expect_kind()],
        Tag::T_AlterTableStmt => {
            let alter = part.expect_kind::<pg_sys::AlterTableStmt>();
            let definitions = alter.cmds().iter().filter_map(|command| command.def());
            alter.relation().into_iter().chain(definitions.flat_map(subjects)).collect()
        }
        Tag::T_PartitionCmd => vec![part.expect_kind::<pg_sys::PartitionCmd>().name()],
        Tag::T_IndexStmt => Vec::from_iter(part.expect_kind::<pg_sys::IndexStmt>().relation()),
        Tag::T_CreateStatsStmt => each(part.expect_kind::<pg_sys::CreateStatsStmt>().relations()),
        Tag::T_CreateTrigStmt => Vec::from_iter(part.expect_kind::<pg_sys::CreateTrigStmt>().relation()),
        Tag::T_CreatePolicyStmt => vec![part.expect_kind::<pg_sys::CreatePolicyStmt>().table()],
        Tag::T_RuleStmt => vec![part.expect_kind::<pg_sys::RuleStmt>().relation()],
        Tag::T_ViewStmt => {
            let view = part.expect_kind::<pg_sys::ViewStmt>();
            view.replace().then_some(view.view()).into_iter().collect()
        }
        Tag::T_CreatePublicationStmt => each(part.expect_kind::<pg_sys::CreatePublicationStmt>().pubobjects()),
        Tag::T_AlterPublicationStmt => each(part.expect_kind::<pg_sys::AlterPublicationStmt>().pubobjects()),
        Tag::T_PublicationObjSpec => {
            part.expect_kind::<pg_sys::PublicationObjSpec>().pubtable().map(subjects).unwrap_or_default()
        }
        Tag::T_PublicationTable => vec![part.expect_kind::<pg_sys::PublicationTable>().relation()],
        _ => Vec::new(),
    }
}
