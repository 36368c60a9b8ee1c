//! Recognizes the statements with which pg_dump reads the rows of one relation.
//!
//! While pg_dump reads a table as its parts, the table shows only its heap part. Any role can imitate pg_dump, so no
//! other query may see a table like that. A policy such as `id NOT IN (SELECT id FROM blocked)` would otherwise admit the
//! rows that the cold part of `blocked` excludes. The statement must therefore be a plain read that the client has sent
//! itself, and the effect is limited to that table and to the time in which the statement runs. A user's function can still
//! run in that time, as when the planner folds the expression of an index, so its queries are refused.
//!
//! Nothing here is decided from the text of a message, whose meaning depends on settings that the client can change.

use std::{cell::Cell, ffi::c_char};

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag, Oid},
};

use super::dump_catalogs;
use crate::{
    catalog::{real_tables, table::Table},
    ddl::{plan::Plan, syntax},
    delta::heap_part::{self, Parts},
    error::Error,
    pg::{
        catalog, config, gate, locks, portal, privilege, switch,
        tree::{List, Tree, Walk},
        xact,
    },
};

/// The cursor from which pg_dump fetches the rows for INSERT statements.
const CURSOR: &str = "_pg_dump_cursor";

thread_local! {
    /// The last relation, and whether the dump has all its rows. This saves a query for each FETCH.
    static LAST: Cell<(Oid, bool)> = const { Cell::new((Oid::INVALID, false)) };
    /// The relation that the cursor reads, for as long as the portal of that plain read exists.
    static DECLARED: Cell<Option<Oid>> = const { Cell::new(None) };
    static PROGRESS: Cell<Progress> = const { Cell::new(Progress::Started) };
}

/// Tells the dump's own query from those that a function runs while it is planned or executed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The next query that is planned is part of the dump.
    Announced,
    /// The query has this address as its text, and must read this relation.
    Unplanned(*const c_char, Option<Oid>),
    /// The next plan that starts is that of the query.
    Planned,
    Started,
}

/// Ends [`DECLARED`] together with the memory context of the portal.
struct Declaration;

impl Drop for Declaration {
    fn drop(&mut self) {
        DECLARED.set(None);
    }
}

/// Decides which rows a top-level statement of pg_dump sees. Returns true if it reads a table that is dumped with all rows.
pub(super) fn begin(plan: &mut Plan) -> bool {
    let (statement, Some(text)) = (plan.utility(), plan.client_text) else { return false };
    if ![NodeTag::T_CopyStmt, NodeTag::T_DeclareCursorStmt, NodeTag::T_FetchStmt].contains(&statement.tag()) {
        return false;
    }
    let Some(relation) = read_relation(statement) else {
        refuse_filtered_part(statement);
        return false;
    };
    dump_catalogs::refuse_unmarked_buckets(relation);
    let is_whole = match LAST.get() {
        (last, is_whole) if last == relation && statement.tag() == NodeTag::T_FetchStmt => is_whole,
        _ => dump_catalogs::has_all_rows(relation),
    };
    LAST.set((relation, is_whole));
    plan.dump_cursor = statement.is::<pg_sys::DeclareCursorStmt>().then_some(relation);
    let is_dumped_rows = relation.to_u32() == catalog::relation_oid("coldfront", "dumped_rows");
    // A query can take the place of one of the extension's own tables.
    PROGRESS.set(match statement.tag() {
        NodeTag::T_FetchStmt => Progress::Started,
        _ => {
            Progress::Unplanned(text, gate::check::is_foreign(pg_sys::RelationRelationId, relation).then_some(relation))
        }
    });
    if is_dumped_rows {
        heap_part::show_parts(Parts::OfAllTables);
    } else if !is_whole {
        refuse_reading_policy(relation);
        let real_table = catalog::is_cold_schema(relation).then(|| Table::real_table_of(relation)).flatten();
        heap_part::show_parts(Parts::Of(real_table.unwrap_or(relation)));
    }
    is_whole
}

/// Runs `open`, which opens a cursor on a part for the dump. Its query evaluates nothing before it is planned.
pub fn with_own_cursor<T>(open: impl FnOnce() -> T) -> T {
    config::with_local(&PROGRESS, Progress::Announced, open)
}

/// Runs after the statement for which [`begin`] has set `dump_cursor` has declared that cursor.
pub fn cursor_declared(relation: Oid) {
    if portal::keep_with_cursor(CURSOR, Declaration) {
        DECLARED.set(Some(relation));
    }
}

/// Raises an error if a user's function is about to plan a query while parts are shown. The plan could be cached.
#[pg_guard]
pub extern "C-unwind" fn before_planning(statement: Tree<pg_sys::Query>, text: *const c_char) {
    if PROGRESS.get() == Progress::Announced {
        PROGRESS.set(Progress::Unplanned(text, None));
    } else if let Progress::Unplanned(own, expected) = PROGRESS.get()
        && own == text
    {
        // PostgreSQL has resolved the name of a COPY again, and a schema may have been renamed meanwhile.
        if let Some((expected, found)) = expected.zip(statement.rtable().first())
            && found.relid() != expected
        {
            refuse(expected, "its name has changed");
        }
    } else if !is_own(text) {
        statement.for_each_query(|query| refuse_tables(query.rtable()));
        // The planner may replace such a function by a query on any table.
        if statement.has_function(|function| gate::check::is_foreign(pg_sys::ProcedureRelationId, function)) {
            refuse_nested("call another function");
        }
    }
}

pub fn after_planning(text: *const c_char) {
    if matches!(PROGRESS.get(), Progress::Unplanned(own, _) if own == text) {
        PROGRESS.set(Progress::Planned);
    }
}

/// Like [`before_planning`], for a plan that was made earlier.
#[pg_guard]
pub extern "C-unwind" fn before_execution(statement: Tree<pg_sys::PlannedStmt>, text: *const c_char) {
    if PROGRESS.get() == Progress::Planned {
        PROGRESS.set(Progress::Started);
    } else if !is_own(text) {
        refuse_tables(statement.rtable());
    }
}

/// Whether a statement is one of the extension's own.
fn is_own(text: *const c_char) -> bool {
    switch::is_privileged() || gate::own_text::is(text)
}

fn refuse_tables(tables: List<pg_sys::RangeTblEntry>) {
    let mut tables = tables.iter().map(|entry| entry.relid());
    if let Some(table) = tables.find(|table| gate::check::is_foreign(pg_sys::RelationRelationId, *table)) {
        refuse_nested(&format!("use {}", catalog::qualified_name(table)));
    }
}

fn refuse_nested(what: &str) -> ! {
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: a function cannot {what} while a table is dumped without its cold rows"),
        "Set coldfront.dump_cold_rows to on.",
    )
    .raise()
}

/// pg_dump adds a condition for the configuration table of an extension. Such a query sees all rows, and the restore of
/// the parts would then have the cold ones twice.
fn refuse_filtered_part(statement: Tree) {
    let relations: Vec<_> = match statement.downcast::<pg_sys::CopyStmt>() {
        Some(copy) => syntax::range_vars(copy.query()).into_iter().map(syntax::resolve).collect(),
        None => cursor_relations(statement),
    };
    if let Some(&table) = relations.first()
        && real_tables::is_real_table(table)
        && !dump_catalogs::has_all_rows(table)
    {
        refuse(table, "the query does more than read its columns");
    }
}

/// Through a view or a function, a policy could read its own table, and would see only the heap part.
fn refuse_reading_policy(table: Oid) {
    if !real_tables::is_real_table(table) {
        return;
    }
    // PostgreSQL applies the policies that the table has once it is locked, whatever the transaction's snapshot is.
    locks::relation_to_read(table);
    let query = include_str!("../../sql/query/policy_may_read_tables.sql");
    let ask = || xact::with_newest_snapshot(|snapshot| xact::finds_row(snapshot, query, &[table.into()]));
    if privilege::has_row_security(table, privilege::current_user()) && privilege::as_bootstrap_superuser(ask) {
        refuse(table, "its policy could need the cold rows");
    }
}

fn refuse(table: Oid, cause: &str) -> ! {
    let name = catalog::qualified_name(table);
    Error::refused(
        sqlstate::FEATURE_NOT_SUPPORTED,
        format!("coldfront: cannot dump {name} without its cold rows, because {cause}"),
        "Set coldfront.dump_cold_rows to on.",
    )
    .raise()
}

/// Returns the relations that a statement names if it declares the cursor of pg_dump.
pub(super) fn cursor_relations(statement: Tree) -> Vec<Oid> {
    let cursor = statement.downcast::<pg_sys::DeclareCursorStmt>().filter(|cursor| cursor.portalname() == CURSOR);
    let query = cursor.and_then(|cursor| cursor.query().downcast::<pg_sys::Query>());
    query.into_iter().flat_map(|query| query.rtable().iter()).map(|entry| entry.relid()).collect()
}

/// Returns the relation that a statement reads, if it does nothing else.
fn read_relation(statement: Tree) -> Option<Oid> {
    if let Some(fetch) = statement.downcast::<pg_sys::FetchStmt>() {
        return DECLARED.get().filter(|_| fetch.portalname() == CURSOR);
    }
    if let Some(cursor) = statement.downcast::<pg_sys::DeclareCursorStmt>() {
        return analyzed_source(cursor.query().downcast().filter(|_| cursor.portalname() == CURSOR)?);
    }
    let copy = statement.downcast::<pg_sys::CopyStmt>().filter(|copy| !copy.is_from())?;
    let name = copy.relation().or_else(|| plain_source(copy.query()?))?;
    Some(syntax::resolve(name)).filter(|relation| *relation != Oid::INVALID)
}

/// Like [`plain_source`], for a query that has been analyzed.
fn analyzed_source(query: Tree<pg_sys::Query>) -> Option<Oid> {
    use NodeTag::{T_Const, T_FromExpr, T_List, T_Query, T_RangeTblEntry, T_RangeTblRef, T_TargetEntry, T_Var};
    let plain = [T_Const, T_FromExpr, T_List, T_Query, T_RangeTblEntry, T_RangeTblRef, T_TargetEntry, T_Var];
    let [entry] = query.rtable().exactly()?;
    let is_plain = entry.rtekind() == pg_sys::RTEKind::RTE_RELATION
        && query.cte_list().is_empty()
        && !query.has_node(|node| !plain.contains(&node.tag()));
    is_plain.then(|| entry.relid())
}

/// Returns the only relation of a raw query that consists of columns and constants.
fn plain_source(query: Tree) -> Option<Tree<pg_sys::RangeVar>> {
    use NodeTag::{T_A_Const, T_ColumnRef, T_List, T_RangeVar, T_ResTarget, T_SelectStmt};
    let is_plain = |node: Tree| match node.tag() {
        // The notation `t.f` can call a function.
        T_ColumnRef => node.expect_kind::<pg_sys::ColumnRef>().fields().len() == 1,
        tag => [T_A_Const, T_List, T_RangeVar, T_ResTarget, T_SelectStmt].contains(&tag),
    };
    let [name] = syntax::range_vars(query)[..] else { return None };
    syntax::nodes(query).into_iter().all(is_plain).then_some(name)
}
