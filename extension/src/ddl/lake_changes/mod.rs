//! Makes the lake follow the utility statements on real tables. PostgreSQL runs them itself, while [`object_accessed`]
//! notes what they change. When a statement has ended, [`settle`] applies that to the lake. This covers changes that
//! reach a table indirectly, such as through its partitioned parent or by CASCADE.
//!
//! A new table gets its Iceberg table here. For an existing one, [`mirror`] changes the definition or rewrites the
//! rows, [`column_defaults`] fills new columns, and [`cold_constraints`] validates the cold rows. [`indexes`] keeps the
//! engine's indexes in step. `docs/internals/real-tables.md` describes rewrites and changes of type.

pub mod cold_constraints;
pub mod column_defaults;
pub mod indexes;
mod mirror;

use coldfront_core::sqlstate;
use pgrx::{pg_guard, pg_sys};

use self::cold_constraints::{CHECK_INDEX, check_index, check_widened};
use super::{
    call::call,
    create_table::new_tables::{self, is_new},
    guard,
    layout::Layout,
    restore_session, tier_roles,
};
use crate::{
    catalog::{
        installation, real_tables,
        table::Table,
        table_changes::{self, Change, Options},
    },
    delta::count_heap_part,
    engine::rewrite,
    error::{Error, OrRaise},
    gucs, mesh,
    pg::{catalog, config, handles::OpenRel, xact},
};

/// Notes a change of a relation, or of its column `attribute`.
#[pg_guard]
pub extern "C-unwind" fn object_accessed(
    access: pg_sys::ObjectAccessType::Type,
    relation: pg_sys::Oid,
    attribute: i32,
) {
    use pg_sys::ObjectAccessType::{OAT_DROP, OAT_POST_ALTER, OAT_POST_CREATE};
    if guard::is_suspended() {
        return;
    }
    // The system caches do not show the change yet.
    let change = match (access, attribute as i16) {
        (OAT_POST_CREATE, 0) => return relation_created(relation),
        (OAT_DROP, 0) => return rewrite::table_of(relation).map_or((), mirror::end_rewrite),
        _ if !real_tables::is_real_table(relation) => return,
        (OAT_POST_CREATE, added) => Change::ColumnAdded(added),
        // The lake lacks a virtual column, just as it lacks a new one, so it has nothing to rename or drop.
        (OAT_POST_ALTER | OAT_DROP, altered) if catalog::is_virtual(relation, altered) => Change::ColumnAdded(altered),
        (OAT_POST_ALTER | OAT_DROP, altered @ 1..) => {
            Change::ColumnAltered(altered, catalog::column_name(relation, altered))
        }
        (OAT_POST_ALTER, _) => Change::Other,
        _ => return,
    };
    table_changes::note(relation, change);
}

/// The definition of a real table changes only with the SQL functions of the library's own version. `pg_upgrade` merely
/// recreates the objects of whichever version a database has.
fn require_current_sql() {
    if !config::is_binary_upgrade() {
        xact::with_snapshot(installation::check_version).or_raise();
    }
}

fn relation_created(relation: pg_sys::Oid) {
    // The statement that creates the relation has it open, although the catalog does not show it yet.
    let Some(opened) = OpenRel::without_lock(relation) else { return };
    let (class, is_real) = (opened.get().class(), real_tables::is_real(opened.get()));
    drop(opened);
    // A rewrite fills a transient table, and then exchanges their storage.
    let rewritten = Some(class.relrewrite).filter(|table| *table != pg_sys::InvalidOid && class.relkind as u8 != b't');
    let table = rewritten.unwrap_or(relation);
    if is_real && (class.relkind as u8, class.relpersistence as u8) != (b'r', b'p') {
        let message = "coldfront: only a permanent table can use the access method iceberg";
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, "Omit TEMPORARY, UNLOGGED and MATERIALIZED.").raise();
    }
    if rewritten.is_some_and(real_tables::is_real_table) {
        require_current_sql();
        let file = catalog::with_relation(table, pg_sys::NoLock, |opened| opened.class().relfilenode);
        if !is_real {
            mirror::refuse_hidden_rows(table);
        }
        table_changes::note(table, Change::Rewritten(file));
        if is_real {
            mirror::begin_rewrite(table, relation);
        }
    } else if is_real {
        table_changes::note(table, Change::Created(new_tables::take_options()));
    } else if class.relkind as u8 == b'i' {
        // The index does not show its table yet.
        table_changes::note(relation, Change::IndexCreated);
    }
}

/// Applies the changes that were noted after a position. Those of indexes come last, because they read their tables.
#[pg_guard]
pub extern "C-unwind" fn settle(position: usize) {
    let (mut indexes, mut widened) = (Vec::new(), Vec::new());
    while let Some(relation) = table_changes::changed_since(position) {
        xact::see_last_command();
        match catalog::relation_kind(relation) {
            b'r' => {
                require_current_sql();
                widened.extend(table_changes::of(relation).contains(&Change::Widened).then_some(relation));
                xact::with_snapshot(|| settle_table(relation));
                // A rewrite has taken the earlier changes off this list.
                widened.extend(table_changes::of(relation).contains(&Change::Retyped).then_some(relation));
            }
            b'i' => indexes.push(relation),
            _ => {}
        }
        table_changes::forget(relation);
    }
    for index in indexes.into_iter().filter(|_| !config::is_binary_upgrade()) {
        let table = catalog::table_of_index(index).unwrap_or_default();
        if widened.contains(&table) {
            let query = "SELECT coldfront._may_gain_duplicates($1::pg_catalog.regclass)";
            xact::with_snapshot(|| {
                if call(index, query, &[]) == Some(true) {
                    check_index(table, index, "could not create");
                }
            });
        } else if real_tables::is_real_table(table) {
            require_current_sql();
            let uncheck = || call(index, "SELECT coldfront._uncheck_key($1::pg_catalog.regclass)", &[]) == Some(true);
            xact::with_snapshot(|| {
                if !(gucs::tables::unchecked_keys() && !restore_session::is_restoring() && uncheck()) {
                    require_shared_rows(table, index, "add a key to");
                    check_index(table, index, "could not create");
                    // A restore may have no access to the lake.
                    if !restore_session::is_restoring() && Table::foreign_table_of(table).is_some() {
                        call::<()>(
                            table,
                            "SELECT coldfront._note_indexed_columns($1::pg_catalog.regclass, $2)",
                            &[index.into()],
                        );
                    }
                }
            });
        }
    }
}

/// In a mesh, rejects a statement that needs all rows of a table, unless every server drains them at COMMIT.
pub(super) fn require_shared_rows(table: pg_sys::Oid, new_index: pg_sys::Oid, action: &str) {
    if mesh::is_member() && !is_new(table) && tier_roles::role(table).is_none() {
        let query = "SELECT coldfront._require_shared_rows($1::pg_catalog.regclass, $2, $3)";
        call::<()>(table, query, &[new_index.into(), action.into()]);
    }
}

fn settle_table(table: pg_sys::Oid) {
    super::drops::verify(table);
    let changes = table_changes::of(table);
    let is_real = real_tables::is_real_table(table);
    let created = changes.iter().rev().find_map(|change| match change {
        Change::Created(options) => Some(options),
        _ => None,
    });
    let is_bound = !config::is_binary_upgrade() && Table::foreign_table_of(table).is_some();
    let is_widened = is_real && is_bound && changes.contains(&Change::Widened);
    let query = "SELECT coldfront._check_new_domains($1::pg_catalog.regclass)";
    let check_domains = is_widened.then(|| call::<String>(table, query, &[])).flatten();
    match created {
        _ if !is_real => super::drops::remove_parts(table),
        Some(options) if !options.has_cold_rows => bind(table, options),
        Some(_) if is_bound && !restore_session::is_restoring() => Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!(
                "coldfront: cannot restore {}, because its cold rows are still registered",
                catalog::qualified_name(table)
            ),
            "If you trust the author of the dump, restore it as a member of coldfront_admin.",
        )
        .raise(),
        None if is_bound => mirror::apply(table),
        _ => None,
    };
    if is_widened {
        check_widened(table, &changes, check_domains);
    }
    call::<()>(table, include_str!("../../../sql/pg_catalog/query/mark_table.sql"), &[is_real.into()]);
    xact::see_last_command();
}

fn bind(table: pg_sys::Oid, options: &Options) -> Option<()> {
    installation::check_version().or_raise();
    let layout = [options.partition_by.clone().into(), options.sort_by.clone().into()];
    call::<()>(table, "SELECT coldfront._bind_table($1::pg_catalog.regclass, $2, $3)", &layout);
    // The query does not read the columns in place of their expressions, because the table is being changed.
    let query = "SELECT coldfront._note_wrong_generated_values($1::pg_catalog.regclass) \
                  WHERE coldfront._has_wrong_generated_values($1::pg_catalog.regclass)";
    call::<()>(table, query, &[]);
    Layout { partition_by: None, sort_by: options.sort_by.clone() }.apply(table);
    // SET ACCESS METHOD keeps the indexes, which have checked all rows.
    for index in cold_constraints::indexes(table) {
        call::<String>(index, CHECK_INDEX, &[]);
    }
    count_heap_part(table)
}
