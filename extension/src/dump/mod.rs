//! Dumps and restores: the statements that pg_dump sends, and those in its output. `docs/internals/dumps.md` describes
//! the forms of a dump. pg_dump has no interface for extensions, so the server adjusts what it answers.
//!
//! # Invariants
//!
//! * **Being pg_dump grants nothing.** The server recognizes that program by the settings of its session and by its
//!   read-only transaction, and any role can imitate those. The same goes for a restore, so a check is skipped only for
//!   [an administrator's](crate::ddl::restore_session::is_restoring).
//! * **A dump has each row once.** A table is dumped either as a heap table with all its rows, or as its parts. In the
//!   second case, the real table shows only its heap part, and the foreign table only the cold rows.
//! * **Only the plain read of a part sees a table without its cold rows.** Otherwise a role that imitates pg_dump could
//!   hide them from views, functions, policies or keys.
//! * **A label is data.** Anyone can write the statement that says how a table was tiered, and a superuser's code
//!   converts the table.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`dump_start`] | Keeping archive passes from removing partitions while pg_dump starts |
//! | [`dump_catalogs`] | What pg_dump reads in the catalogs |
//! | [`dump_reads`] | Its reads of rows |
//! | [`restore_labels`] | Turning a restored heap table into a cold table again |
//! | [`restore_loads`] | COPY and TRUNCATE of a real table during a restore |
//! | [`cleaned_tables`] | The parts that `pg_restore --clean` leaves behind |
//!
//! [`handle`] sees the statements of both before the ordinary handlers do. [`crate::table::access`] sends restored cold
//! rows to data files.

mod cleaned_tables;
pub mod dump_catalogs;
pub mod dump_reads;
pub mod dump_start;
pub mod restore_labels;
pub mod restore_loads;

use std::cell::RefCell;

use coldfront_core::sqlstate;
use pgrx::{
    Spi,
    pg_sys::{self, NodeTag},
};

use crate::{
    catalog::{
        installation, real_tables, registry,
        table::{Kind, PART_SCHEMAS, Table, has_view_sources},
    },
    ddl::{
        copy, guard, part_access,
        plan::Plan,
        restore_session::{self, CLEANED, is_restoring},
        syntax,
        tier_roles::{self, Role},
    },
    delta::heap_part,
    error::{Error, OrRaise},
    pg::{catalog, config, handles::OpenRel, privilege, tree::Tree},
    rollup,
};

/// The number of indexes that the delta of a real table has.
const DELTA_INDEXES: usize = 2;

thread_local! {
    /// The foreign tables whose DROP waits for that of their real tables.
    static SPARED: RefCell<Vec<pg_sys::Oid>> = const { RefCell::new(Vec::new()) };
}

/// Returns true if no other handler may see the statement. A dump has its own statements for each part of a relation,
/// so their effects must not be propagated to the other parts.
pub fn handle(plan: &mut Plan) -> bool {
    if !config::has_dump_settings() || !installation::is_present() {
        return false;
    }
    let statement = plan.utility();
    if let Some(set) = statement.downcast::<pg_sys::VariableSetStmt>()
        && set.name() == Some(c"TRANSACTION")
        && config::is_dump_session()
    {
        dump_catalogs::begin();
        dump_start::begin();
    } else if statement.tag() == NodeTag::T_LockStmt {
        dump_start::note_table_locks();
    } else if has_no_tables_to_lock(statement) {
        dump_start::end();
    }
    if part_access::is_dumped_flag(statement) {
        plan.skip();
        return true;
    }
    if heap_part::is_in_dump() && dump_reads::begin(plan) {
        plan.settings = Some(config::allow_all_relation_kinds());
        return false;
    }
    refuse_unrestorable(statement);
    add_cold_rows(plan);
    skip_empty_part(plan);
    if !restore_session::is_restoring_as_any_role() {
        return false;
    }
    restore_session::delay_first_passes();
    let only_drops = statement.tag() == NodeTag::T_AlterTableStmt && only_drops_parts(statement.expect_kind());
    if (only_drops && drops_inherited_key(statement.expect_kind())) || drops_tier_of_whole_table(statement) {
        plan.skip();
        return true;
    }
    if !is_restoring() {
        return false;
    }
    match statement.tag() {
        NodeTag::T_CopyStmt => filter_rows(plan),
        NodeTag::T_DropStmt => drop_object(plan),
        NodeTag::T_AlterTableStmt => only_drops,
        NodeTag::T_CreateStmt => {
            refuse_renamed(statement.expect_kind());
            false
        }
        NodeTag::T_ViewStmt => {
            refuse_alias(statement.expect_kind());
            warn_of_partial_clean(statement.expect_kind());
            true
        }
        _ => false,
    }
}

/// Whether a statement shows that a dump is past its start, or is a parallel worker, whose leader has locked the tables.
fn has_no_tables_to_lock(statement: Tree) -> bool {
    match statement.downcast::<pg_sys::VariableSetStmt>() {
        Some(set) => set.name() == Some(c"TRANSACTION SNAPSHOT"),
        None => [NodeTag::T_CopyStmt, NodeTag::T_TransactionStmt].contains(&statement.tag()),
    }
}

/// Returns the query for the data of `coldfront.dumped_rows`, if the dump has the parts of tables with their cold rows.
fn dumped_rows() -> Option<String> {
    dump_catalogs::shows_heap_tables()
        .then(|| format!(include_str!("../../sql/query/dumped_rows.sql"), tables = dump_catalogs::parts_with_rows()))
}

/// If cold rows were requested, replaces the empty table `coldfront.dumped_rows` in a COPY TO by a query. Dropped
/// tables are then left out, because the dump does not have their rows.
fn add_cold_rows(plan: &mut Plan) {
    if let Some(copy) = plan.utility().downcast::<pg_sys::CopyStmt>()
        && let Some(table) = copy.relation().filter(|_| !copy.is_from())
        && let schema @ ("coldfront" | "coldfront_catalog") = &*table.schema()
        && let Some(dumped_rows) = dumped_rows()
    {
        let query = match (schema, &*table.relname()) {
            ("coldfront", "dumped_rows") => &dumped_rows,
            ("coldfront", "kept_table") => "TABLE coldfront.kept_table LIMIT 0",
            ("coldfront_catalog", "iceberg_tables") if catalog::relation_oid("coldfront", "kept_table") != 0 => {
                include_str!("../../sql/query/dumped_catalog.sql")
            }
            _ => return,
        };
        copy::use_query(plan.edit(), query);
    }
}

fn skip_empty_part(plan: &mut Plan) {
    if let Some(copy) = plan.utility().downcast::<pg_sys::CopyStmt>()
        && !copy.is_from()
        && part_access::is_empty_in_dump(syntax::resolve(copy.relation()))
    {
        copy::use_query(plan.edit(), "SELECT LIMIT 0");
    }
}

/// Makes pg_dump fail instead of writing cold rows in a form that would not restore correctly.
fn refuse_unrestorable(statement: Tree) {
    let has_cold_rows = |relation: pg_sys::Oid| {
        catalog::is_cold_schema(relation)
            || (relation.to_u32() == catalog::relation_oid("coldfront", "dumped_rows") && dumped_rows().is_some())
    };
    if dump_reads::cursor_relations(statement).into_iter().any(|relation| registry::exists() && has_cold_rows(relation))
    {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "coldfront: cannot dump cold rows as INSERT statements",
            "Run pg_dump without --inserts, --column-inserts and --rows-per-insert.",
        )
        .raise();
    }
}

/// Prepares one of the extension's tables for a COPY FROM, and adds the condition that selects the rows to keep.
fn filter_rows(plan: &mut Plan) -> bool {
    let original = plan.utility().expect_kind::<pg_sys::CopyStmt>();
    let relation = syntax::resolve(original.relation());
    let schemas = [&["coldfront", "coldfront_catalog"][..], &PART_SCHEMAS].concat();
    if !original.is_from()
        || original.where_clause().is_some()
        || relation == pg_sys::InvalidOid
        || !schemas.contains(&catalog::schema_and_name(relation).0.as_str())
    {
        return false;
    }
    if let Some(condition) = call("_prepare_copy", relation) {
        let query = syntax::parse(original, &format!("SELECT WHERE {condition}")).at(0).stmt();
        let (copy, clause) =
            (plan.edit::<pg_sys::CopyStmt>(), query.expect_kind::<pg_sys::SelectStmt>().where_clause());
        copy.set_where_clause(clause);
    }
    true
}

/// Handles the statements of `--clean`, each of which drops one object without CASCADE.
fn drop_object(plan: &mut Plan) -> bool {
    use pg_sys::ObjectType::{OBJECT_EXTENSION, OBJECT_FOREIGN_TABLE, OBJECT_TABLE, OBJECT_VIEW};
    CLEANED.set(pg_sys::InvalidOid);
    let drop = plan.utility().expect_kind::<pg_sys::DropStmt>();
    let Some([name]) = drop.objects().exactly() else { return false };
    match drop.remove_type() {
        _ if drop.behavior() == pg_sys::DropBehavior::DROP_CASCADE => false,
        // The extension holds the credentials, which the dump lacks and the rest of the restore may need.
        OBJECT_EXTENSION if syntax::extension_names(drop) == ["coldfront"] => {
            pgrx::notice!("coldfront: keeping the extension and its credentials during a restore");
            plan.skip();
            true
        }
        OBJECT_TABLE | OBJECT_VIEW | OBJECT_FOREIGN_TABLE => {
            let relation = syntax::resolve(name.to_range_var());
            // A dump has a read-only table as a heap table with all its rows, but its Iceberg table is not ours to drop.
            if drop.remove_type() == OBJECT_TABLE && catalog::relation_kind(relation) == b'v' {
                let is_released = Table::find(relation).is_some_and(|table| table.kind == Kind::ReadOnly);
                if is_released {
                    call("release_iceberg_table", relation);
                    plan.skip();
                }
                return is_released;
            }
            let is_named_table = |table: &Table| table.view() == relation;
            if Table::find_as(relation, b"rp").is_some_and(|table| is_named_table(&table) && !is_taken_apart(&table)) {
                return false;
            }
            // A dump that knows the tiers of a table drops them first, so this one predates them.
            if Table::find_as(relation, b"p").is_some_and(|it| it.view() == relation && it.real_table.is_some()) {
                return false;
            }
            // These go with the foreign table, whose DROP fails if the relation was renamed after the dump.
            if is_registered_part(relation) {
                plan.skip();
                return true;
            }
            if catalog::relation_kind(relation) == b'f' && catalog::is_cold_schema(relation) {
                // Its real table does not depend on it, and stays if it was renamed after the dump.
                if Table::real_table_of(relation).is_some_and(|table| !real_tables::is_base_table(table)) {
                    SPARED.with_borrow_mut(|spared| spared.push(relation));
                    plan.skip();
                    return true;
                }
                call("_unregister_for_restore", relation);
            } else if let Some(entry) = Table::find_as(relation, b"r").filter(|entry| is_spared(entry.cold())) {
                guard::while_suspended(|| call("_drop_for_restore", entry.cold()));
            } else if rollup::registry::entry(|rollup| rollup.view == relation).is_some() {
                // The stored table has its own DROP if it is restored too. Otherwise its frozen buckets must stay.
                privilege::as_bootstrap_superuser(|| call("_unregister_rollup", relation));
            }
            CLEANED.set(relation);
            true
        }
        _ => {
            cleaned_tables::release(drop);
            false
        }
    }
}

fn is_spared(foreign_table: pg_sys::Oid) -> bool {
    SPARED.with_borrow(|spared| spared.contains(&foreign_table))
}

/// Rejects a real table whose foreign table was spared, because it has not followed the table's rename.
fn refuse_renamed(statement: Tree<pg_sys::CreateStmt>) {
    let name = format!("{}.{}", statement.relation().schema(), statement.relation().relname());
    let foreign_table = catalog::relation_oid("coldfront_cold", &name).into();
    if let Some(entry) = is_spared(foreign_table).then(|| Table::find(foreign_table)).flatten() {
        refuse_taken_storage(&name, &entry);
    }
}

fn refuse_taken_storage(name: &str, entry: &Table) -> ! {
    Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        format!("coldfront: cannot restore {name}, because its storage now belongs to {}", entry.relation()),
        "Give that table its former name, or restore the dump into another database.",
    )
    .raise()
}

/// Whether a relation is the delta or the base table of a registered relation.
fn is_registered_part(relation: pg_sys::Oid) -> bool {
    if catalog::relation_kind(relation) != b'r' {
        return false;
    }
    let (schema, name) = catalog::schema_and_name(relation);
    PART_SCHEMAS.contains(&schema.as_str())
        && Table::find(catalog::relation_oid("coldfront_cold", &name).into()).is_some()
}

/// Rejects a view that would show the rows of a relation that was renamed after the dump.
fn refuse_alias(statement: Tree<pg_sys::ViewStmt>) {
    let view = statement.view();
    let name = format!("{}.{}", view.schema(), view.relname());
    for range in syntax::range_vars(statement.query()) {
        if has_view_sources(&range.schema())
            && let Some(entry) = Table::find(catalog::relation_oid("coldfront_cold", &range.relname()).into())
            && entry.relation() != name
        {
            refuse_taken_storage(&name, &entry);
        }
    }
}

/// A complete restore creates views before it fills the registry, so a registered name has kept its foreign table.
fn warn_of_partial_clean(statement: Tree<pg_sys::ViewStmt>) {
    let (schema, name) = (statement.view().schema(), statement.view().relname());
    if !statement.replace() && registry::entry(|entry| entry.has_name(&schema, &name)).is_some() {
        pgrx::warning!("coldfront: only the view of {schema}.{name} is restored; its cold rows stay as they are");
    }
}

/// Whether `--clean` drops a tier of the user's table, which has to stay until the DROP of the table itself follows.
fn drops_tier_of_whole_table(statement: Tree) -> bool {
    let drop = statement.downcast::<pg_sys::DropStmt>();
    let Some(drop) = drop.filter(|drop| drop.remove_type() == pg_sys::ObjectType::OBJECT_TABLE) else {
        return false;
    };
    let Some([name]) = drop.objects().exactly() else { return false };
    let relation = syntax::resolve(name.to_range_var());
    matches!(tier_roles::role(relation), Some((table, Role::Hot | Role::Cold)) if !is_taken_apart(&table))
        && privilege::owns_relation(relation, privilege::current_user())
}

/// Whether `--clean` is dropping the parts of a table one by one, and may be about to refer to its Iceberg table again.
/// Any other table is dropped whole, because the session may only have kept the settings of a dump that it ran earlier.
///
/// A dump with the parts begins by dropping the indexes of each delta. pg_restore runs nothing but dumps, and can be told
/// to replace only the table itself.
fn is_taken_apart(table: &Table) -> bool {
    let has_indexes = |delta| OpenRel::briefly(delta, pg_sys::AccessShareLock).get().indexes().len() >= DELTA_INDEXES;
    let is_complete = || table.real_table.is_some() && !is_spared(table.cold()) && table.delta.is_some_and(has_indexes);
    is_restoring() && (config::is_named_pg_restore() || !is_complete())
}

/// Whether an ALTER TABLE only drops constraints and defaults, as those of `--clean` do.
fn only_drops_parts(statement: Tree<pg_sys::AlterTableStmt>) -> bool {
    use pg_sys::AlterTableType::{AT_ColumnDefault, AT_DropConstraint};
    statement
        .cmds()
        .iter()
        .all(|command| [AT_DropConstraint, AT_ColumnDefault].contains(&command.subtype()) && command.def().is_none())
}

/// Whether an ALTER TABLE drops a key that a hot partition inherits. `--clean` attempts that before it drops the
/// parent's key, and PostgreSQL would raise an error.
fn drops_inherited_key(statement: Tree<pg_sys::AlterTableStmt>) -> bool {
    let Some([command]) = statement.cmds().exactly() else { return false };
    let arguments = [syntax::resolve(statement.relation()).into(), command.name().unwrap_or_default().into()];
    let ask = || Spi::get_one_with_args("SELECT coldfront._is_inherited_key($1, $2)", &arguments);
    matches!(privilege::as_bootstrap_superuser(ask), Ok(Some(true)))
}

fn call(function: &str, relation: pg_sys::Oid) -> Option<String> {
    let query = format!("SELECT coldfront.{function}($1::pg_catalog.regclass)::pg_catalog.text");
    let failed = |error| format!("coldfront: could not restore {}: {error}", catalog::qualified_name(relation));
    Spi::get_one_with_args(&query, &[relation.into()])
        .map_err(|e| Error::value(sqlstate::INTERNAL, failed(e)))
        .or_raise()
}
