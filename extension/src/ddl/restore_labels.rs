//! Runs the statement `SECURITY LABEL FOR coldfront`, with which a dump says how a table was tiered. The label is not
//! stored. ColdFront does not register as a label provider, because PostgreSQL would then reject the labels of other
//! providers that do not name theirs.

use std::cell::RefCell;

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use super::{call::call, plan::Plan, restore};
use crate::{
    catalog::{extension_version, real_tables, registry, table::Table},
    error::{Error, OrRaise},
    pg::{catalog, locks, node, partition, privilege, xact},
};

thread_local! {
    /// The labels of partitioned tables, until the dump has attached their tiers.
    static PENDING: RefCell<Vec<(pg_sys::Oid, String)>> = const { RefCell::new(Vec::new()) };
}

/// Returns true if the statement was such a label.
///
/// # Safety
/// The plan's statement is a PlannedStmt with a utility statement.
pub unsafe fn handle(plan: &mut Plan) -> bool {
    // SAFETY: the tag is checked before the cast, and the object of a table's label is a list of names.
    unsafe {
        let statement = node::cast::<pg_sys::SecLabelStmt>((*plan.statement).utilityStmt);
        let Some(statement) = statement.map(|statement| &*statement).filter(|statement| {
            catalog::text(statement.provider) == "coldfront"
                && statement.objtype == pg_sys::ObjectType::OBJECT_TABLE
                && !statement.label.is_null()
        }) else {
            return false;
        };
        pg_sys::PreventCommandIfReadOnly(c"SECURITY LABEL".as_ptr());
        let name = pg_sys::makeRangeVarFromNameList(statement.object.cast());
        let table = pg_sys::RangeVarGetRelidExtended(name, pg_sys::NoLock as i32, 0, None, std::ptr::null_mut());
        apply(table, catalog::text(statement.label));
        (plan.statement, plan.is_done) = (node::copy(plan.statement), true);
    }
    true
}

fn apply(table: pg_sys::Oid, label: String) {
    if !privilege::owns_relation(table, privilege::current_user()) {
        let message = format!("must be owner of table {}", catalog::schema_and_name(table).1);
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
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
        extension_version::check().or_raise();
        call(table, "SELECT coldfront._restore_label($1::pg_catalog.regclass, $2::pg_catalog.jsonb, $3)", &arguments)
    });
    if is_applied != Some(true) {
        PENDING.with_borrow_mut(|pending| pending.push((table, label)));
    }
}

/// Completes a utility statement of a dump.
///
/// # Safety
/// The statement is a valid node.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(statement: *mut pg_sys::Node) {
    // SAFETY: each cast follows a check of the tag, and both kinds of statement have a RangeVar.
    unsafe {
        if let Some(create) = node::cast::<pg_sys::CreateStmt>(statement) {
            let table = catalog::resolve((*create).relation);
            if is_heap_table(table) {
                forget_cleaned_table(table);
            }
        } else if let Some(alter) = node::cast::<pg_sys::AlterTableStmt>(statement) {
            xact::see_last_command();
            let table = catalog::resolve((*alter).relation);
            let take = |pending: &mut Vec<_>| pending.extract_if(.., |(other, _)| *other == table).last();
            if let Some((_, label)) = PENDING.with_borrow_mut(take) {
                apply(table, label);
            } else if Table::find_as(table, b"p").is_some_and(|it| it.view() == table && it.real_table.is_none())
                && partition::children(table).into_iter().any(is_heap_table)
            {
                forget_cleaned_table(table);
            }
        }
    }
}

fn is_heap_table(relation: pg_sys::Oid) -> bool {
    catalog::relation_kind(relation) == b'r' && !real_tables::is_real_table(relation)
}

/// A heap table has taken the place of a real table that `--clean` has dropped, so the dump does not refer to its lake.
fn forget_cleaned_table(table: pg_sys::Oid) {
    if !restore::is_restoring() {
        return;
    }
    let (schema, name) = catalog::schema_and_name(table);
    xact::with_snapshot(|| {
        if registry::entry(|entry| entry.has_name(&schema, &name)).is_some() && extension_version::check().is_ok() {
            let query = "SELECT coldfront._forget_cleaned_table($2::pg_catalog.name, $3::pg_catalog.name), $1";
            call::<()>(table, query, &[schema.as_str().into(), name.as_str().into()]);
        }
    });
}
