//! Refuses what would lose a cold relation or part it from its Iceberg table.

use std::cell::Cell;

use coldfront_core::sqlstate;
use pgrx::{PgList, Spi, pg_guard, pg_sys};

use crate::{
    catalog::registry,
    delta,
    error::{Error, OrRaise},
    pg::{catalog, node, privilege, xact},
};

thread_local! {
    /// The extension changes registered relations itself.
    static IS_SUSPENDED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the guards rest.
pub fn is_suspended() -> bool {
    IS_SUSPENDED.get()
}

/// Restores the previous state, also by unwinding.
struct Rest(bool);

impl Drop for Rest {
    fn drop(&mut self) {
        IS_SUSPENDED.set(self.0);
    }
}

/// Runs `f`, which knows what it does to registered relations, without guards and followers.
pub fn while_suspended<T>(f: impl FnOnce() -> T) -> T {
    let _rest = Rest(IS_SUSPENDED.replace(true));
    f()
}

/// Raises for a drop of a registered relation, however it comes about (also CASCADE and DROP OWNED).
#[pg_guard]
pub unsafe extern "C-unwind" fn relation_dropped(relation: pg_sys::Oid, argument: *mut std::ffi::c_void) {
    if xact::may_work() && !is_suspended() && !is_internal(argument) {
        refuse_drop(relation);
        delta::refuse_drop(relation);
        forget_lifecycle(relation);
    }
}

/// Drops that are part of another operation, such as the end of a temporary table.
fn is_internal(argument: *mut std::ffi::c_void) -> bool {
    // SAFETY: for OAT_DROP the argument is null or an ObjectAccessDrop.
    unsafe {
        argument
            .cast::<pg_sys::ObjectAccessDrop>()
            .as_ref()
            .is_some_and(|drop| drop.dropflags & pg_sys::PERFORM_DELETION_INTERNAL as i32 != 0)
    }
}

fn refuse_drop(relation: pg_sys::Oid) {
    if let Some(entry) = registry::find(relation) {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot drop {}, because its rows live in Iceberg", entry.relation()),
            format!(
                "Use SELECT coldfront.drop_iceberg_table('{}', '{}', p_purge), with p_purge saying whether the stored objects go too.",
                entry.schema, entry.table
            ),
        )
        .raise();
    }
}

/// DROP TABLE of the table behind a tiered relation. PostgreSQL would find the view first, and recommend CASCADE.
///
/// # Safety
/// `statement` is a DropStmt.
pub unsafe fn refuse_drop_of_hot_table(statement: *mut pg_sys::DropStmt) {
    // SAFETY: for tables, objects is a list of lists of names.
    unsafe {
        if (*statement).removeType != pg_sys::ObjectType::OBJECT_TABLE {
            return;
        }
        for name in PgList::<pg_sys::List>::from_pg((*statement).objects).iter_ptr() {
            let relation = catalog::resolve(pg_sys::makeRangeVarFromNameList(name));
            if catalog::relation_kind(relation) == b'p' && privilege::owns_relation(relation, privilege::current_user())
            {
                refuse_drop(relation);
            }
        }
    }
}

/// A partitioned table that is not tiered takes its lifecycle with it, or every pass would miss it.
fn forget_lifecycle(relation: pg_sys::Oid) {
    if catalog::relation_kind(relation) != b'p' || !registry::exists() {
        return;
    }
    let (schema, table) = catalog::schema_and_name(relation);
    let query = include_str!("../../sql/query/lifecycle_drop.sql");
    let names = [schema.into(), table.into()];
    privilege::as_bootstrap_superuser(|| Spi::run_with_args(query, &names))
        .map_err(|e| {
            Error::value("XX000", format!("coldfront: the lifecycle could not be removed with its table: {e}"))
        })
        .or_raise();
}

/// Changes of columns of a cold foreign table, which the Iceberg table would not follow.
///
/// # Safety
/// `statement` is an AlterTableStmt.
pub unsafe fn refuse_alter(statement: *mut pg_sys::AlterTableStmt) {
    // SAFETY: cmds is a list of AlterTableCmds.
    unsafe {
        let relation = catalog::resolve((*statement).relation);
        if catalog::relation_kind(relation) != b'f' {
            return;
        }
        let changes_columns = PgList::<pg_sys::AlterTableCmd>::from_pg((*statement).cmds).iter_ptr().any(|command| {
            matches!(
                (*command).subtype,
                pg_sys::AlterTableType::AT_AddColumn
                    | pg_sys::AlterTableType::AT_DropColumn
                    | pg_sys::AlterTableType::AT_AlterColumnType
                    | pg_sys::AlterTableType::AT_AddInherit
                    | pg_sys::AlterTableType::AT_GenericOptions
            )
        });
        if changes_columns && let Some(entry) = registry::find(relation) {
            refuse_columns(&entry);
        }
    }
}

/// CREATE OR REPLACE VIEW over a registered view, unless it gives the view the query that it has to have: a dump may make a view
/// of nothing first.
///
/// # Safety
/// `statement` is a ViewStmt.
pub unsafe fn refuse_replace(statement: *mut pg_sys::ViewStmt) {
    // SAFETY: view is a RangeVar, and query what the parser made of a SELECT.
    unsafe {
        if (*statement).replace
            && let Some(entry) = registry::find(catalog::resolve((*statement).view))
            && !is_due((*statement).query, &entry)
        {
            refuse_columns(&entry);
        }
    }
}

/// Whether a query that was parsed means what the relation's view has to be.
unsafe fn is_due(query: *mut pg_sys::Node, entry: &registry::Entry) -> bool {
    // SAFETY: the caller's promise; analysis changes what it gets, so it gets a copy of the statement's.
    unsafe {
        let reads_it = node::range_vars(query).into_iter().any(|range| {
            catalog::text((*range).schemaname) == "coldfront_cold"
                && catalog::text((*range).relname) == entry.foreign_table
        });
        if !reads_it {
            return false;
        }
        let analyze = |parsed| {
            let raw: *mut pg_sys::RawStmt = node::make(pg_sys::NodeTag::T_RawStmt);
            (*raw).stmt = parsed;
            pg_sys::parse_analyze_fixedparams(raw, c"".as_ptr(), std::ptr::null(), 0, std::ptr::null_mut())
        };
        let found = analyze(node::copy(query));
        let names = [entry.schema.as_str().into(), entry.table.as_str().into()];
        privilege::as_bootstrap_superuser(|| {
            let due = Spi::get_one_with_args::<String>(include_str!("../../sql/query/view_query.sql"), &names);
            let Ok(Some(due)) = due else { return false };
            let due = node::members::<pg_sys::RawStmt>(pg_sys::pg_parse_query(node::c_string(&due)));
            due.first().is_some_and(|due| pg_sys::equal(found.cast(), analyze((**due).stmt).cast()))
        })
    }
}

/// Triggers, policies and rules on a tiered relation, which would act on hot rows only, or take the place of what routes
/// its statements.
///
/// # Safety
/// `range` is null or a RangeVar.
pub unsafe fn refuse_attached(what: &str, range: *mut pg_sys::RangeVar) {
    // SAFETY: the caller's promise.
    let relation = unsafe { catalog::resolve(range) };
    let entry = registry::find(relation).filter(|e| e.hot_table.is_some() && catalog::relation_kind(relation) != b'f');
    if let Some(entry) = entry {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!(
                "coldfront: cannot create a {what} on {}, because it would not act on archived rows",
                entry.relation()
            ),
            "Let the application do what it would do, or leave the table out of tiering.",
        )
        .raise();
    }
}

/// The error for a change of columns.
pub fn refuse_columns(entry: &registry::Entry) -> ! {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!(
            "coldfront: cannot change the columns of {}, because its Iceberg table would not follow",
            entry.relation()
        ),
        format!("ALTER TABLE {} changes both.", entry.relation()),
    )
    .raise()
}
