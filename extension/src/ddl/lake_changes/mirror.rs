//! Applies the noted changes of a real table to its Iceberg table, its foreign table and its delta.

use std::rc::Rc;

use pgrx::{JsonB, pg_sys};

use super::{
    column_defaults::{self, ColdSize, ColumnDefault},
    indexes,
};
use crate::{
    catalog::{
        table::Table,
        table_changes::{self, Change, Options},
    },
    ddl::{affected_tables::has_tombstones, call::call, create_table::new_tables::is_new, layout::Layout},
    delta::{self, backlog, count_heap_part, stale_snapshot},
    engine::rewrite::{self, Rewrite},
    error::{Error, OrRaise, rewrite_notice},
    mesh,
    pg::{catalog, compat, config, io, locks, xact},
    table::validation::for_each_cold_row,
    txn::joint,
};

fn is_lake_obsolete(table: pg_sys::Oid) -> bool {
    catalog::with_relation(table, pg_sys::NoLock, table_changes::is_lake_obsolete)
}

/// Keeps the cold rows out of the transient table that PostgreSQL has created to rewrite a table.
pub(super) fn begin_rewrite(table: pg_sys::Oid, transient: pg_sys::Oid) {
    backlog::observe_table(table);
    let changes = table_changes::of(table);
    // VACUUM FULL and CLUSTER change no column.
    let reads_cold_rows = changes.iter().any(Change::affects_columns)
        && !(changes.contains(&Change::Widened) || is_lake_obsolete(table) || config::is_binary_upgrade());
    if reads_cold_rows && can_skip_event_triggers(table) {
        open_files(table, Some(transient), &changes);
    } else if reads_cold_rows {
        refuse_unread_rows(table);
    }
}

/// The statements of [`redefine`] must not run event triggers while the table's rows do not match its columns. A mesh then
/// learns of the change from the trigger of ALTER TABLE, which the ALTER TYPE of a typed table does not fire.
fn can_skip_event_triggers(table: pg_sys::Oid) -> bool {
    let row_type = catalog::with_relation(table, pg_sys::NoLock, |opened| opened.class().reloftype);
    let query = "SELECT coldfront._has_other_event_triggers() WHERE $1 IS NOT NULL";
    (row_type == pg_sys::InvalidOid || !mesh::is_member())
        && (compat::CAN_DISABLE_EVENT_TRIGGERS || call(table, query, &[]) == Some(false))
}

fn without_event_triggers<T>(f: impl FnOnce() -> T) -> T {
    if compat::CAN_DISABLE_EVENT_TRIGGERS { config::with_setting(c"event_triggers", c"off", f) } else { f() }
}

/// A rewrite would lose the rows that other programs have written beyond the cutoff.
pub(super) fn refuse_hidden_rows(table: pg_sys::Oid) {
    if Table::of(table).is_some_and(|described| described.keeps_hot_rows()) {
        call::<()>(table, "SELECT coldfront._refuse_hidden_rows($1::pg_catalog.regclass)", &[]);
    }
}

/// Like [`refuse_hidden_rows`], for a change of columns, which also rewrites a cold partition.
fn refuse_unread_rows(table: pg_sys::Oid) {
    refuse_hidden_rows(table);
    if Table::is_cold_partition(table) {
        call::<()>(table, "SELECT coldfront._refuse_partition_rewrite($1::pg_catalog.regclass)", &[]);
    }
}

fn open_files(table: pg_sys::Oid, transient: Option<pg_sys::Oid>, changes: &[Change]) -> Option<Rc<Rewrite>> {
    let cold = catalog::cold_table(Table::foreign_table_of(table)?);
    // The scan takes its snapshot after these locks, so it reads the state that the new files will replace.
    call::<()>(table, "SELECT coldfront._lock_to_redefine(coldfront._entry_of($1::pg_catalog.regclass))", &[]);
    refuse_unread_rows(table);
    let rehearsal = || _ = without_event_triggers(|| redefine(table, changes, true));
    Some(xact::with_snapshot(|| rewrite::begin(table, transient, cold, rehearsal)).or_raise())
}

/// Completes a rewrite as its transient table is dropped, because PostgreSQL goes on to validate the foreign keys.
pub(super) fn end_rewrite(table: pg_sys::Oid) {
    xact::with_snapshot(|| without_event_triggers(|| apply(table)));
    xact::see_last_command();
}

/// How the lake follows changes of type for which PostgreSQL has kept its rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Conversion {
    OnReading,
    /// The table is small. Its earlier snapshots are still converted on reading.
    EarlyRewrite,
    Rewrite,
}

fn choose_conversion(table: pg_sys::Oid) -> Conversion {
    let Some(cold) = Table::foreign_table_of(table).map(catalog::cold_table) else { return Conversion::Rewrite };
    let query = "SELECT coldfront._conversion_obstacles($1::pg_catalog.regclass, $2)";
    let (obstacles, size) = (call(table, query, &[mesh::is_member().into()]), ColdSize::of(table, &cold));
    if let Some(JsonB(serde_json::Value::Object(reasons))) = obstacles {
        for (column, reason) in reasons.iter().filter(|_| size.has_rows()) {
            rewrite_notice::for_column(&cold.relation, column, reason.as_str().unwrap_or_default());
        }
        return Conversion::Rewrite;
    }
    let query = "SELECT pg_catalog.bool_or(NOT is_relabeled) FROM coldfront._conversions($1::pg_catalog.regclass)";
    match call(table, query, &[]).is_some_and(|may_be_hidden| size.should_defer(table, may_be_hidden)) {
        true => Conversion::OnReading,
        false => Conversion::EarlyRewrite,
    }
}

/// Describes the values that the new fields of a rewrite have in earlier snapshots. The lake must not have them yet.
fn past_values(table: pg_sys::Oid, changes: &[Change], keeps_values: bool) -> Option<JsonB> {
    let added = changes.iter().filter_map(|change| if let Change::ColumnAdded(at) = change { Some(*at) } else { None });
    let query = "SELECT coldfront._past_values($1::pg_catalog.regclass, $2, $3)";
    call(table, query, &[added.collect::<Vec<_>>().into(), keeps_values.into()])
}

pub(super) fn apply(table: pg_sys::Oid) -> Option<()> {
    let (changes, mut is_obsolete) = (table_changes::of(table), is_lake_obsolete(table));
    let affects_columns = changes.iter().any(Change::affects_columns);
    let conversion =
        (affects_columns && !is_obsolete && changes.contains(&Change::Converted)).then(|| choose_conversion(table));
    let is_rewritten = affects_columns && (is_obsolete || conversion.is_some_and(|way| way != Conversion::OnReading));
    // PostgreSQL keeps its rows for some changes that the lake cannot follow, such as those of a partition column.
    if is_rewritten && !is_obsolete {
        backlog::observe_table(table);
        let rewrite = open_files(table, None, &changes)?;
        // SAFETY: the rewrite copies each row into buffers of its own.
        unsafe { for_each_cold_row(table, |row| rewrite.add(row)) }.or_raise();
        is_obsolete = true;
    }
    let query = "SELECT coldfront._retyped_columns($1::pg_catalog.regclass)::pg_catalog.text[]";
    let retyped = is_rewritten.then(|| call::<Vec<String>>(table, query, &[])).flatten();
    let delta = || delta::of(Table::foreign_table_of(table)?);
    let (former_delta, had_tombstones) = (delta(), has_tombstones(table));
    let has_past = is_rewritten && !is_new(table);
    let past = has_past.then(|| past_values(table, &changes, conversion == Some(Conversion::EarlyRewrite))).flatten();
    let has_changed = redefine(table, &changes, is_obsolete)?;
    if let Some(past) = past {
        column_defaults::set_past_values(table, past);
    }
    if is_rewritten {
        rewrite::finish(table).or_raise();
        // An older snapshot would see the former cold rows, but none of the rewritten heap's.
        let cold = catalog::cold_table(Table::foreign_table_of(table)?);
        joint::note_cutover(&cold.table, xact::current_id()).or_raise();
    }
    if has_changed {
        call::<()>(table, "SELECT coldfront._create_stubs($1::pg_catalog.regclass), coldfront._forget_plans($1)", &[]);
        // A drain during the statement has left the heap part alone.
        if had_tombstones || delta() != former_delta {
            count_heap_part(table);
        }
    }
    if is_rewritten {
        table_changes::note(table, Change::Mirrored);
        indexes::note_rewrite(table);
        call::<()>(table, "SELECT coldfront._follow_time_unit($1::pg_catalog.regclass)", &[]);
    } else if changes.contains(&Change::Converted) {
        indexes::note_conversion(table);
    }
    call(table, "SELECT coldfront._add_partition_checks($1::pg_catalog.regclass, $2)", &[retyped?.into()])
}

/// Changes the definitions, and empties an obsolete Iceberg table. It reads no row of the heap part, which may still have
/// the former types. Returns whether it has changed the columns or the rows, in which case the delta may be gone.
fn redefine(table: pg_sys::Oid, changes: &[Change], is_obsolete: bool) -> Option<bool> {
    let foreign_table = Table::foreign_table_of(table)?;
    let (mut renames, mut added, mut dropped, mut defaults) =
        (serde_json::Map::new(), Vec::new(), Vec::new(), Vec::new());
    catalog::with_relation(table, pg_sys::NoLock, |opened| {
        let descriptor = opened.descriptor();
        for attribute in descriptor.attributes() {
            let name = catalog::name(&attribute.attname);
            match table_changes::name_in_lake(changes, attribute.attnum, name.clone()) {
                former if attribute.attisdropped => dropped.extend(former.filter(|former| *former != name)),
                Some(former) if former != name => drop(renames.insert(former, name.into())),
                Some(_) => {}
                None => {
                    let mut is_null = true;
                    // SAFETY: the value has the column's type, and is copied before the descriptor can be rebuilt.
                    let value = unsafe {
                        let value =
                            pg_sys::getmissingattr(descriptor.as_ptr(), attribute.attnum.into(), &raw mut is_null);
                        (!is_null).then(|| io::copy(value, attribute))
                    };
                    if let Some(value) = value {
                        let (type_oid, typmod) = (attribute.atttypid, attribute.atttypmod);
                        defaults.push(ColumnDefault { name: name.clone(), value, type_oid, typmod });
                    }
                    added.push(name);
                }
            }
        }
    });
    if is_obsolete || changes.iter().any(Change::affects_columns) {
        // An open cursor reads the foreign table, so PostgreSQL's own check has missed it.
        locks::relation_to_read(foreign_table);

        catalog::with_relation(foreign_table, pg_sys::NoLock, |opened| opened.check_not_in_use(c"alter or truncate"));
        stale_snapshot::refuse_stale_lake(foreign_table).or_raise();
    }
    // A cursor that reads an index opens the foreign table only later, and would ask its state of the lake for the new names.
    if !renames.is_empty() && catalog::is_in_use(table) {
        let message = format!(
            "coldfront: cannot rename a column of {} because an active query uses it",
            catalog::qualified_name(table)
        );
        Error::refused("55006", message, "Close the session's cursors on the table first.").raise();
    }
    let has_new_heap = changes.iter().any(|change| matches!(change, Change::Rewritten(_)));
    let flags = [is_obsolete, has_new_heap, has_tombstones(table)].map(Into::into);
    let arguments: Vec<_> =
        [JsonB(renames.into()).into(), added.into(), dropped.into()].into_iter().chain(flags).collect();
    let has_changed =
        call(table, "SELECT coldfront._mirror_table($1::pg_catalog.regclass, $2, $3, $4, $5, $6, $7)", &arguments)?;
    if has_changed && !is_obsolete {
        column_defaults::apply(table, foreign_table, defaults);
    }
    for change in changes {
        if let Change::Options(Options { partition_by, sort_by, .. }) = change.clone() {
            Table::find_as(table, b"r")?;
            Layout { partition_by, sort_by }.apply(table);
        }
    }
    Some(has_changed)
}
